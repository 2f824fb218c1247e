"""Protocols for the external systems that etcd-dr uses.

The docstrings define the contract for real adapters and fakes, and the suites in tests/contract run against both. Ports
depend only on domain types and errors, never on third-party libraries.
"""
