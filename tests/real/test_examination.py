"""Tests the scripts that collect evidence for `etcd-dr doctor`, with this machine's tools and with busybox."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from etcd_dr.domain.nodes.certificate_chains import is_trusted
from etcd_dr.hints import hint_commands
from fakes.etcd_section import create_authority
from real.peers.stub_node import CRICTL_PS_OUTPUT, StubNode

pytestmark = pytest.mark.suite("integration")


@pytest.fixture(params=["sh", "busybox"])
def node(request: pytest.FixtureRequest, tmp_path: Path, stock_program: Callable[[str], Path]) -> StubNode:
    """A node with this machine's tools or only busybox, plus the stubs that a test installs."""
    if request.param == "sh":
        return StubNode(tmp_path, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    applets = tmp_path / "applets"
    applets.mkdir()
    busybox = stock_program("busybox")
    subprocess.run([busybox, "--install", "-s", applets], check=True)
    return StubNode(tmp_path, "env", "-i", f"PATH=BIN:{applets}", str(busybox), "sh")


def test_collects_manifests_data_containers_and_logs_of_a_failing_node(node: StubNode) -> None:
    node.write_etcd_manifest("--quota-backend-bytes=9", "--listen-client-urls=https://127.0.0.1:2379")
    node.write_manifest("etcd.yaml.bak", ["etcd", "--name=old", "--data-dir=/var/lib/etcd"])
    (node.manifests / "broken.yaml").write_text("{")
    (node.manifests / ".hidden.yaml").write_text("{")
    node.create_data_directory()
    (node.directory / "etcd.etcd-dr-r1").mkdir()
    fence = node.manifests.parent / "etcd-dr-r2"
    fence.mkdir()
    (fence / "kube-apiserver.yaml").write_text("kind: Pod")
    log_line = "E1222 00:11:40.123456    1842 kubelet.go:1] x: y"
    node.stub_program("journalctl", f"echo '2026-12-22T01:11:40+0100 cp1 kubelet[1842]: {log_line}'")

    evidence = node.examine()

    assert evidence.failure is None
    problems = {manifest.file: bool(manifest.problem) for manifest in evidence.manifests.value}
    assert problems == {"broken.yaml": True, "etcd.yaml": False, "etcd.yaml.bak": False}
    assert evidence.etcd.member_name == "cp1"
    assert evidence.etcd_version == "3.5.30"
    assert evidence.etcd.data_dir == str(node.data)
    assert evidence.etcd.settings["quota-backend-bytes"] == "9"
    assert evidence.fences == (str(fence / "kube-apiserver.yaml"),)
    assert evidence.kubelet_log == (f"2026-12-22T01:11:40+0100 {log_line}",)
    assert evidence.data_paths[0].mode == 0o750
    assert evidence.data.set_aside == (str(node.directory / "etcd.etcd-dr-r1"),)
    assert evidence.data.database_bytes == 8192
    assert "cannot read the WAL file 0000000000000000-0000000000000000.wal" in evidence.data.damage
    assert evidence.disk.free_bytes > 0
    assert (evidence.disk.total_inodes or 0) >= (evidence.disk.free_inodes or 0)
    assert evidence.disk.filesystem
    assert evidence.container("etcd").attempt == 7
    assert evidence.container("etcd").is_running is False
    assert evidence.log_tail == ("panic: freepages",)
    assert evidence.kubelet.active == "active"
    assert evidence.is_running is False
    assert abs(evidence.clock.offset_seconds) <= evidence.clock.resolution_seconds + 0.5
    assert evidence.hostname
    assert evidence.programs_by_port == {2379: "older-etcd"}


def test_certificates_are_read_and_keys_are_not(node: StubNode) -> None:
    """For a private key, only its existence and permissions are collected."""
    pair = create_authority(node.directory / "pki").issue("server")
    files = {"cert-file": pair.certificate, "key-file": pair.key, "trusted-ca-file": pair.ca}
    node.write_etcd_manifest(*(f"--{flag}={path}" for flag, path in files.items()), "--peer-key-file=/nowhere/peer.key")
    client = create_authority(node.directory / "other").issue("client")
    arguments = [f"--etcd-certfile={client.certificate}", f"--etcd-cafile={pair.ca}"]
    node.write_manifest("kube-apiserver.yaml", ["kube-apiserver", *arguments], pod="kube-apiserver")
    pair.key.chmod(0o640)
    node.create_data_directory()

    evidence = node.examine()

    by_flag = {certificate.flag: certificate for certificate in evidence.certificates}
    server = by_flag["cert-file"]
    ca = by_flag["trusted-ca-file"]
    assert set(by_flag) == {"cert-file", "trusted-ca-file", "etcd-certfile", "etcd-cafile"}
    assert server.is_authority is False
    assert ca.is_authority
    assert is_trusted(by_flag["etcd-certfile"], [ca], now=datetime.now(UTC)) is False
    assert is_trusted(server, [ca], now=datetime.now(UTC)) is True
    assert "127.0.0.1" in server.names
    assert server.not_after > datetime.now(UTC)
    by_path = {path.path: path for path in evidence.files}
    assert by_path[str(pair.key)].mode == 0o640
    assert not by_path["/nowhere/peer.key"].exists


def test_finds_a_manifest_that_was_moved_to_the_parent_directory(node: StubNode) -> None:
    """Administrators usually move it there to stop etcd."""
    node.write_etcd_manifest()
    moved = node.manifests.parent / "etcd.yaml"
    (node.manifests / "etcd.yaml").rename(moved)

    evidence = node.examine()

    assert evidence.misplaced_manifests == {"etcd.yaml": (str(moved),)}
    assert evidence.manifests.value == ()
    assert evidence.etcd is None


def test_chooses_no_manifest_if_an_old_copy_differs(node: StubNode) -> None:
    node.write_etcd_manifest()
    moved = (node.manifests / "etcd.yaml").rename(node.manifests.parent / "etcd.yaml")
    old = moved.with_name("etcd.yaml.bak")
    old.write_text(moved.read_text().replace(str(node.data), "/var/lib/old"))

    advice = node.examine().move_back_hint()

    assert f"{moved}, {old}" in advice
    assert f"mv -n ETCD-MANIFEST {node.manifests}/etcd.yaml" in hint_commands(advice)[-1]


def test_ignores_an_identical_copy_and_another_pod_with_an_etcd_container(node: StubNode) -> None:
    node.write_etcd_manifest()
    moved = (node.manifests / "etcd.yaml").rename(node.manifests.parent / "etcd.yaml")
    moved.with_name("etcd.yaml.bak").write_text(moved.read_text())
    moved.with_name("debug.yaml").write_text(
        "kind: Pod\nmetadata:\n  name: debug\nspec:\n  containers:\n  - command: [sleep]\n    name: etcd\n"
    )

    assert node.examine().misplaced_etcd_manifests == (str(moved),)


def test_warns_that_a_renamed_manifest_may_be_old(node: StubNode) -> None:
    node.write_etcd_manifest()
    copy = (node.manifests / "etcd.yaml").rename(node.manifests.parent / "etcd.yaml.bak")

    assert node.examine().move_back_hint().startswith(f"{copy} may be an old copy")


def test_crictl_warning_is_not_a_failure(node: StubNode) -> None:
    """crictl prints this warning whenever /etc/crictl.yaml is missing."""
    node.write_etcd_manifest()
    warning = 'time="2026-01-01T00:00:00Z" level=warning msg="runtime connect using default endpoints: [a b]"'
    node.stub_program(
        "crictl",
        f"echo '{warning}' >&2; case $* in *json) echo '{CRICTL_PS_OUTPUT}';; *logs*) echo panic >&2;; *) echo x;; esac",
    )

    evidence = node.examine()

    assert evidence.containers.failure is None
    assert evidence.container("etcd") is not None
    assert evidence.log_tail == ("panic",)


def test_reads_a_unit_with_an_environment_file(node: StubNode) -> None:
    node.create_data_directory()
    environment = node.directory / "etcd.env"
    environment.write_text(f"ETCD_NAME=a1\nETCD_DATA_DIR={node.data}\n")
    properties = (
        "LoadState=loaded\nActiveState=activating\nMainPID=0\nNRestarts=5\nResult=exit-code\n"
        "ExecStart={ path=/usr/bin/etcd ; argv[]=/usr/bin/etcd --listen-peer-urls=http://127.0.0.1:2380 ; ignore_errors=no }\n"
        f"EnvironmentFiles={environment} (ignore_errors=no)"
    )
    node.stub_program("systemctl", f"cat <<'END'\n{properties}\nEND")
    drop_ins = node.directory / "units" / "etcd.service.d"
    drop_ins.mkdir(parents=True)
    (drop_ins / "zz-etcd-dr-r3.conf").touch()

    evidence = node.examine_systemd()

    assert evidence.etcd.member_name == "a1"
    assert evidence.etcd.data_dir == str(node.data)
    assert evidence.etcd.urls("listen-peer-urls") == ("http://127.0.0.1:2380",)
    assert evidence.unit.active == "activating"
    assert evidence.unit.restarts == 5
    assert evidence.is_running is False
    assert evidence.log_tail == ("the journal",)
    assert len(evidence.fences) == 1
    assert evidence.data.has_wal


def test_config_file_overrides_the_flags_of_a_unit(node: StubNode) -> None:
    """etcd ignores the other flags, so its settings are unknown if the file is missing."""
    config = node.directory / "etcd.yml"
    config.write_text(f"name: a1\ndata-dir: {node.data}\nclient-transport-security: {{cert-file: server.crt}}\n")
    command = f"/usr/bin/etcd --config-file=etcd.yml --data-dir={node.directory}/other"
    properties = (
        f"LoadState=loaded\nActiveState=active\nMainPID=7\nWorkingDirectory={node.directory}\n"
        f"ExecStart={{ path=/usr/bin/etcd ; argv[]={command} ; ignore_errors=no }}"
    )
    node.stub_program("systemctl", f"cat <<'END'\n{properties}\nEND")

    with_file = node.examine_systemd()
    config.unlink()
    without_file = node.examine_systemd()

    assert with_file.etcd.member_name == "a1"
    assert with_file.etcd.data_dir == str(node.data)
    assert with_file.files == ()
    assert with_file.etcd.ignored == (f"--data-dir={node.directory}/other (effective value: {node.data})",)
    assert without_file.etcd is None
    assert without_file.is_running
    assert without_file.config_fault.path == str(config)
    assert without_file.config_fault.is_missing


def test_failing_or_hanging_runtime_does_not_block_other_checks(node: StubNode) -> None:
    node.write_etcd_manifest()
    for script, expected_message in (
        ("echo 'FATA[0000] connection refused' >&2; exit 1", "refused"),
        ("exec sleep 180", "timed out"),
    ):
        node.stub_program("crictl", script)

        evidence = node.examine(deadline=24.0)

        assert expected_message in evidence.containers.failure.message
        assert evidence.kubelet is not None


def test_keeps_the_evidence_collected_before_a_timeout(tmp_path: Path) -> None:
    """This test does not use busybox, which would run its built-in `hostname` instead of the stub."""
    node = StubNode(tmp_path, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    node.stub_program("hostname", "exec sleep 60")

    evidence = node.examine(deadline=10.0)

    assert evidence.failure is not None
    assert evidence.failed_section == "hostname"
    assert evidence.clock is not None
    assert not evidence.manifests.was_attempted
