"""Rules for keeping, deleting and undeleting snapshots and their change log."""
