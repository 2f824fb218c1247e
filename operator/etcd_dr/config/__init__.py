"""Configuration from `etcd-dr.yaml`, environment variables and command-line flags.

- The file must be sufficient while the Kubernetes API is down. It refers to Kubernetes objects only if etcd runs in the
  pods of a cluster whose API does not depend on that etcd.
- Unknown keys are errors, because a typo could silently disable a backup.
- Secrets come from separate files or from the S3 credential chain, never from the configuration file.
- Values are parsed and validated here, so other packages can rely on them.

This module imports no models, so that a command can cheaply check whether there is any configuration to load.
"""

from importlib import import_module
from typing import TYPE_CHECKING

PODS_VARIABLES = {"statefulset": "ETCD_DR_STATEFULSET"} | {
    key: f"ETCD_DR_PODS_{key.upper()}" for key in ("container", "kubeconfig", "context", "image", "keeper_image")
}
"""Maps each key of `control_plane.pods` to the environment variable that sets it without a configuration file."""
NO_FIELDS = frozenset(
    (
        *(f"ETCD_DR_{name}" for name in ("CONFIG", "CLUSTER", "STORE", "TOOLS_DIR", "ETCD_DIRS")),
        *PODS_VARIABLES.values(),
    )
)
"""The `ETCD_DR_*` variables that are not overrides of configuration keys."""

if TYPE_CHECKING:
    from etcd_dr.config.layers import resolve_all, resolve_encryption, resolve_target
    from etcd_dr.config.load import load_config, parse_config
    from etcd_dr.config.model import Config
    from etcd_dr.config.target import Target
else:
    _MODULES = {
        "load_config": "load",
        "parse_config": "load",
        "Config": "model",
        "Target": "target",
    }

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES.get(name, 'layers')}"), name)


__all__ = [
    "NO_FIELDS",
    "PODS_VARIABLES",
    "Config",
    "Target",
    "load_config",
    "parse_config",
    "resolve_all",
    "resolve_encryption",
    "resolve_target",
]
