"""Runs `etcd-dr doctor` through a real sshd against healthy, faulty and hanging nodes."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine
from fakes.etcd_section import create_authority
from fakes.polling import eventually
from real.peers import systemctl
from real.peers.control_planes import RunningControlPlane
from real.slow_machine import HIGH_LATENCY_THRESHOLDS
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("monitoring")


class Doctor:
    """Runs the command against one control plane. `document` and `findings` hold the result of the last run."""

    def __init__(self, plane: RunningControlPlane, directory: Path) -> None:
        self.plane = plane
        tls = plane.cluster.client_tls
        files = {"cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
        etcd = {"endpoints": list(plane.cluster.endpoints), **files}
        health = {"timeout": "10s", "thresholds": HIGH_LATENCY_THRESHOLDS}
        cluster = {"name": "prod", "control_plane": plane.section(), "store": "here", "etcd": etcd, "health": health}
        stores = [{"name": "here", "directory": {"path": str(directory / "store")}}]
        self.config = directory / "etcd-dr.yaml"
        self.config.write_text(json.dumps({"clusters": [cluster], "stores": stores, "encryption": {"enabled": False}}))
        self.cli = CommandLine(directory, {"PATH": os.environ["PATH"]})

    def run(self, *arguments: object) -> dict[str, dict[str, Any]]:
        """Return the first finding for each code, except for the slow-disk warnings of a busy machine."""
        result = self.cli(
            "doctor", "--config", self.config, "--no-snapshots", "-o", "json", "--timeout", "20s", *arguments
        )
        assert result.out, result.err
        assert result.status == result.document["exit_status"]
        self.document = result.document
        self.findings = result.document["findings"]
        return {finding["code"]: finding for finding in reversed(self.findings) if finding["code"] != "log.slow_disk"}

    def wait_for_findings(self, *codes: str, exactly: bool = False) -> dict[str, dict[str, Any]]:
        """Poll until these codes are reported. Elections and crash loops make the findings vary between runs."""
        if exactly:
            return eventually(self.run, lambda findings: findings.keys() == set(codes))
        return eventually(self.run, lambda findings: findings.keys() >= set(codes))

    def wait_until_healthy(self) -> None:
        eventually(self.run, lambda findings: not findings)


@pytest.fixture
def doctor(static_pod_control_plane: Callable[..., RunningControlPlane], tmp_path: Path) -> Doctor:
    return Doctor(static_pod_control_plane(size=3), tmp_path)


def manifests(doctor: Doctor, name: str) -> Path:
    return doctor.plane.directory / name / "kubernetes" / "manifests"


def test_skipping_tls_verification_reaches_members_despite_a_wrong_ca(doctor: Doctor, tmp_path: Path) -> None:
    wrong_ca = ("--cacert", create_authority(tmp_path / "other").ca)

    verified = doctor.run(*wrong_ca)
    unverified = doctor.run(*wrong_ca, "--insecure-skip-tls-verify")

    assert verified["endpoint.unreachable"]["evidence"]["error_code"] == "etcd.tls"
    assert "endpoint.unreachable" not in unverified


def test_diagnoses_healthy_faulty_and_hanging_static_pod_nodes(doctor: Doctor) -> None:
    doctor.wait_until_healthy()
    assert doctor.document["has_quorum"] is True
    assert all(node["etcd_running"] is True and node["member_id"] for node in doctor.document["nodes"])
    assert list(differences(examples()["doctor over ssh"], doctor.document)) == []
    doctor.run("--node", "m2")
    assert [node["name"] for node in doctor.document["nodes"]] == ["m2"]

    plane = doctor.plane
    data_dir = doctor.plane.cluster.member("m3").data_dir
    (manifests(doctor, "m2") / "etcd.yaml.bak").write_bytes((manifests(doctor, "m2") / "etcd.yaml").read_bytes())
    (plane.directory / "m1" / "kubelet" / "crictl-fails").write_text('dial unix containerd.sock: connect: refused"')
    data_dir.chmod(0o755)
    findings = doctor.wait_for_findings("pod.twice", "host.runtime", "data.mode", exactly=True)
    assert "etcd.yaml.bak" in findings["pod.twice"]["next_step"]
    assert "containerd.sock" in findings["host.runtime"]["summary"]
    assert findings["data.mode"]["next_step"].endswith(f"'chmod 700 {data_dir}'")

    (plane.directory / "m1" / "kubelet" / "crictl-hangs").touch()
    plane.hosts["m3"].power_off()
    with plane.hosts["m2"].frozen():
        findings = doctor.run()
    assert {finding["member"] for finding in doctor.findings if finding["code"] == "host.unreachable"} == {"m2", "m3"}
    assert "crictl timed out" in findings["host.runtime"]["summary"]


def test_diagnoses_a_moved_manifest_and_a_damaged_database(doctor: Doctor) -> None:
    plane = doctor.plane
    moved = manifests(doctor, "m3").parent / "etcd.yaml"
    (manifests(doctor, "m3") / "etcd.yaml").rename(moved)

    findings = doctor.wait_for_findings("pod.etcd_missing", "quorum.no_tolerance")

    assert (
        "mv -n /mnt/kubernetes/etcd.yaml /mnt/kubernetes/manifests/etcd.yaml"
        in findings["pod.etcd_missing"]["next_step"]
    )
    assert findings["quorum.no_tolerance"]["severity"] == "warning"

    member = plane.cluster.member("m1")
    with (member.data_dir / "member" / "snap" / "db").open("r+b") as file:
        file.write(b"\xff" * 16384)
    member.kill()

    damaged = doctor.wait_for_findings("log.database_damaged", "quorum.lost")["log.database_damaged"]

    assert "invalid database" in damaged["evidence"]["line"]
    assert "etcd-dr restore --config" in damaged["next_step"]


def test_diagnoses_a_leftover_fence_and_an_unknown_flag_under_systemd(
    systemd_control_plane: Callable[..., RunningControlPlane], tmp_path: Path
) -> None:
    plane = systemd_control_plane(size=3)
    doctor = Doctor(plane, tmp_path)
    doctor.wait_until_healthy()

    plane.control.nodes[0].stop_etcd(recovery_id="r7", deadline=20)
    unit = plane.directory / "m2" / "units" / "etcd.service"
    unit.write_text(unit.read_text().replace("\nRestart", " --wrong=1\nRestart"))
    systemctl.send_command(str(plane.directory / "m2" / "manager" / "systemd.sock"), ["systemctl", "daemon-reload"])
    plane.cluster.member("m2").kill()

    findings = doctor.wait_for_findings("recovery.fence", "log.flag_unknown", "quorum.lost")

    assert "recover abort --config" in findings["recovery.fence"]["next_step"]
    assert findings["recovery.fence"]["member"] == "m1"
    assert findings["log.flag_unknown"]["member"] == "m2"
    assert findings["quorum.lost"]["severity"] == "critical"
