"""Detection of a k3s, RKE2 or k0s server on this machine, for commands that run without a configuration.

Detection reads the systemd unit and the settings files, and uses the distribution's defaults for everything else. It
never starts a program.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path

from etcd_dr.domain.nodes.distributions import DISTRIBUTIONS, DistributionServer, server_from_command, with_settings
from etcd_dr.domain.nodes.unit_files import MENTIONS_ETCD, UNIT_DIRECTORIES

_HEAD_BYTES = 65536


def may_run_etcd(root: Path = Path("/")) -> bool:
    """Return whether this machine has a kubelet, or a systemd unit that may run etcd.

    This quick check determines whether the full etcd detection is worth running.
    """
    if any(map(_may_exist, (root / "etc/kubernetes/manifests", root / "var/lib/kubelet/config.yaml"))):
        return True
    for directory in UNIT_DIRECTORIES:
        for unit in (*(root / directory).glob("*.service"), *(root / directory).glob("*.service.d/*.conf")):
            settings = " ".join(re.findall(r"(?m)^(?:ExecStart|Environment|X-EtcdFlags|[ \t-]).*", _read_head(unit)))
            files = (root / path for path in re.findall(r"/([\w./+@-]+)", settings))
            if any(map(MENTIONS_ETCD.search, chain((unit.name, settings), map(_read_head, files)))):
                return True
    return False


def _read_head(path: Path) -> str:
    """Return the beginning of a text file, or an empty string for anything else."""
    with suppress(OSError):
        if path.is_file() and path.stat().st_size:
            with path.open("rb") as file:
                head = file.read(_HEAD_BYTES)
            return "" if b"\0" in head else head.decode(errors="replace")
    return ""


def find_server(root: Path = Path("/")) -> DistributionServer | None:
    """Return the k3s, RKE2 or k0s server that is installed under `root`.

    Returns None if no server with an etcd client certificate is found.
    """
    for default_server in map(DistributionServer, DISTRIBUTIONS):
        distribution = default_server.distribution
        units = [root / directory / distribution.unit for directory in UNIT_DIRECTORIES]
        if not any(
            map(_may_exist, (root / distribution.root.lstrip("/"), root / distribution.config_file.lstrip("/"), *units))
        ):
            continue
        from etcd_dr.adapters.etcd_settings import parse_distribution_config  # noqa: PLC0415 - loads yaml
        from etcd_dr.adapters.nodes.systemd_unit import raw_exec_start  # noqa: PLC0415 - loads pydantic

        unit_text = next(filter(None, map(_read_text_or_empty, units)), "")
        unit_server = server_from_command(_split_command(raw_exec_start(unit_text)))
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
