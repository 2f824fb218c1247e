"""Workflows that record, store and read the change log, and use it for point-in-time recovery."""
