"""Builds the adapters for a test cluster on this machine."""
