"""What the doctor's scripts bring home from a node: with this machine's tools and with busybox alone, whole and cut off."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from fakes.etcd_section import authority_in
from real.peers.node_of_files import LISTED, NodeOfFiles


@pytest.fixture(params=["sh", "busybox"])
def node(request: pytest.FixtureRequest, tmp_path: Path, stock_program: Callable[[str], Path]) -> NodeOfFiles:
    """This machine's tools, or busybox and what a test puts beside it."""
    if request.param == "sh":
        return NodeOfFiles(tmp_path, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    applets = tmp_path / "applets"
    applets.mkdir()
    busybox = stock_program("busybox")
    subprocess.run([busybox, "--install", "-s", applets], check=True)
    return NodeOfFiles(tmp_path, "env", "-i", f"PATH=BIN:{applets}", str(busybox), "sh")


def test_evidence_of_a_node_in_trouble(node: NodeOfFiles) -> None:
    """Every file that the kubelet would start, what lies beside it, the data, the runtime and its last words."""
    node.put_etcd("--quota-backend-bytes=9", "--listen-client-urls=https://127.0.0.1:2379")
    node.put_manifest("etcd.yaml.bak", ["etcd", "--name=old", "--data-dir=/var/lib/etcd"])
    (node.manifests / "broken.yaml").write_text("{")
    (node.manifests / ".hidden.yaml").write_text("{")
    node.put_data()
    (node.directory / "etcd.etcd-dr-r1").mkdir()
    fence = node.manifests.parent / "etcd-dr-r2"
    fence.mkdir()
    (fence / "kube-apiserver.yaml").write_text("kind: Pod")
    said = "E1222 00:11:40.123456    1842 kubelet.go:1] x: y"
    node.answers("journalctl", f"echo '2026-12-22T01:11:40+0100 cp1 kubelet[1842]: {said}'")

    seen = node.examine()

    assert seen.failure is None
    problems = {each.file: bool(each.problem) for each in seen.manifests.value}
    assert problems == {"broken.yaml": True, "etcd.yaml": False, "etcd.yaml.bak": False}
    assert (seen.etcd.member_name, seen.etcd_version, seen.etcd.data_dir) == ("cp1", "3.5.30", str(node.data))
    assert seen.etcd.settings["quota-backend-bytes"] == "9"
    assert seen.fences == (str(fence / "kube-apiserver.yaml"),)
    assert seen.kubelet_log == (f"2026-12-22T01:11:40+0100 {said}",)
    assert seen.data_paths[0].mode == 0o750
    assert seen.data.set_aside == (str(node.directory / "etcd.etcd-dr-r1"),)
    assert seen.data.database_bytes == 8192
    assert "cannot read the WAL file 0000000000000000-0000000000000000.wal" in seen.data.damage
    assert seen.disk.free_bytes > 0
    assert (seen.disk.total_inodes or 0) >= (seen.disk.free_inodes or 0)
    assert seen.disk.filesystem
    assert (seen.container("etcd").attempt, seen.container("etcd").is_running) == (7, False)
    assert seen.log_tail == ("panic: freepages",)
    assert seen.kubelet.active == "active"
    assert seen.is_running is False
    assert abs(seen.clock.offset_seconds) <= seen.clock.resolution_seconds + 0.5
    assert seen.hostname
    assert seen.programs_by_port == {2379: "older-etcd"}


def test_certificates_are_read_and_keys_are_not(node: NodeOfFiles) -> None:
    """Dates, names and who signed; of a key, whether it is there and for whom."""
    pair = authority_in(node.directory / "pki").issue("server")
    files = {"cert-file": pair.certificate, "key-file": pair.key, "trusted-ca-file": pair.ca}
    node.put_etcd(*(f"--{flag}={path}" for flag, path in files.items()), "--peer-key-file=/nowhere/peer.key")
    client = authority_in(node.directory / "other").issue("client")
    words = [f"--etcd-certfile={client.certificate}", f"--etcd-cafile={pair.ca}"]
    node.put_manifest("kube-apiserver.yaml", ["kube-apiserver", *words], pod="kube-apiserver")
    pair.key.chmod(0o640)
    node.put_data()

    seen = node.examine()

    told_by = {certificate.flag: certificate for certificate in seen.certificates}
    server, ca = told_by["cert-file"], told_by["trusted-ca-file"]
    assert set(told_by) == {"cert-file", "trusted-ca-file", "etcd-certfile", "etcd-cafile"}
    assert (server.is_authority, ca.is_authority) == (False, True)
    assert told_by["etcd-certfile"].issuer_key_id != ca.key_id
    assert server.issuer_key_id == ca.key_id != ""
    assert "127.0.0.1" in server.names
    assert server.not_after > datetime.now(UTC)
    told = {path.path: path for path in seen.files}
    assert told[str(pair.key)].mode == 0o640
    assert not told["/nowhere/peer.key"].exists


def test_manifest_that_was_moved_is_found_beside(node: NodeOfFiles) -> None:
    """Where people put it: one directory up."""
    node.put_etcd()
    away = node.manifests.parent / "etcd.yaml"
    (node.manifests / "etcd.yaml").rename(away)

    seen = node.examine()

    assert seen.misplaced_manifests == (str(away),)
    assert seen.manifests.value == ()
    assert seen.etcd is None


def test_runtime_that_warns_is_healthy(node: NodeOfFiles) -> None:
    """crictl does so on standard error whenever /etc/crictl.yaml is missing."""
    node.put_etcd()
    warning = 'time="2026-01-01T00:00:00Z" level=warning msg="runtime connect using default endpoints: [a b]"'
    node.answers(
        "crictl", f"echo '{warning}' >&2; case $* in *json) echo '{LISTED}';; *logs*) echo panic >&2;; *) echo x;; esac"
    )

    seen = node.examine()

    assert seen.containers.failure is None
    assert seen.container("etcd") is not None
    assert seen.log_tail == ("panic",)


def test_unit_with_its_environment_file(node: NodeOfFiles) -> None:
    """Settings of the file and of the command line, restarts, the journal and a fence."""
    node.put_data()
    environment = node.directory / "etcd.env"
    environment.write_text(f"ETCD_NAME=a1\nETCD_DATA_DIR={node.data}\n")
    shown = (
        "LoadState=loaded\nActiveState=activating\nMainPID=0\nNRestarts=5\nResult=exit-code\n"
        "ExecStart={ path=/usr/bin/etcd ; argv[]=/usr/bin/etcd --listen-peer-urls=http://127.0.0.1:2380 ; ignore_errors=no }\n"
        f"EnvironmentFiles={environment} (ignore_errors=no)"
    )
    node.answers("systemctl", f"cat <<'END'\n{shown}\nEND")
    drop_ins = node.directory / "units" / "etcd.service.d"
    drop_ins.mkdir(parents=True)
    (drop_ins / "zz-etcd-dr-r3.conf").touch()

    seen = node.examine_unit()

    assert (seen.etcd.member_name, seen.etcd.data_dir) == ("a1", str(node.data))
    assert seen.etcd.urls("listen-peer-urls") == ("http://127.0.0.1:2380",)
    assert (seen.unit.active, seen.unit.restarts, seen.is_running) == ("activating", 5, False)
    assert seen.log_tail == ("the journal",)
    assert len(seen.fences) == 1
    assert seen.data.has_wal


def test_unit_with_a_config_file(node: NodeOfFiles) -> None:
    """All settings are the file's; once it is gone nothing is known, and the flag beside it is no substitute."""
    config = node.directory / "etcd.yml"
    config.write_text(f"name: a1\ndata-dir: {node.data}\nclient-transport-security: {{cert-file: server.crt}}\n")
    command = f"/usr/bin/etcd --config-file=etcd.yml --data-dir={node.directory}/other"
    shown = (
        f"LoadState=loaded\nActiveState=active\nMainPID=7\nWorkingDirectory={node.directory}\n"
        f"ExecStart={{ path=/usr/bin/etcd ; argv[]={command} ; ignore_errors=no }}"
    )
    node.answers("systemctl", f"cat <<'END'\n{shown}\nEND")

    sound = node.examine_unit()
    config.unlink()
    broken = node.examine_unit()

    assert (sound.etcd.member_name, sound.etcd.data_dir, sound.files) == ("a1", str(node.data), ())
    assert sound.etcd.ignored == (f"--data-dir={node.directory}/other (effective value: {node.data})",)
    assert (broken.etcd, broken.is_running) == (None, True)
    assert (broken.config_fault.path, broken.config_fault.is_missing) == (str(config), True)


def test_runtime_that_fails_says_why_and_one_that_hangs_costs_its_own_time_only(node: NodeOfFiles) -> None:
    node.put_etcd()
    for script, words in (
        ("echo 'FATA[0000] connection refused' >&2; exit 1", "refused"),
        ("exec sleep 180", "timed out"),
    ):
        node.answers("crictl", script)

        seen = node.examine(deadline=24.0)

        assert (words in seen.containers.failure.message, seen.kubelet is not None) == (True, True)


def test_what_was_said_before_a_silence_is_kept(tmp_path: Path) -> None:
    """A node that hangs at a later answer has given the earlier ones. (busybox would run a hostname of its own.)"""
    node = NodeOfFiles(tmp_path, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    node.answers("hostname", "exec sleep 60")

    seen = node.examine(deadline=10.0)

    assert seen.failure is not None
    assert seen.failed_section == "hostname"
    assert seen.clock is not None
    assert not seen.manifests.was_attempted
