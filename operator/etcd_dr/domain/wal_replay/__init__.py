"""The rules for combining a member's database with its write-ahead log (WAL)."""
