"""Maintenance of a running cluster."""
