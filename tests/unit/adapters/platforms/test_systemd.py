"""What systemd says of a unit, understood, and the drop-in that starts it differently."""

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
from real.peers.node_of_files import NodeOfFiles

# As `systemctl show` of systemd 252 prints it for Debian's etcd.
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
    """Variables are put in, files win over Environment=, later files over earlier ones."""
    unit = SystemdUnit.parse(DEBIAN)

    program, settings = unit.settings(
        ["DAEMON_ARGS='--snapshot-count=1000 --logger=zap'\nETCD_HOST=a\n", "ETCD_HOST=cp1\n"]
    )

    assert program == "/usr/bin/etcd"
    assert unit.environment_files == ("/etc/default/etcd", "/etc/etcd extra.env")
    assert settings.get("name") == "cp1"
    assert settings.get("snapshot-count") == "1000"
    assert settings.get("data-dir") == "/var/lib/etcd/default"
    assert (unit.main_pid, unit.owner, unit.exists) == (612, "etcd:", True)


def unit_of(command: str) -> SystemdUnit:
    starts = f"ExecStart={{ path={command.split(maxsplit=1)[0]} ; argv[]={command} ; ignore_errors=no ; }}"
    return SystemdUnit.parse(f"LoadState=loaded\n{starts}\nEnvironmentFiles=/etc/default/k3s (ignore_errors=yes)\n")


def test_unit_that_starts_a_shell_cannot_be_made_to_join_and_one_that_is_not_there_is_shown_all_the_same() -> None:
    """Flags that are added would be the shell's."""
    assert "/bin/sh" in unit_of("/bin/sh -c etcd").settings([""])[1].problem
    assert not SystemdUnit.parse("LoadState=not-found\nMainPID=0\n").exists
    assert not SystemdUnit.parse("").exists


def test_unit_of_k3s_leads_to_its_etcd_whose_settings_lie_in_its_data_directory() -> None:
    """k3s leaves `force-new-cluster` there after a reset, until it is started. Without them the directory is known."""
    unit, data = unit_of("/usr/local/bin/k3s server --node-ip 10.0.0.1"), "/data/k3s/server/db/etcd"
    files = {"/etc/rancher/k3s/config.yaml": "data-dir: /data/k3s\n"}
    config = {f"{data}/config": f"text\nname: cp1-0a1b\ndata-dir: {data}\nforce-new-cluster: true\n".encode()}

    program, settings, _ = read_settings(
        unit, lambda names: {n: files.get(n, "") for n in names}, read_config=config.get
    )
    _, wiped, _ = read_settings(unit, lambda names: dict.fromkeys(names, ""), read_config=lambda _: b"missing\n")

    launch = resolve_launch(unit, settings, {})
    assert (program, launch.member_name, launch.data_dir, launch.forces_new_cluster) == ("", "cp1-0a1b", data, "")
    assert "k3s server --node-ip 10.0.0.1 --cluster-reset" in launch.server.restore_command("/root/etcd.db")
    assert resolve_launch(unit, wiped, {}).data_dir == "/var/lib/rancher/k3s/server/db/etcd"


def test_environment_file_as_systemd_reads_it() -> None:
    """Comments, quotes, continued lines."""
    text = "# comment\n; comment\nA=1\nB=\"two words\"\nC='x'\nD=con\\\ntinued\nnonsense\n"

    assert parse_environment_file(text) == {"A": "1", "B": "two words", "C": "x", "D": "continued"}


def test_last_command_as_written_counts() -> None:
    """What drop-ins forgot is forgotten, and what this tool wrote before does not count."""
    cat = (
        "# /lib/systemd/system/etcd.service\n[Unit]\nExecStart=/not/this\n[Service]\nExecStart=/usr/bin/etcd \\\n  --name=%H\n"
        "# /etc/systemd/system/etcd.service.d/local.conf\n[Service]\nExecStart=\nExecStart=/opt/etcd --name=%H\n"
        "# /etc/systemd/system/etcd.service.d/zy-etcd-dr-join-r1.conf\n[Service]\nExecStart=\nExecStart=/opt/etcd joined\n"
    )

    assert raw_exec_start(cat, exclude="zy-etcd-dr-join-") == "/opt/etcd --name=%H"


def test_drop_in_quotes_what_systemd_would_expand_and_without_flags_leaves_the_command() -> None:
    """Percent and dollar mean something in a unit file."""
    text = format_join_drop_in(
        "/usr/bin/etcd", ["--initial-cluster=a=https://[fe80::1%eth0]:2380"], environment_file="/x"
    )

    assert 'ExecStart=/usr/bin/etcd "--initial-cluster=a=https://[fe80::1%%eth0]:2380"' in text
    assert "ExecStart=\n" in text
    assert "EnvironmentFile=/x" in text
    assert "ExecStart" not in format_join_drop_in("/usr/bin/etcd", [], environment_file="/x")


@pytest.mark.parametrize("silent", ["etcd.service", "kube-apiserver.service"])
@pytest.mark.parametrize(
    ("said", "kind"), [("Failed to connect to bus: Host is down", NodeFault), ("Access denied", NodeDenied)]
)
def test_recovery_ends_where_systemd_does_not_tell(
    tmp_path: Path, silent: str, said: str, kind: type[NodeError]
) -> None:
    """Of etcd, or of a writer, which may run: with what systemd said last, and what to do next."""
    node = NodeOfFiles(tmp_path, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    node.answers(
        "systemctl",
        f"case $* in *{silent}) echo 'No systemd.' >&2; echo '{said}' >&2; exit 1 ;; esac\necho LoadState=loaded",
    )
    with pytest.raises(kind, match=said) as failure:
        node.unit_node().inspect(deadline=20)

    assert failure.value.next_step
