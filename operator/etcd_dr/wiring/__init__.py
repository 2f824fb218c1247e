"""The composition root, which builds adapters and workflows from the configuration.

This package contains no business logic. Adapters are imported lazily, so that a command loads only the libraries it
needs.
"""
