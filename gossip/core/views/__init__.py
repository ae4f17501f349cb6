"""What people see of the members."""
