"""Access to the recovery journals and the recovery lock, which other workflows also read."""
