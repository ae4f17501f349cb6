"""What people should hear of: failing services of this machine, and one message for an outage."""
