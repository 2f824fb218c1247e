"""What this machine tells of its own etcd where nobody said it: a server of k3s, RKE2 or k0s, and
where a member serves its pages.

- Such a server is told by its unit and its settings; what remains is where it usually is. Only files
  are looked at, and nothing is started for it.
- A command without a configuration asks this first, so what few need is loaded when they need it.
"""

from __future__ import annotations

import shlex
import socket
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path, PurePath
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from etcd_dr.domain.nodes.distributions import DISTRIBUTIONS, Server, server_started_by, with_settings
from etcd_dr.domain.nodes.platforms import ETCD_UNITS

if TYPE_CHECKING:
    from etcd_dr.adapters.connections import Endpoint

_UNITS = ("etc/systemd/system", "usr/local/lib/systemd/system", "usr/lib/systemd/system", "lib/systemd/system")
_CLIENT_PORT = 2379


def may_run_etcd(root: Path = Path("/")) -> bool:
    """Return whether this machine has a kubelet or an etcd unit. This is a quick test before the full detection."""
    units = [root / directory / unit for directory in _UNITS for unit in ETCD_UNITS]
    return any(map(_is_there, (root / "etc/kubernetes/manifests", root / "var/lib/kubelet/config.yaml", *units)))


def find_server(root: Path = Path("/")) -> Server | None:
    """Return the server that runs below `root`; None where none has the certificate with which etcd is asked."""
    for usual in map(Server, DISTRIBUTIONS):
        own = usual.distribution
        units = [root / directory / own.unit for directory in _UNITS]
        if not any(map(_is_there, (root / own.root.lstrip("/"), root / own.settings.lstrip("/"), *units))):
            continue
        from etcd_dr.adapters.platforms.settings import settings_in  # noqa: PLC0415 - only such a server needs it
        from etcd_dr.adapters.platforms.systemd import exec_start_as_written  # noqa: PLC0415

        written = next(filter(None, map(_text, units)), "")
        started = server_started_by(_words(exec_start_as_written(written, without="# /")))
        files = [root / own.settings.lstrip("/"), *_beside(root / f"{own.settings.lstrip('/')}.d")]
        server = with_settings(started or usual, (settings_in(_text(file)) for file in files))
        if _is_there(root / server.tls_files[1].lstrip("/")):
            return server
    return None


def _is_there(path: Path) -> bool:
    """Say whether it exists, as does what only root may look into."""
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


def pages_elsewhere(endpoint: Endpoint) -> list[str]:
    """Return where else the member behind a client URL may serve its pages, those with most first;
    nothing unless it runs here."""
    found: list[str] = []
    if not _is_here(endpoint.host):
        return found
    from etcd_dr.adapters.programs import command_lines  # noqa: PLC0415 - only where a member runs here

    for pid, command in command_lines():
        server = server_started_by(command)  # it has etcd inside, and writes its settings into a file
        words = command if server is None else ("etcd", f"--config-file={server.data_dir}/config")
        if PurePath(words[0]).name == "etcd":
            with suppress(ValueError):  # whatever another process calls a URL
                found += _pages_of(pid, words, port=endpoint.port)
        if server is not None and endpoint.port == _CLIENT_PORT:
            found.append(server.distribution.metrics_url)
    return [url for url in found if url]


def _is_here(host: str) -> bool:
    """Tell whether a host is this machine: only its own addresses can be listened at."""
    try:
        family, _, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family) as here:
            here.bind(address)
    except OSError:
        return False
    return True


def _pages_of(pid: int, command: tuple[str, ...], *, port: int) -> list[str]:
    """Return where an etcd serves pages alone, if it serves clients at this port."""
    from etcd_dr.adapters.platforms.settings import ConfigFile, EtcdSettings  # noqa: PLC0415 - rarely needed

    def read(path: str) -> bytes:
        file = Path(f"/proc/{pid}/{path}")
        try:
            return file.read_bytes() if file.is_file() else b""
        except OSError:  # it may be another user's
            return b""

    variables = (each.partition("=") for each in read("environ").decode(errors="replace").split("\0"))
    settings = EtcdSettings(command[1:], {name: value for name, _, value in variables})
    if settings.config_file:
        seen_from = "root" if settings.config_file.startswith("/") else "cwd"
        text = read(f"{seen_from}/{settings.config_file}")
        settings = replace(settings, config=ConfigFile.parse(settings.config_file, text))
    clients = settings.get("listen-client-urls") or f"http://localhost:{_CLIENT_PORT}"
    if port not in (urlsplit(url.strip()).port for url in clients.split(",")):
        return []
    pages = (settings.get(name) or "" for name in ("listen-client-http-urls", "listen-metrics-urls"))
    named = [url.strip() for urls in pages for url in urls.split(",")]
    return [url for url in named if url and _is_here(urlsplit(url).hostname or "")]
