"""Mutation testing of the code that decides what to trust and who is dead (`make mutate`)."""
