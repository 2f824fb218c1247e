"""Workflows that collect the data for readiness checks, monthly reports and break-glass kits."""
