"""The compression and encryption of stored data."""
