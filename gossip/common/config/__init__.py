"""Turn settings files and command-line arguments into validated `Settings`, and document each setting."""
