"""In-memory implementations of the ports, with options that inject faults.

A fake passes the same contract suite as the real adapter (tests/contract). Unsupported operations raise an error.
"""
