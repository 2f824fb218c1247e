"""Rules for identifying, dating and evaluating external backups, which are written by other tools."""
