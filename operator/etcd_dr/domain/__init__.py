"""The immutable values and pure decision logic of etcd-dr.

Code in this package never reads a clock, a file or a socket. Callers pass the time as a timezone-aware UTC `datetime`.
The terms are defined in docs/concepts/glossary.md.
"""
