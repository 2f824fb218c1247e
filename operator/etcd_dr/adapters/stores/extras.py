"""Reports a missing cloud SDK as a configuration error."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint


@contextmanager
def requires_extra(extra: str, *, store: str) -> Iterator[None]:
    """Convert an ImportError in the `with` block to a ConfigError that explains how to install a pip extra."""
    try:
        yield
    except ImportError as error:
        raise ConfigError(
            f"cannot open the store because the optional {extra} libraries are not installed ({error})",
            subject=f"store {store}",
            next_step=hint("Install the libraries:", _install_command(extra)),
        ) from error


def _install_command(extra: str) -> ShellCommand:
    """Return a command that adds an extra to this installation, and keeps the installed version of etcd-dr."""
    environment = Path(sys.prefix)
    if (environment / "pipx_metadata.json").exists():
        pip = ["pipx", "runpip", environment.name]
    else:
        pip = [sys.executable, "-m", "pip"]
        if sys.prefix != sys.base_prefix and not os.access(environment, os.W_OK):
            pip.insert(0, "sudo")
    return ShellCommand(shlex.join([*pip, "install", f"etcd-dr[{extra}]"]))
