"""Maintenance of a running cluster. Keep the imports of `record` light, because snapshots and recoveries use it."""
