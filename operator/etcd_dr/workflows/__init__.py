"""The workflows that implement the operations of etcd-dr, with one operation per module.

A workflow takes its dependencies as arguments and returns its results as values. It makes its decisions before it
changes anything.

Workflows do not print, read the system clock or the environment, or catch bare `Exception`. They may import the ports,
the domain, the configuration and the database reader, but not the adapters.
"""


def ensure_configured(*_dependencies: object) -> None:
    """Force the given dependencies to be built, so that configuration errors are raised before work starts.

    The function itself does nothing. Dependencies are built on first access, which happens when the caller evaluates
    the arguments.
    """
