"""Rules for determining the format, age and health of backups written by other tools."""
