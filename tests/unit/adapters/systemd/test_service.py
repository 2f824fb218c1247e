"""Parsing systemd units, and writing the drop-in that makes etcd join a cluster."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from etcd_dr.adapters.nodes.systemd_unit import SystemdUnit, parse_environment_file, raw_exec_start
from etcd_dr.adapters.systemd.service import format_join_drop_in
from etcd_dr.domain.nodes.report import NodeReport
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

    files = ["DAEMON_ARGS='--snapshot-count=1000 --logger=zap'\nETCD_HOST=a\n", "ETCD_HOST=cp1\n"]

    command = unit.command(unit.environment(files))

    assert command.words == ("/usr/bin/etcd", "--snapshot-count=1000", "--logger=zap", "--name=cp1")
    assert command.environment["ETCD_DATA_DIR"] == "/var/lib/etcd/default"
    assert command.directory == "/var/lib/etcd"
    assert unit.environment_files == ("/etc/default/etcd", "/etc/etcd extra.env")
    assert unit.main_pid == 612
    assert unit.owner == "etcd:"
    assert unit.exists is True


def show_output(command: str, *properties: str) -> str:
    exec_start = f"ExecStart={{ path={command.split(maxsplit=1)[0]} ; argv[]={command} ; ignore_errors=no ; }}"
    return "\n".join(["LoadState=loaded", "MainPID=0", exec_start, *properties])


def inspect_unit(directory: Path, command: str, *properties: str, written: str = "") -> NodeReport:
    """Inspect a stopped unit. `command` is the loaded ExecStart, and `written` is the [Service] section on disk."""
    directory.mkdir(exist_ok=True)
    node = StubNode(directory, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    (directory / "show").write_text(show_output(command, *properties))
    (directory / "cat").write_text(f"# /etc/systemd/system/etcd.service\n[Service]\n{written}\n")
    node.stub_program("systemctl", f"cat {directory}/$1")
    return node.systemd_node().inspect(deadline=60)


@pytest.mark.parametrize(
    ("written", "loaded", "words"),
    [
        ('/bin/sh -c "etcd --name=$A"', "/bin/sh -c etcd --name=$A", ["/bin/sh", "-c", "etcd --name=$A"]),
        (r'-/bin/sh -c "a \"${A}\" $$A"', '/bin/sh -c a "${A}" $$A', ["/bin/sh", "-c", 'a "x y" $A']),
        ("/e '--data-dir=%S/%i %H'", "/e --data-dir=/var/lib/a cp1", ["/e", "--data-dir=/var/lib/a cp1"]),
        ("/e --name=%m $A ${A}", "/e --name=0f3a $A ${A}", ["/e", "--name=0f3a", "x", "y", "x y"]),
        ("@/bin/sh zero -c 'a b'", "/bin/sh -c a b", ["/bin/sh", "-c", "a b"]),
        (":/e ${A}", "/e ${A}", ["/e", "${A}"]),
    ],
)
def test_command_keeps_the_quoting_that_systemctl_show_loses(written: str, loaded: str, words: list[str]) -> None:
    text = f"# /etc/systemd/system/etcd@.service\n[Service]\nExecStart={written}\n"
    unit = SystemdUnit.parse(show_output(loaded), name="etcd@a.service", text=text)

    assert list(unit.command({"A": "x y"}, hostname="cp1").words) == words


@pytest.mark.parametrize(
    ("command", "properties", "written", "advice"),
    [
        ("/opt/launcher", "Environment=ETCD_DATA_DIR=/a", "", "X-EtcdFlags"),
        ("/opt/launcher", "", "X-EtcdFlags=--data-dir=/a", "X-EtcdFlags"),
        ("/opt/etcd --data-dir=/a", "RootDirectory=/jail", "", "X-EtcdFlags"),
        ("/opt/etcd --data-dir=/a/b", "BindPaths=/disk:/a:rbind", "", "X-EtcdFlags"),
        ("/opt/etcd --data-dir=/a", "NeedDaemonReload=yes", "ExecStart=/opt/etcd --data-dir=/b", "daemon-reload"),
        ("/opt/etcd", "NeedDaemonReload=yes", "ExecStart=/opt/etcd\nEnvironment=ETCD_DATA_DIR=/b", "daemon-reload"),
        ("/opt/etcd", "EnvironmentFiles=/missing.env (ignore_errors=no)", "", "/missing.env"),
        ("/opt/etcd --config-file=/missing.yml", "", "", "--config-file"),
        ("/opt/etcd --data-dir=/a", "Type=oneshot", "", "Type=notify"),
        ("/opt/etcd --data-dir=/a", "LoadState=masked", "", "unmask"),
    ],
)
def test_uncertain_directory_is_not_reported_as_empty(
    tmp_path: Path, command: str, properties: str, written: str, advice: str
) -> None:
    report = inspect_unit(tmp_path, command, properties, written=written)

    assert report.etcd is None
    assert report.data is None
    assert advice in report.launch_advice


def test_preflight_check_fails_if_the_directory_has_become_uncertain(tmp_path: Path) -> None:
    node = StubNode(tmp_path, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    node.stub_program("systemctl", f"echo '{show_output('/opt/launcher')}'")

    with pytest.raises(NodeFault, match="/opt/launcher"):
        node.systemd_node().read_disk_space(deadline=60)


def test_pending_reload_that_does_not_affect_the_command_is_ignored(tmp_path: Path) -> None:
    """systemd requests a reload for every unit after any unit was enabled."""
    command = f"/opt/etcd --data-dir={tmp_path}/data"

    report = inspect_unit(tmp_path, command, "NeedDaemonReload=yes", written=f"ExecStart={command}\nNice=-5")

    assert report.etcd.data_dir == f"{tmp_path}/data"


def test_declared_flags_do_not_override_a_command_that_can_be_followed(tmp_path: Path) -> None:
    written = "X-EtcdFlags=--name=a --data-dir=/old --initial-advertise-peer-urls=x --advertise-client-urls=y"

    assert inspect_unit(tmp_path, "/opt/etcd --data-dir=/new", written=written).etcd.data_dir == "/new"


def test_parses_a_unit_that_does_not_exist() -> None:
    assert not SystemdUnit.parse("LoadState=not-found\nMainPID=0\n").exists
    assert not SystemdUnit.parse("").exists


def test_reads_the_etcd_settings_of_k3s_from_its_data_directory(tmp_path: Path) -> None:
    """After a reset, k3s leaves `force-new-cluster` in the file until its next start.

    The data directory is known even if the file is missing.
    """
    data = tmp_path / "k3s/server/db/etcd"
    command = f"/usr/local/bin/k3s server --node-ip 10.0.0.1 --data-dir {tmp_path}/k3s"
    wiped = inspect_unit(tmp_path / "wiped", command).etcd
    data.mkdir(parents=True)
    (data / "config").write_text(f"name: cp1-0a1b\ndata-dir: {data}\nforce-new-cluster: true\n")

    launch = inspect_unit(tmp_path / "intact", command).etcd

    assert launch.member_name == "cp1-0a1b"
    assert launch.data_dir == str(data)
    assert launch.forces_new_cluster == ""
    assert "k3s server --node-ip 10.0.0.1 --data-dir" in launch.server.restore_command("/root/etcd.db")
    assert wiped.data_dir == str(data)


def test_environment_file_supports_comments_quotes_and_continuation_lines() -> None:
    text = '# comment\n; comment\nA=1\nB="two words"\nC=\'x\'\nD=con\\\ntinued\nnonsense\nE="a\n b"\n'

    assert parse_environment_file(text) == {"A": "1", "B": "two words", "C": "x", "D": "continued", "E": "a\n b"}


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
