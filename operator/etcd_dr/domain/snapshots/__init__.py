"""Snapshot records, and the rules for scheduling, verifying and selecting snapshots."""
