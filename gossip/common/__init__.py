"""What nodes and the programs that talk to them share: settings, wording, control client."""
