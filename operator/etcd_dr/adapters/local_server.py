"""Detection of a k3s, RKE2 or k0s server on this machine, for commands that run without a configuration.

Detection reads the systemd unit and the settings files, and uses the distribution's defaults for everything else. It
never starts a program.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

from etcd_dr.domain.nodes.distributions import DISTRIBUTIONS, DistributionServer, server_from_command, with_settings
from etcd_dr.domain.nodes.platforms import ETCD_UNITS

_UNIT_DIRECTORIES = (
    "etc/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
)


def may_run_etcd(root: Path = Path("/")) -> bool:
    """Return whether this machine has a kubelet or a systemd unit for etcd.

    This quick check determines whether the full etcd detection is worth running.
    """
    units = [root / directory / unit for directory in _UNIT_DIRECTORIES for unit in ETCD_UNITS]
    return any(map(_may_exist, (root / "etc/kubernetes/manifests", root / "var/lib/kubelet/config.yaml", *units)))


def find_server(root: Path = Path("/")) -> DistributionServer | None:
    """Return the k3s, RKE2 or k0s server that is installed under `root`.

    Returns None if no server with an etcd client certificate is found.
    """
    for default_server in map(DistributionServer, DISTRIBUTIONS):
        distribution = default_server.distribution
        units = [root / directory / distribution.unit for directory in _UNIT_DIRECTORIES]
        if not any(
            map(_may_exist, (root / distribution.root.lstrip("/"), root / distribution.config_file.lstrip("/"), *units))
        ):
            continue
        from etcd_dr.adapters.etcd_settings import parse_distribution_config  # noqa: PLC0415 - loads yaml
        from etcd_dr.adapters.platforms.systemd import raw_exec_start  # noqa: PLC0415 - loads yaml

        unit_text = next(filter(None, map(_read_text_or_empty, units)), "")
        unit_server = server_from_command(_split_command(raw_exec_start(unit_text, exclude="# /")))
        files = [
            root / distribution.config_file.lstrip("/"),
            *_drop_in_files(root / f"{distribution.config_file.lstrip('/')}.d"),
        ]
        server = with_settings(
            unit_server or default_server, (parse_distribution_config(_read_text_or_empty(file)) for file in files)
        )
        if _may_exist(root / server.tls_files[1].lstrip("/")):
            return server
    return None


def _may_exist(path: Path) -> bool:
    try:
        path.stat()
    except PermissionError:
        return True
    except OSError:
        return False
    return True


def _read_text_or_empty(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""


def _split_command(command: str) -> list[str]:
    try:
        return shlex.split(command)
    except ValueError:
        return command.split()


def _drop_in_files(directory: Path) -> Iterator[Path]:
    try:
        yield from sorted(directory.glob("*.yaml"))
    except OSError:
        return
