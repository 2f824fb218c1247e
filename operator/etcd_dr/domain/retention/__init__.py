"""Rules for keeping, deleting and undeleting snapshots together with their change log."""
