"""Loads the CA bundle of a store's endpoint."""

from __future__ import annotations

import shlex
import ssl
from pathlib import Path

from etcd_dr.adapters.local_files import read_user_file
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint


def read_ca_bundle(path: Path | str | None) -> str:
    """Return the certificates in PEM format, or an empty string if no bundle is configured."""
    if not path:
        return ""
    next_step = hint("Check the path and its permissions:", ShellCommand(f"ls -lL {shlex.quote(str(path))}"))
    # PEM comments may contain non-ASCII text.
    return read_user_file(Path(path), next_step=next_step).decode("ascii", errors="ignore")


def validate_ca_bundle(path: Path) -> str:
    """Return the path for an SDK's `verify` option, or raise ConfigError if the bundle cannot be loaded."""
    try:
        ssl.create_default_context(cafile=str(path))
    except (OSError, ssl.SSLError) as error:
        raise ConfigError(
            f"cannot load the CA bundle: {error.strerror or error}",
            subject=str(path),
            next_step=hint(
                "The CA bundle must be in PEM format. Inspect the file:",
                ShellCommand(f"openssl x509 -in {shlex.quote(str(path))} -noout -subject -dates"),
            ),
        ) from error
    return str(path)
