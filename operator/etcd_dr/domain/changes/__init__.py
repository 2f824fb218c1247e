"""The change log, which records the writes between snapshots for point-in-time recovery."""
