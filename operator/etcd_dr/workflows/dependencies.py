"""Early initialization of a workflow's dependencies."""


def ensure_configured(*_dependencies: object) -> None:
    """Initialize lazy dependencies, so that configuration errors are raised early.

    The function body is intentionally empty. Evaluating the arguments initializes the dependencies.
    """
