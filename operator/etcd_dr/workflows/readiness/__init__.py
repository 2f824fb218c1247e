"""Workflows that collect the data for readiness checks and break-glass kits."""
