"""Configuration from `etcd-dr.yaml`, environment variables and command-line flags.

- The configuration file must remain usable while the Kubernetes API is down. It may refer to Kubernetes objects only if
  etcd runs as an ordinary workload, not as the hosting cluster's own data store.
- Unknown keys are errors, because a typo could silently disable a backup.
- Secrets come from separate files or from a cloud credential chain, never from the configuration file.
- This package parses and validates all values, so other packages can assume that they are valid.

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
