"""Immutable data types and pure business logic.

Code in this package never reads a clock, a file or a socket. Callers pass the time as a timezone-aware UTC `datetime`.
See docs/concepts/glossary.md for terminology.
"""
