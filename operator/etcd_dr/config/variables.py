"""The environment variables that have a special meaning.

This module does not import the pydantic models, so that a command can quickly check whether there is any configuration
to load.
"""

from etcd_dr.errors import ConfigError
from etcd_dr.renamed import SETTINGS

PODS_VARIABLES = {"statefulset": "ETCD_DR_STATEFULSET"} | {
    key: f"ETCD_DR_PODS_{key.upper()}" for key in ("container", "kubeconfig", "context", "image", "utility_image")
}
"""Maps each key of `control_plane.pods` to the environment variable that sets it without a configuration file."""
FORMER_PODS_VARIABLES = {
    key: f"ETCD_DR_PODS_{former.upper()}"
    for former, key in SETTINGS["clusters[].control_plane.pods"].items()
    if key in PODS_VARIABLES
}
RESERVED_VARIABLES = frozenset(
    (
        *(f"ETCD_DR_{name}" for name in ("CONFIG", "CLUSTER", "STORE", "TOOLS_DIR", "ETCD_DIRS")),
        *PODS_VARIABLES.values(),
        *FORMER_PODS_VARIABLES.values(),
    )
)
"""The `ETCD_DR_*` variables that are not overrides of configuration keys."""


def same_setting_error(first: str, second: str) -> ConfigError:
    """Return the error for two variables that differ only in using the former or the current name of a key."""
    return ConfigError(
        f"{first} and {second} are two names for the same setting",
        subject="the environment",
        next_step="Unset one of the variables.",
    )
