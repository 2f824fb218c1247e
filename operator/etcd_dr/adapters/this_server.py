"""Detection of a k3s, RKE2 or k0s server on this machine, for commands that run without a configuration.

Detection reads the systemd unit and the settings files, and uses the distribution's defaults for everything else. It
never starts a program.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

from etcd_dr.domain.nodes.distributions import DISTRIBUTIONS, Server, server_started_by, with_settings
from etcd_dr.domain.nodes.platforms import ETCD_UNITS

_UNITS = ("etc/systemd/system", "usr/local/lib/systemd/system", "usr/lib/systemd/system", "lib/systemd/system")


def may_run_etcd(root: Path = Path("/")) -> bool:
    """Return whether this machine has a kubelet or an etcd unit. This is a quick test before the full detection."""
    units = [root / directory / unit for directory in _UNITS for unit in ETCD_UNITS]
    return any(map(_is_there, (root / "etc/kubernetes/manifests", root / "var/lib/kubelet/config.yaml", *units)))


def find_server(root: Path = Path("/")) -> Server | None:
    """Return the k3s, RKE2 or k0s server installed under `root`, or None if none has an etcd client certificate."""
    for default_server in map(Server, DISTRIBUTIONS):
        distribution = default_server.distribution
        units = [root / directory / distribution.unit for directory in _UNITS]
        if not any(
            map(_is_there, (root / distribution.root.lstrip("/"), root / distribution.settings.lstrip("/"), *units))
        ):
            continue
        from etcd_dr.adapters.etcd_settings import settings_in  # noqa: PLC0415 - loads yaml
        from etcd_dr.adapters.platforms.systemd import exec_start_as_written  # noqa: PLC0415 - loads yaml

        unit_text = next(filter(None, map(_text, units)), "")
        unit_server = server_started_by(_words(exec_start_as_written(unit_text, without="# /")))
        files = [root / distribution.settings.lstrip("/"), *_beside(root / f"{distribution.settings.lstrip('/')}.d")]
        server = with_settings(unit_server or default_server, (settings_in(_text(file)) for file in files))
        if _is_there(root / server.tls_files[1].lstrip("/")):
            return server
    return None


def _is_there(path: Path) -> bool:
    """Return whether a path exists, assuming that it does if permission is denied."""
    try:
        path.stat()
    except PermissionError:
        return True
    except OSError:
        return False
    return True


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""


def _words(command: str) -> list[str]:
    try:
        return shlex.split(command)
    except ValueError:
        return command.split()


def _beside(directory: Path) -> Iterator[Path]:
    try:
        yield from sorted(directory.glob("*.yaml"))
    except OSError:
        return
