"""Which etcd the demo runs when nobody chose: where it is looked for, and that the newest 3.5 counts first."""

from __future__ import annotations

from pathlib import Path

from etcd_dr.cli.demo import find_etcd
from scenarios.command_line import CommandLine


def pretend_etcd(directory: Path, version: str, *, programs: tuple[str, ...] = ("etcd", "etcdctl")) -> Path:
    """Put programs into a directory that say they are etcd of this version."""
    directory.mkdir(parents=True)
    for name in programs:
        path = directory / name
        path.write_text(f"#!/bin/sh\necho 'etcd Version: {version}'\necho 'Go OS/Arch: linux/amd64'\n")
        path.chmod(0o755)
    return directory


def test_missing_etcd_is_said_with_the_way_to_get_one(tmp_path: Path) -> None:
    """One without etcdctl cannot be recovered here."""
    pretend_etcd(tmp_path / "etcd-1", "3.5.30", programs=("etcd",))

    done = CommandLine(tmp_path, {"PATH": "", "ETCD_DR_TOOLS_DIR": str(tmp_path)})("demo")

    assert (done.status, "--etcd-dir" in done.err, "make demo" in done.err) == (69, True, True)
    assert "error: etcd: no etcd program was found" in done.err


def test_named_directories_win_over_tools_and_path(tmp_path: Path) -> None:
    """What a person names is used even where the same version is at hand otherwise."""
    named = pretend_etcd(tmp_path / "named", "3.6.1")
    pretend_etcd(tmp_path / "tools" / "etcd-a", "3.6.1")
    on_path = pretend_etcd(tmp_path / "path", "3.4.40")
    places = {"ETCD_DR_ETCD_DIRS": f"{tmp_path / 'absent'}:{named}", "ETCD_DR_TOOLS_DIR": str(tmp_path / "tools")}

    assert find_etcd(None, {**places, "PATH": f"{on_path}:/usr/bin:/bin"}).path == named / "etcd"


def test_newest_of_3_5_is_preferred_and_else_the_newest(tmp_path: Path) -> None:
    """3.5 is what most clusters run."""
    pretend_etcd(tmp_path / "etcd-1", "3.4.23")
    pretend_etcd(tmp_path / "etcd-2", "3.7.0")
    environ = {"PATH": "", "ETCD_DR_TOOLS_DIR": str(tmp_path)}
    without = find_etcd(None, environ)

    pretend_etcd(tmp_path / "etcd-3", "3.5.9")
    pretend_etcd(tmp_path / "etcd-4", "3.5.16+k3s1")

    assert str(without.version) == "3.7.0"
    assert str(find_etcd(None, environ).version) == "3.5.16"
