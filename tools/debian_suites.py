"""Download and unpack etcd, Prometheus, age and other Debian packages without installing them.

The mirror, proxies, certificates and keyring come from the host's apt configuration. apt runs with a private state
directory, so it does not need root privileges and does not use the host's package lists. Signatures are checked. The
expiry dates of the package lists are ignored, because frozen mirrors are common and the programs are used for testing.
"""

from __future__ import annotations

import os
from pathlib import Path

from .install_directory import InstallDirectory
from .process import ToolError, run

# The oldest suite requires the oldest C library, so its programs run on all current systems. It has etcd 3.4.
PROGRAM_SUITE = "bookworm"
# The etcd release of each suite. Only sid moves to other releases, whereas the stable suites receive Debian's fixes.
ETCD_VERSIONS = {"bookworm": "3.4.23", "trixie": "3.5.16", "sid": "3.5.30"}
# Maps each program in bin/ to its Debian package.
PROGRAMS = {
    "age": "age",
    "age-keygen": "age",
    "zstd": "zstd",
    "shellcheck": "shellcheck",
    "sshd": "openssh-server",
    "busybox": "busybox-static",
    "sk-dummy.so": "openssh-tests",  # OpenSSH's software emulation of a hardware security key
    "prometheus": "prometheus",
    "promtool": "prometheus",
    "prometheus-alertmanager": "prometheus-alertmanager",
    "amtool": "prometheus-alertmanager",
}
# The package and the file name of each library that the host may lack. sshd needs libwrap.
LIBRARIES = (("libwrap0", "libwrap.so.0"),)

_PROGRAM_DIRS = ("usr/bin", "usr/sbin", "bin", "usr/lib/openssh/regress/misc/sk-dummy")
_LIBRARY_DIRS = ("usr/lib/*", "lib/*")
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
Acquire::http::Timeout "10";
Acquire::https::Timeout "10";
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


def fetch_etcd(install_dir: InstallDirectory, suite: str) -> Path:
    """Install the suite's etcd. Raises ToolError if the suite has moved to another release."""
    packages = [f"{name}={ETCD_VERSIONS[suite]}-*" for name in ("etcd-server", "etcd-client")]
    with install_dir.staging_directory() as scratch:
        unpacked = _download(scratch, suite=suite, packages=packages)
        return install_dir.put_etcd(f"debian-{suite}", unpacked / "usr/bin")


def fetch_programs(install_dir: InstallDirectory) -> None:
    packages = {*PROGRAMS.values(), *(package for package, _ in LIBRARIES)}
    with install_dir.staging_directory() as scratch:
        unpacked = _download(scratch, suite=PROGRAM_SUITE, packages=sorted(packages))
        for _, name in LIBRARIES:
            install_dir.put_library(_find_file(unpacked, name, _LIBRARY_DIRS))
        for name in PROGRAMS:
            install_dir.put_program(f"debian-{name}", _find_file(unpacked, name, _PROGRAM_DIRS))


def download_program(name: str, directory: Path, *, suite: str) -> None:
    """Put the program from the package of the same name in `directory`."""
    unpacked = _download(directory, suite=suite, packages=[name])
    _find_file(unpacked, name, _PROGRAM_DIRS).rename(directory / name)


def _find_file(unpacked: Path, name: str, directories: tuple[str, ...]) -> Path:
    for directory in directories:
        if path := next(unpacked.glob(f"{directory}/{name}"), None):
            return path
    raise ToolError(f"the packages do not contain {name}")


def _download(scratch: Path, *, suite: str, packages: list[str]) -> Path:
    return download(scratch, set_up_private_apt(scratch, find_mirror(), suite=suite), packages=packages)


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
