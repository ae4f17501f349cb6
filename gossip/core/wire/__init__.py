"""What nodes say, as bytes and as values."""
