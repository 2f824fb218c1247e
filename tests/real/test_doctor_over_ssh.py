"""The doctor on nodes behind real sshd: a good site, one thing wrong at a time, and nodes that hang."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine
from fakes.etcd_section import authority_in
from fakes.until import until
from real.peers import systemctl
from real.peers.control_planes import Plane
from real.slow_machine import SLOWNESS_IS_NO_FINDING
from scenarios.documented_json import differences, examples

HANG_SECONDS = 120.0
"""What hangs here hangs for so long, or for ever."""


class Doctor:
    """The command beside one control plane; `document` and `findings` are of its last look."""

    def __init__(self, plane: Plane, directory: Path) -> None:
        self.plane, tls = plane, plane.cluster.client_tls
        files = {"cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
        etcd = {"endpoints": list(plane.cluster.endpoints), **files}
        health = {"timeout": "10s", "thresholds": SLOWNESS_IS_NO_FINDING}
        cluster = {"name": "prod", "control_plane": plane.section(), "store": "here", "etcd": etcd, "health": health}
        stores = [{"name": "here", "directory": {"path": str(directory / "store")}}]
        self.config = directory / "etcd-dr.yaml"
        self.config.write_text(json.dumps({"clusters": [cluster], "stores": stores, "encryption": {"enabled": False}}))
        self.cli = CommandLine(directory, {"PATH": os.environ["PATH"]})

    def look(self, *words: object) -> dict[str, dict[str, Any]]:
        """Return the first finding of each code; some late heartbeats in the log are a busy machine's."""
        done = self.cli("doctor", "--config", self.config, "--no-snapshots", "-o", "json", "--timeout", "20s", *words)
        assert done.out, done.err
        assert done.status == done.document["exit_status"]
        self.document, self.findings = done.document, done.document["findings"]
        return {each["code"]: each for each in reversed(self.findings) if each["code"] != "log.slow_disk"}

    def found(self, *codes: str, alone: bool = False) -> dict[str, dict[str, Any]]:
        """Return the first look that saw these: elections pass, and an etcd that ends again and again runs between."""
        return until(self.look, lambda found: found.keys() == set(codes) if alone else found.keys() >= set(codes))


@pytest.fixture
def pods(static_pod_control_plane: Callable[..., Plane], tmp_path: Path) -> Doctor:
    return Doctor(static_pod_control_plane(size=3), tmp_path)


def manifests(doctor: Doctor, name: str) -> Path:
    return doctor.plane.directory / name / "kubernetes" / "manifests"


@pytest.mark.matrix
def test_members_are_asked_without_a_check_of_their_certificates(pods: Doctor, tmp_path: Path) -> None:
    """With the authority of another cluster they are refused, and asked once nobody checks."""
    other = ("--cacert", authority_in(tmp_path / "other").ca)

    refused, asked = pods.look(*other), pods.look(*other, "--insecure-skip-tls-verify")

    assert refused["endpoint.unreachable"]["evidence"]["error_code"] == "etcd.tls"
    assert "endpoint.unreachable" not in asked


def test_good_site_then_troubles_then_nodes_that_hang(pods: Doctor) -> None:
    """Nothing is found where nothing is wrong, each symptom with its remedy, and nobody waits for what hangs."""
    pods.found(alone=True)
    assert pods.document["has_quorum"] is True
    assert all(node["etcd_running"] is True and node["member_id"] for node in pods.document["nodes"])
    assert list(differences(examples()["doctor over ssh"], pods.document)) == []
    pods.look("--node", "m2")
    assert [node["name"] for node in pods.document["nodes"]] == ["m2"]

    plane, data_dir = pods.plane, pods.plane.cluster.member("m3").data_dir
    (manifests(pods, "m2") / "etcd.yaml.bak").write_bytes((manifests(pods, "m2") / "etcd.yaml").read_bytes())
    (plane.directory / "m1" / "kubelet" / "crictl-fails").write_text('dial unix containerd.sock: connect: refused"')
    data_dir.chmod(0o755)
    found = pods.found("pod.twice", "host.runtime", "data.mode", alone=True)
    assert "etcd.yaml.bak" in found["pod.twice"]["next_step"]
    assert "containerd.sock" in found["host.runtime"]["summary"]
    assert found["data.mode"]["next_step"].endswith(f"'chmod 700 {data_dir}'")

    (plane.directory / "m1" / "kubelet" / "crictl-hangs").touch()
    plane.hosts["m3"].cut()
    with plane.hosts["m2"].frozen():
        begun, found = time.monotonic(), pods.look()
        assert time.monotonic() - begun < HANG_SECONDS
    assert {each["member"] for each in pods.findings if each["code"] == "host.unreachable"} == {"m2", "m3"}
    assert "crictl timed out" in found["host.runtime"]["summary"]


@pytest.mark.matrix
def test_manifest_that_was_moved_and_a_database_that_is_damaged(pods: Doctor) -> None:
    """The first is found where it lies; the second is told by the log's own words."""
    plane = pods.plane
    away = manifests(pods, "m3").parent / "etcd.yaml"
    (manifests(pods, "m3") / "etcd.yaml").rename(away)

    found = pods.found("pod.etcd_missing", "quorum.no_tolerance")

    assert "mv /mnt/kubernetes/etcd.yaml /mnt/kubernetes/manifests/etcd.yaml" in found["pod.etcd_missing"]["next_step"]
    assert found["quorum.no_tolerance"]["severity"] == "warning"

    member = plane.cluster.member("m1")
    with (member.data_dir / "member" / "snap" / "db").open("r+b") as file:
        file.write(b"\xff" * 16384)
    member.kill()

    damaged = pods.found("log.database_damaged", "quorum.lost")["log.database_damaged"]

    assert "invalid database" in damaged["evidence"]["line"]
    assert "etcd-dr recover plan --config" in damaged["next_step"]


@pytest.mark.matrix
def test_units_and_what_befalls_them(systemd_control_plane: Callable[..., Plane], tmp_path: Path) -> None:
    """A good site; then a fence that a recovery left, and a unit that ends again and again for its flags."""
    plane = systemd_control_plane(size=3)
    doctor = Doctor(plane, tmp_path)
    doctor.found(alone=True)

    plane.control.nodes[0].stop_etcd(recovery_id="r7", deadline=20)
    unit = plane.directory / "m2" / "units" / "etcd.service"
    unit.write_text(unit.read_text().replace("\nRestart", " --wrong=1\nRestart"))
    systemctl.ask(str(plane.directory / "m2" / "manager" / "systemd.sock"), ["systemctl", "daemon-reload"])
    plane.cluster.member("m2").kill()

    found = doctor.found("recovery.fence", "log.flag_unknown", "quorum.lost")

    assert "recover abort --config" in found["recovery.fence"]["next_step"]
    assert found["recovery.fence"]["member"] == "m1"
    assert found["log.flag_unknown"]["member"] == "m2"
    assert found["quorum.lost"]["severity"] == "critical"
