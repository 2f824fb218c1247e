"""The workflows that implement etcd-dr's operations, one per module.

A workflow takes its dependencies as arguments and returns its results. It plans all changes before applying any.

Workflows do not print, read the system clock or the environment, or catch bare `Exception`. They may import the ports,
the domain, the configuration and the database reader, but not the adapters.
"""
