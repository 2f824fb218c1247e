"""Discovery of the etcd, etcdctl and etcdutl binaries on this machine."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from etcd_dr.domain.etcd_version import EtcdVersion, choose_version, install_etcd_hint, without_etcd_variables
from etcd_dr.errors import (
    ToolMissing,
)
from etcd_dr.ports.programs import EtcdProgram, ProgramName

_VERSION_TIMEOUT_SECONDS = 30.0
_VERSION_LINE = re.compile(r"^\w+ version: *(\S+)", re.IGNORECASE)
_VERSION_ARGUMENTS: Mapping[ProgramName, str] = {"etcd": "--version", "etcdctl": "version", "etcdutl": "version"}
_versions: dict[tuple[Path, int, int, int], EtcdVersion | None] = {}
"""The version of each binary. It is shared because one recovery searches for the binaries many times."""


class InstalledPrograms:
    """Finds runnable etcd binaries on this machine.

    The search covers the given directories, their `etcd-*` subdirectories, and then the executable search path. Each
    binary is run to determine its version. If several binaries have the same version, the first one found is used.
    """

    def __init__(self, directories: Sequence[Path], *, search_path: str = "") -> None:
        self._directories = tuple(directories)
        self._search_path = tuple(path for path in map(Path, search_path.split(os.pathsep)) if path.is_absolute())

    @property
    def search_locations(self) -> Sequence[str]:
        directories = [str(directory) for directory in self._directories]
        return (*directories, "PATH") if self._search_path else tuple(directories)

    def find(self, name: ProgramName) -> tuple[EtcdProgram, ...]:
        programs: dict[EtcdVersion, EtcdProgram] = {}
        for directory in self._search_directories():
            path = directory / name
            version = self._version_of(name, path)
            if version is not None:
                programs.setdefault(version, EtcdProgram(name, path, version))
        return tuple(programs[version] for version in sorted(programs))

    def _search_directories(self) -> Iterator[Path]:
        for directory in self._directories:
            yield directory
            with contextlib.suppress(OSError):  # the directory may be inaccessible, such as root's home
                yield from sorted(directory.glob("etcd-*"))
        yield from self._search_path

    def _version_of(self, name: ProgramName, path: Path) -> EtcdVersion | None:
        try:
            file_stat = path.stat()
            if not os.access(path, os.X_OK):
                return None
            key = (path, file_stat.st_ino, file_stat.st_ctime_ns, file_stat.st_size)  # tar restores mtime, so use ctime
            if _versions.get(key) is None:
                _versions[key] = EtcdVersion.parse(_reported_version(path, _VERSION_ARGUMENTS[name]))
            return _versions[key]
        except (OSError, subprocess.TimeoutExpired):
            return None  # not cached, because a timeout or a failed fork may be temporary


def _reported_version(path: Path, argument: str) -> str:
    try:
        result = subprocess.run(
            [path, argument],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=_VERSION_TIMEOUT_SECONDS,
            check=True,
            env=without_etcd_variables(os.environ),
        )
    except subprocess.CalledProcessError:
        return ""
    match = _VERSION_LINE.match(result.stdout)
    return match[1] if match else ""


def tool_directories_from_environment(environ: Mapping[str, str]) -> list[Path]:
    names = [*environ.get("ETCD_DR_TEST_ETCD_DIRS", "").split(os.pathsep), environ.get("ETCD_DR_TOOLS_DIR", "")]
    return [Path(name) for name in names if name]


def find_runnable_etcds(environ: Mapping[str, str]) -> tuple[EtcdProgram, ...]:
    """Return the etcd servers for the demo and the tests, oldest first. Each has an etcdctl in the same directory."""
    tools = {"ETCD_DR_TOOLS_DIR": environ.get("ETCD_DR_TOOLS_DIR") or ".tools"}
    directories = [path.absolute() for path in tool_directories_from_environment({**environ, **tools})]
    servers = InstalledPrograms(directories, search_path=environ.get("PATH", "")).find("etcd")
    return tuple(server for server in servers if server.path.with_name("etcdctl").is_file())


def supports_every_recovery(etcd: EtcdProgram) -> bool:
    return etcd.version.can_bump and etcd.path.with_name("etcdutl").is_file()


def preferred_etcd(servers: Sequence[EtcdProgram]) -> EtcdProgram | None:
    """Return the newest 3.5, which most clusters run, or else the newest version. Limited versions come last."""
    return max(
        servers,
        key=lambda etcd: (supports_every_recovery(etcd), etcd.version.major_minor == (3, 5), etcd.version),
        default=None,
    )


def choose_program(
    candidates: Sequence[EtcdProgram],
    server: EtcdVersion | None,
    *,
    name: ProgramName,
    search_locations: Sequence[str],
    must_bump: bool = False,
) -> EtcdProgram:
    """Return the newest binary that is compatible with the server version, or raise ToolMissing."""
    programs = {program.version: program for program in candidates}
    chosen = choose_version(list(programs), server, must_bump=must_bump)
    if chosen is not None:
        return programs[chosen]
    minor_version = f" {server.major}.{server.minor}" if server else ""
    requirement = " with support for --bump-revision (3.4.27+, 3.5.10+, or 3.6 and later)" if must_bump else ""
    available_versions = ", ".join(map(str, sorted(programs))) or "none"
    searched = ", ".join(search_locations) or "nowhere"
    raise ToolMissing(
        f"cannot find {name}{minor_version}{requirement} (versions found: {available_versions}; searched: {searched})",
        subject=name,
        next_step=install_etcd_hint(server),
        context={"found": available_versions, "looked_in": searched, "server": str(server) if server else None},
    )
