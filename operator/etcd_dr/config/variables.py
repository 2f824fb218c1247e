"""The environment variables that have a special meaning.

This module does not import the pydantic models, so that a command can quickly check whether there is any configuration
to load.
"""

PODS_VARIABLES = {"statefulset": "ETCD_DR_STATEFULSET"} | {
    key: f"ETCD_DR_PODS_{key.upper()}" for key in ("container", "kubeconfig", "context", "image", "keeper_image")
}
"""Maps each key of `control_plane.pods` to the environment variable that sets it without a configuration file."""
RESERVED_VARIABLES = frozenset(
    (
        *(f"ETCD_DR_{name}" for name in ("CONFIG", "CLUSTER", "STORE", "TOOLS_DIR", "ETCD_DIRS")),
        *PODS_VARIABLES.values(),
    )
)
"""The `ETCD_DR_*` variables that are not overrides of configuration keys."""
