"""Programs for testing and teaching, which no node imports."""
