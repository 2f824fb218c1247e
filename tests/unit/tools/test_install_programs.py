"""Tests how `make demo` and `make test` get etcd and the other programs. The releases are on a local web server."""

from __future__ import annotations

import hashlib
import io
import os
import platform
import re
import shutil
import socket
import subprocess
import tarfile
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import pytest

from tools import requirements, upstream_releases
from tools.__main__ import install_all, requirements_of
from tools.install_directory import ETCD_PROGRAMS, InstallDirectory
from tools.process import ToolError
from tools.suites import parse_suite
from tools.upstream_releases import Release

PROJECT = Path(__file__).resolve().parents[3]
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
# The paths in the official archives. kubectl is published as a single file.
LAYOUTS = {
    "ETCD": [f"etcd-v3.5.33-linux-{{architecture}}/{name}" for name in (*ETCD_PROGRAMS, "README.md")],
    "HELM": ["linux-{architecture}/helm", "linux-{architecture}/LICENSE"],
    "KUBECTL": None,
    "SEAWEEDFS": ["weed"],
}


def for_demo():
    return requirements_of([])


def for_quick_tests():
    return requirements_of([parse_suite("quick")])


def script(output: str) -> bytes:
    return f"#!/bin/sh\necho '{output}'\n".encode()


def archive(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as tar:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


class Machine:
    """An Ubuntu machine with an empty PATH, whose release downloads go to a local server that is initially empty."""

    def __init__(self, directory: Path, address: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self.site = directory / "site"
        self.path = directory / "path"
        self.tools = InstallDirectory(directory / "tools")
        self._monkeypatch = monkeypatch
        self.path.mkdir()
        monkeypatch.setenv("PATH", str(self.path))
        monkeypatch.setenv("XDG_CACHE_HOME", str(directory / "cache"))
        monkeypatch.setenv("no_proxy", "*")
        monkeypatch.delenv("ETCD_DR_TEST_ETCD_DIRS", raising=False)
        self.add_program("apt-get", "noble main http://ubuntu.invalid/")
        for name in LAYOUTS:
            release = getattr(upstream_releases, name)
            url_template = release.url_template.replace("https:/", address)
            monkeypatch.setattr(requirements, name, replace(release, url_template=url_template))

    def add_program(self, name: str, output: str) -> None:
        (self.path / name).write_bytes(script(output))
        (self.path / name).chmod(0o755)

    def publish(self, name: str) -> list[Path]:
        """Publish a release for both architectures, and pin its checksums. Return the published files."""
        release: Release = getattr(requirements, name)
        files = {}
        for architecture in MACHINES:
            program = script(f"etcd Version: {release.version}\n{architecture}")
            paths = [path.format(architecture=architecture) for path in LAYOUTS[name] or ()]
            url = release.url_template.format(version=release.version, architecture=architecture)
            file = files[architecture] = self.site / url.split("/", 3)[3]
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(archive(dict.fromkeys(paths, program)) if paths else program)
        sha256 = {architecture: hashlib.sha256(file.read_bytes()).hexdigest() for architecture, file in files.items()}
        self._monkeypatch.setattr(requirements, name, replace(release, sha256=sha256))
        return list(files.values())

    def install(self, select: Callable[[], list[requirements.Requirement]], *, require_all: bool = False) -> bool:
        return install_all(select(), self.tools, require_all=require_all)

    def installed_files(self) -> set[str]:
        return {str(path.relative_to(self.tools.root)) for path in self.tools.root.glob("[!.]*/*")}


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    with HTTPServer(("127.0.0.1", 0), partial(QuietHandler, directory=tmp_path / "site")) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield Machine(tmp_path, f"http://127.0.0.1:{server.server_port}", monkeypatch)
        server.shutdown()


@pytest.mark.parametrize("name", LAYOUTS)
def test_each_release_is_pinned_for_both_architectures(name: str) -> None:
    release = getattr(upstream_releases, name)

    assert release.url_template.startswith("https://")
    assert set(release.sha256) == set(MACHINES)
    assert all(re.fullmatch("[0-9a-f]{64}", digest) for digest in release.sha256.values())


@pytest.mark.parametrize("architecture", MACHINES)
def test_installs_the_official_releases(machine: Machine, monkeypatch: pytest.MonkeyPatch, architecture: str) -> None:
    monkeypatch.setattr(platform, "machine", lambda: MACHINES[architecture])
    for name in LAYOUTS:
        machine.publish(name)

    assert machine.install(for_quick_tests)

    etcd = f"etcd-{upstream_releases.ETCD.version}"
    assert machine.installed_files() == {
        "bin/helm",
        "bin/kubectl",
        "bin/weed",
        *(f"{etcd}/{name}" for name in ETCD_PROGRAMS),
    }
    for file in machine.installed_files():
        assert subprocess.check_output([machine.tools.root / file], text=True).split()[-1] == architecture


@pytest.mark.parametrize("change", [lambda content: content[:-1], lambda _: b"<html>Log in to the proxy</html>"])
def test_rejects_a_download_with_another_checksum(
    machine: Machine, capsys: pytest.CaptureFixture[str], change: Callable[[bytes], bytes]
) -> None:
    for file in machine.publish("ETCD"):
        file.write_bytes(change(file.read_bytes()))

    assert not machine.install(for_demo)

    assert "SHA-256" in capsys.readouterr().err
    assert machine.installed_files() == set()


def test_gives_up_on_a_server_that_does_not_respond(machine: Machine, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        release = replace(upstream_releases.KUBECTL, url_template=f"http://127.0.0.1:{listener.getsockname()[1]}/")

        with pytest.raises(ToolError, match="timed out"):
            upstream_releases.download(release, tmp_path, timeout_seconds=0.05)


@pytest.mark.parametrize(
    ("version", "programs", "is_used"),
    [
        ("3.5.10", ETCD_PROGRAMS, True),
        ("3.6.5", ETCD_PROGRAMS, True),
        ("3.5.1", ETCD_PROGRAMS, False),
        ("3.4.30", ("etcd", "etcdctl"), False),
        ("3.5.21", ("etcd",), False),
    ],
)
def test_uses_an_installed_etcd_only_if_it_is_suitable(
    machine: Machine, version: str, programs: tuple[str, ...], is_used: bool
) -> None:
    machine.publish("ETCD")
    for name in programs:
        machine.add_program(name, f"etcd Version: {version}")

    assert machine.install(for_demo)

    assert (machine.installed_files() == set()) is is_used


def test_tries_the_next_source_after_a_failure_or_an_unsuitable_version(machine: Machine, tmp_path: Path) -> None:
    def provide(version: str, tools: InstallDirectory) -> None:
        for name in ETCD_PROGRAMS:
            (tmp_path / name).write_bytes(script(f"etcd Version: {version}"))
        tools.put_etcd(version, tmp_path)

    [etcd] = for_demo()
    sources = {**etcd.sources, **{version: partial(provide, version) for version in ("3.5.1", "3.5.16", "3.6.5")}}

    assert machine.install(lambda: [replace(etcd, sources=sources)])

    assert {file.partition("/")[0] for file in machine.installed_files()} == {"etcd-3.5.1", "etcd-3.5.16"}


def test_prints_one_message_if_no_source_has_etcd(machine: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    assert not machine.install(for_quick_tests)

    first, *causes, remedy = capsys.readouterr().err.splitlines()
    assert first == "tools: cannot install etcd"
    assert [cause.partition(":")[0].strip() for cause in causes] == list(for_demo()[0].sources)
    assert "etcd, etcdctl and etcdutl to PATH" in remedy


@pytest.mark.parametrize("require_all", [False, True])
def test_only_ci_requires_the_other_programs(
    machine: Machine, capsys: pytest.CaptureFixture[str], require_all: bool
) -> None:
    machine.publish("ETCD")

    assert machine.install(for_quick_tests, require_all=require_all) is not require_all

    assert "cannot install helm" in capsys.readouterr().err


@pytest.mark.skipif(shutil.which("make") is None, reason="make is not installed")
@pytest.mark.parametrize("target", ["demo", "test"])
def test_make_stops_at_once_on_macos(tmp_path: Path, target: str) -> None:
    (tmp_path / "uname").write_bytes(script("Darwin"))
    (tmp_path / "uname").chmod(0o755)
    environ = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}

    result = subprocess.run(
        ["make", "-f", PROJECT / "Makefile", target],
        cwd=tmp_path,
        env=environ,
        capture_output=True,
        text=True,
        check=False,
    )

    assert result.returncode != 0
    assert re.search(f"require Linux.*docker run .* make -C /etcd-dr {target}'", result.stderr, re.DOTALL)
    assert [path.name for path in tmp_path.iterdir()] == ["uname"]
