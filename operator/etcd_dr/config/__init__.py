"""Configuration from `etcd-dr.yaml`, environment variables and command-line flags.

- The file must be sufficient while the Kubernetes API is down. It refers to Kubernetes objects only if etcd runs in the
  pods of a cluster whose API does not depend on that etcd.
- Unknown keys are errors, because a typo could silently disable a backup.
- Secrets come from separate files or from the S3 credential chain, never from the configuration file.
- Values are parsed and validated here, so other packages can rely on them.

This module imports no models, so that a command can cheaply check whether there is any configuration to load.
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
