"""Shared access to the recovery journals and the recovery lock."""
