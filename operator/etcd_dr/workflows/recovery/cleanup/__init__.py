"""Deletes the old data that recoveries have left, if it also exists elsewhere."""
