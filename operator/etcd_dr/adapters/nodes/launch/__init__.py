"""Determines how a command line starts etcd, without running any part of it.

`trace` follows the command through shells, scripts, prefixes such as nice(1) and container runtimes. `settings` reduces
the result to etcd's settings. Whatever cannot be determined is reported as unknown and is never guessed.
"""
