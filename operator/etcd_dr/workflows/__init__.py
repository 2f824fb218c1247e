"""The operations of etcd-dr, one per module. Each takes its dependencies as arguments and returns values.

Workflows decide first and act afterward. They do not print, read the system clock or the environment, or catch bare
`Exception`. They can import the ports, the domain, the configuration and the database reader, but not the adapters.
"""


def ensure_configured(*_dependencies: object) -> None:
    """Report configuration errors in the given dependencies before any work starts.

    Dependencies are built on first access, so evaluating the arguments is enough to raise the errors.
    """
