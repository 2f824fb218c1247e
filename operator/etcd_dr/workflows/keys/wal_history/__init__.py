"""Offline key history from the database and the write-ahead log (WAL) in a member's data directory."""
