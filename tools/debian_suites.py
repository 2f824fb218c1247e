"""Download and unpack etcd, Prometheus, age and other Debian packages without installing them.

The mirror, proxies, certificates and keyring come from the host's apt configuration. apt runs with a private state
directory, so it does not need root privileges and does not use the host's package lists. Signatures are checked. The
expiry dates of the package lists are ignored, because frozen mirrors are common and the programs are used for testing.

Each Debian suite is fetched separately, so the other downloads still succeed if one suite has been archived.
"""

from __future__ import annotations

import os
from pathlib import Path

from .install_directory import InstallDirectory
from .process import ToolError, run

# These suites provide etcd 3.4, 3.5.16 and a current 3.5. The actual version is read from the binary.
ETCD_SUITES = ("bookworm", "trixie", "sid")
# The oldest suite requires the oldest C library, so its programs run on all current systems.
PROGRAM_SUITE = ETCD_SUITES[0]
# Maps each program in bin/ to its Debian package.
PROGRAMS = {
    "age": "age",
    "age-keygen": "age",
    "zstd": "zstd",
    "sshd": "openssh-server",
    "busybox": "busybox-static",
    "sk-dummy.so": "openssh-tests",  # OpenSSH's software emulation of a hardware security key
}
# The alert tests need these programs, but the demo does not.
MONITORING_PROGRAMS = {
    "prometheus": "prometheus",
    "promtool": "prometheus",
    "prometheus-alertmanager": "prometheus-alertmanager",
    "amtool": "prometheus-alertmanager",
}
# Maps a program to the package and file name of a library that the host may lack. The library is copied to lib/.
LIBRARIES = {"sshd": ("libwrap0", "libwrap.so.0")}

_PROGRAM_DIRS = ("usr/bin", "usr/sbin", "bin", "usr/lib/openssh/regress/misc/sk-dummy")
_KEYRINGS = (
    Path("/usr/share/keyrings/debian-archive-keyring.pgp"),
    Path("/usr/share/keyrings/debian-archive-keyring.gpg"),
)
_DEBIAN_RELEASES = {
    *("bullseye", "bookworm", "trixie", "forky", "duke", "sid"),
    *("oldoldstable", "oldstable", "stable", "testing", "unstable"),
}

_APT_CONF = """\
Dir::State::lists "{state}/lists";
Dir::State::status "/dev/null";
Dir::Cache "{state}/cache";
Dir::Etc::sourcelist "{state}/suite.sources";
Dir::Etc::sourceparts "/dev/null";
APT::Sandbox::User "";
Acquire::Languages "none";
Acquire::Check-Valid-Until "false";
Acquire::Retries "1";
Acquire::http::Timeout "20";
Acquire::https::Timeout "20";
Acquire::IndexTargets::deb::DEP-11::DefaultEnabled "false";
Acquire::IndexTargets::deb::DEP-11-icons-small::DefaultEnabled "false";
Acquire::IndexTargets::deb::DEP-11-icons::DefaultEnabled "false";
"""

_SOURCE = """\
Types: deb
URIs: {mirror}
Suites: {suite}
Components: main
"""


def find_mirror() -> str:
    targets = run("apt-get", "indextargets", "--no-release-info", "--format", "$(RELEASE) $(COMPONENT) $(REPO_URI)")
    for target in targets.splitlines():
        release, component, address = target.split(" ", 2)
        if release in _DEBIAN_RELEASES and component == "main":
            return address
    raise ToolError("apt is not configured with a Debian repository on this machine")


def fetch(
    install_dir: InstallDirectory, suite: str, *, archive: str, with_etcd: bool, programs: tuple[str, ...]
) -> list[Path]:
    package_by_program = PROGRAMS | MONITORING_PROGRAMS
    program_packages = {package_by_program[name] for name in programs} | {
        LIBRARIES[name][0] for name in programs if name in LIBRARIES
    }
    packages = [*(["etcd-server", "etcd-client"] if with_etcd else []), *sorted(program_packages)]
    with install_dir.staging_directory() as scratch:
        unpacked = _download(scratch, archive, suite=suite, packages=packages)
        for name in programs:
            if name in LIBRARIES and (library := _find_library(unpacked, LIBRARIES[name][1])) is not None:
                install_dir.put_library(library)
        entries = [
            install_dir.put_program(f"debian-{name}", program)
            for name in programs
            if (program := _find_program(unpacked, name)) is not None
        ]
        if with_etcd:
            entries.append(
                install_dir.put_etcd(
                    f"debian-{suite}", scratch=scratch, find=lambda name: _find_program(unpacked, name)
                )
            )
        return entries


def _find_program(unpacked: Path, name: str) -> Path | None:
    candidates = (unpacked / directory / name for directory in _PROGRAM_DIRS)
    return next((path for path in candidates if path.is_file()), None)


def _find_library(unpacked: Path, name: str) -> Path | None:
    return next(unpacked.glob(f"usr/lib/*/{name}"), None) or next(unpacked.glob(f"lib/*/{name}"), None)


def _download(scratch: Path, archive: str, *, suite: str, packages: list[str]) -> Path:
    return download(scratch, set_up_private_apt(scratch, archive, suite=suite), packages=packages)


def set_up_private_apt(scratch: Path, archive: str, *, suite: str) -> dict[str, str]:
    state = scratch / "apt"
    (state / "lists" / "partial").mkdir(parents=True)
    (state / "cache" / "archives" / "partial").mkdir(parents=True)
    (state / "suite.sources").write_text(apt_source_entry(archive, suite))
    (state / "apt.conf").write_text(_APT_CONF.format(state=state))
    apt_env = {**os.environ, "APT_CONFIG": str(state / "apt.conf"), "LC_ALL": "C"}
    # Without this option, apt only prints a warning and exits with status 0 if it cannot fetch a suite.
    run("apt-get", "update", "-o", "APT::Update::Error-Mode=any", env=apt_env, timeout_seconds=180)
    return apt_env


def apt_source_entry(archive: str, suite: str) -> str:
    keyring = next((f"Signed-By: {path}\n" for path in _KEYRINGS if path.exists()), "")
    return _SOURCE.format(mirror=archive, suite=suite) + keyring


def download(scratch: Path, apt_env: dict[str, str], *, packages: list[str]) -> Path:
    download_dir = scratch / "packages"
    unpacked = scratch / "unpacked"
    download_dir.mkdir()
    run("apt-get", "download", *packages, cwd=download_dir, env=apt_env, timeout_seconds=300)
    for package in download_dir.glob("*.deb"):
        run("dpkg-deb", "--extract", package, unpacked)
    return unpacked
