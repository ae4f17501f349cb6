"""Connections to third parties: collectors, receivers and checked services."""
