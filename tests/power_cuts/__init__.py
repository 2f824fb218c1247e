"""Recoveries from damaged copies of the files of real members. See README.md."""
