"""Reports a missing cloud SDK as a configuration error."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager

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
            next_step=hint(
                "Install the libraries:",
                ShellCommand(f"{shlex.quote(sys.executable)} -m pip install 'etcd-dr[{extra}]'"),
            ),
        ) from error
