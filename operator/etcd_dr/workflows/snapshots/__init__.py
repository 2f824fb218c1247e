"""Workflows that take, verify, list and delete snapshots."""
