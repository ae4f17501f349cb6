"""Read-only views of a node for people and programs: members, history, outages, and their wording."""
