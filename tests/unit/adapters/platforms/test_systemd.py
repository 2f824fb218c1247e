"""Parsing systemd units, and writing the drop-in that makes etcd join a cluster."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from etcd_dr.adapters.platforms.systemd import (
    SystemdUnit,
    format_join_drop_in,
    parse_environment_file,
    raw_exec_start,
    read_settings,
    resolve_launch,
)
from etcd_dr.errors import NodeDenied, NodeError, NodeFault
from real.peers.stub_node import StubNode

# Output of `systemctl show` in systemd 252 for Debian's etcd.
DEBIAN = """\
LoadState=loaded
ActiveState=active
SubState=running
MainPID=612
User=etcd
Group=
WorkingDirectory=/var/lib/etcd
ExecStart={ path=/usr/bin/etcd ; argv[]=/usr/bin/etcd $DAEMON_ARGS --name=${ETCD_HOST} ; ignore_errors=no ; start_time=[n/a] ; stop_time=[n/a] ; pid=612 ; code=(null) ; status=0/0 }
Environment=ETCD_DATA_DIR=/var/lib/etcd/default "ETCD_LOG_OUTPUTS=a b"
EnvironmentFiles=/etc/default/etcd (ignore_errors=yes)
EnvironmentFiles=/etc/etcd extra.env (ignore_errors=no)
"""


def test_settings_come_from_command_environment_and_files() -> None:
    """Variables are expanded. Files override Environment=, and later files override earlier files."""
    unit = SystemdUnit.parse(DEBIAN)

    program, settings = unit.settings(
        ["DAEMON_ARGS='--snapshot-count=1000 --logger=zap'\nETCD_HOST=a\n", "ETCD_HOST=cp1\n"]
    )

    assert program == "/usr/bin/etcd"
    assert unit.environment_files == ("/etc/default/etcd", "/etc/etcd extra.env")
    assert settings.get("name") == "cp1"
    assert settings.get("snapshot-count") == "1000"
    assert settings.get("data-dir") == "/var/lib/etcd/default"
    assert unit.main_pid == 612
    assert unit.owner == "etcd:"
    assert unit.exists is True


def unit_with_command(command: str) -> SystemdUnit:
    exec_start = f"ExecStart={{ path={command.split(maxsplit=1)[0]} ; argv[]={command} ; ignore_errors=no ; }}"
    return SystemdUnit.parse(f"LoadState=loaded\n{exec_start}\nEnvironmentFiles=/etc/default/k3s (ignore_errors=yes)\n")


def test_unit_that_starts_a_shell_is_reported_as_a_problem() -> None:
    """Additional flags would be passed to the shell instead of etcd."""
    _, settings = unit_with_command("/bin/sh -c etcd").settings([""])

    assert "/bin/sh" in settings.problem


def test_parses_a_unit_that_does_not_exist() -> None:
    assert not SystemdUnit.parse("LoadState=not-found\nMainPID=0\n").exists
    assert not SystemdUnit.parse("").exists


def test_reads_the_etcd_settings_of_k3s_from_its_data_directory() -> None:
    """After a reset, k3s leaves `force-new-cluster` in the file until its next start.

    The data directory is known even if the file is missing.
    """
    unit = unit_with_command("/usr/local/bin/k3s server --node-ip 10.0.0.1")
    data = "/data/k3s/server/db/etcd"
    files = {"/etc/rancher/k3s/config.yaml": "data-dir: /data/k3s\n"}
    config = {f"{data}/config": f"text\nname: cp1-0a1b\ndata-dir: {data}\nforce-new-cluster: true\n".encode()}

    program, settings, _ = read_settings(
        unit, lambda names: {n: files.get(n, "") for n in names}, read_config=config.get
    )
    _, wiped, _ = read_settings(unit, lambda names: dict.fromkeys(names, ""), read_config=lambda _: b"missing\n")

    launch = resolve_launch(unit, settings, {})
    assert program == ""
    assert launch.member_name == "cp1-0a1b"
    assert launch.data_dir == data
    assert launch.forces_new_cluster == ""
    assert "k3s server --node-ip 10.0.0.1 --cluster-reset" in launch.server.restore_command("/root/etcd.db")
    assert resolve_launch(unit, wiped, {}).data_dir == "/var/lib/rancher/k3s/server/db/etcd"


def test_environment_file_supports_comments_quotes_and_continuation_lines() -> None:
    text = "# comment\n; comment\nA=1\nB=\"two words\"\nC='x'\nD=con\\\ntinued\nnonsense\n"

    assert parse_environment_file(text) == {"A": "1", "B": "two words", "C": "x", "D": "continued"}


def test_uses_the_last_exec_start_that_etcd_dr_did_not_write() -> None:
    systemctl_cat = (
        "# /lib/systemd/system/etcd.service\n[Unit]\nExecStart=/not/this\n[Service]\nExecStart=/usr/bin/etcd \\\n  --name=%H\n"
        "# /etc/systemd/system/etcd.service.d/local.conf\n[Service]\nExecStart=\nExecStart=/opt/etcd --name=%H\n"
        "# /etc/systemd/system/etcd.service.d/zy-etcd-dr-join-r1.conf\n[Service]\nExecStart=\nExecStart=/opt/etcd joined\n"
    )

    assert raw_exec_start(systemctl_cat, exclude="zy-etcd-dr-join-") == "/opt/etcd --name=%H"


def test_drop_in_escapes_flags_and_overrides_exec_start_only_if_needed() -> None:
    """systemd expands `%` and `$` in unit files."""
    text = format_join_drop_in(
        "/usr/bin/etcd", ["--initial-cluster=a=https://[fe80::1%eth0]:2380"], environment_file="/x"
    )

    assert 'ExecStart=/usr/bin/etcd "--initial-cluster=a=https://[fe80::1%%eth0]:2380"' in text
    assert "ExecStart=\n" in text
    assert "EnvironmentFile=/x" in text
    assert "ExecStart" not in format_join_drop_in("/usr/bin/etcd", [], environment_file="/x")


@pytest.mark.parametrize("failing_unit", ["etcd.service", "kube-apiserver.service"])
@pytest.mark.parametrize(
    ("message", "error_type"), [("Failed to connect to bus: Host is down", NodeFault), ("Access denied", NodeDenied)]
)
def test_inspection_fails_with_the_last_error_line_of_systemctl(
    tmp_path: Path, failing_unit: str, message: str, error_type: type[NodeError]
) -> None:
    """A recovery must not continue if etcd or one of its clients may still be running."""
    node = StubNode(tmp_path, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    node.stub_program(
        "systemctl",
        f"case $* in *{failing_unit}) echo 'No systemd.' >&2; echo '{message}' >&2; exit 1 ;; esac\necho LoadState=loaded",
    )
    with pytest.raises(error_type, match=message) as raised:
        node.systemd_node().inspect(deadline=20)

    assert raised.value.next_step
