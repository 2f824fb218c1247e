"""Makes configuration errors in a Helm release's pods refer to Helm values.

The chart renders the configuration file from the value `config`, so users cannot correct the file itself.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from etcd_dr.errors import ConfigError


def find_helm_release(path: Path, environment: Mapping[str, str]) -> str:
    """Return the name of the Helm release that rendered this configuration file, or "" if the file is not rendered."""
    return environment.get("HELM_RELEASE", "") if str(path) == environment.get("ETCD_DR_CONFIG") else ""


def format_helm_value(key_path: str) -> str:
    """Convert a key path such as `clusters.0.name` to the syntax of `helm --set`: `config.clusters[0].name`."""
    return re.sub(r"\.(\d+)(?=\.|$)", r"[\1]", f"config.{key_path}").removesuffix(".")


@contextmanager
def encryption_errors_as_helm_values(environment: Mapping[str, str]) -> Iterator[None]:
    """Add the Helm value to errors in the encryption settings, which are validated after the file is loaded."""
    try:
        yield
    except ConfigError as error:
        if "HELM_RELEASE" in environment and error.subject.startswith("encryption."):
            error.subject = format_helm_value(error.subject)
        raise
