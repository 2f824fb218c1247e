"""`etcd-dr restore` on a real etcd: with configured local nodes, and with a node that is detected over ssh."""

import os
import shlex
from collections.abc import Callable
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from builders.restore_output import assert_concise
from etcd_dr.hints import hint_commands
from real.kubeadm.user import Transcript, answer_prompts
from real.local_nodes import PROGRAM, LocalNodes
from real.peers import systemctl
from real.peers.control_planes import RunningControlPlane, ssh_host
from real.peers.local_cluster import LocalCluster, to_base64
from real.peers.sshd import Sshd, SshdProgram
from real.peers.talos.roles import ADMIN, READER
from real.peers.talos.simulator import TalosSimulator
from real.snapshot_harness import wait_until_applied
from real.talos_harness import TalosHarness
from scenarios.documented_json import examples

pytestmark = pytest.mark.suite("recovery")


@pytest.fixture
def make_nodes(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Callable[[int], LocalNodes]:
    """Return a function that starts a cluster and saves a snapshot. Only /late is written after the snapshot."""

    def make(size: int) -> LocalNodes:
        nodes = LocalNodes(fresh_cluster(size=size), tmp_path)
        nodes.fill_and_save()
        with nodes.cluster.gateway() as gateway:
            revision = gateway.put_with_retries(b"/late", b"written")
        for member in nodes.cluster.members:
            wait_until_applied(member, revision)
        return nodes

    return make


def has_key(cluster: LocalCluster, key: bytes) -> bool:
    with cluster.gateway() as gateway:
        return "kvs" in gateway.call_with_retries("/v3/kv/range", {"key": to_base64(key)})


def restore_in_terminal(nodes: LocalNodes, *arguments: str) -> Transcript:
    return answer_prompts([*PROGRAM, "restore", "--config", str(nodes.directory / "etcd-dr.yaml"), *arguments])


@pytest.mark.suite("quick")
def test_cluster_with_quorum_is_restored_only_with_roll_back(make_nodes: Callable[[int], LocalNodes]) -> None:
    nodes = make_nodes(1)

    dry_run = nodes.cli("restore", "--dry-run")
    without_terminal = nodes.cli("restore", "--allow-data-loss")
    without_flag = nodes.cli("restore", "--yes")

    assert dry_run.status == 0, dry_run.out + dry_run.err
    assert without_terminal.status == 64
    assert without_flag.status == 69
    assert "--allow-data-loss" in without_flag.err
    assert has_key(nodes.cluster, b"/late")
    assert nodes.cli("recover", "status", "-o", "json").document["recoveries"] == []

    result = nodes.cli("restore", "--yes", "--allow-data-loss", "-o", "json")

    assert result.status == 0, result.err
    assert result.document["way"] == "restore"
    assert result.document["state"] == "finished"
    assert result.document.keys() == examples()["restore"].keys()
    assert has_key(nodes.cluster, b"/registry/0")
    assert not has_key(nodes.cluster, b"/late")


def test_unencrypted_store_is_restored_without_a_key(make_nodes: Callable[[int], LocalNodes]) -> None:
    nodes = make_nodes(1)
    nodes.wipe("m1")
    nodes.document["encryption"] = {"enabled": True}
    nodes.write()
    assert nodes.cli("restore", "--yes").status == 78, "an explicit setting is never overridden"
    del nodes.document["encryption"]
    nodes.write()

    result = nodes.cli("restore", "--yes", "--quiet")

    assert result.status == 0, result.err
    assert "saves unencrypted snapshots" in result.err
    assert has_key(nodes.cluster, b"/registry/0")


@pytest.mark.suite("integration")
def test_restore_without_store_does_not_claim_to_take_a_snapshot(make_nodes: Callable[[int], LocalNodes]) -> None:
    nodes = make_nodes(1)
    nodes.wipe("m1")

    result = nodes.cli("restore", "--yes", "--no-store-writes")

    assert result.status == 0, result.err
    assert "take and verify a snapshot: skipped" in result.err
    assert len(nodes.cli("snapshot", "list", "-o", "json").document["snapshots"]) == 1


def test_specified_snapshot_is_restored_instead_of_the_newest(make_nodes: Callable[[int], LocalNodes]) -> None:
    nodes = make_nodes(1)
    [older] = nodes.cli("snapshot", "list", "-o", "json").document["snapshots"]
    assert nodes.cli("snapshot", "save").status == 0
    nodes.wipe("m1")

    result = restore_in_terminal(nodes, older["id"])

    assert result.status == 0, result.output
    assert result.prompts == ["plan"], result.output
    assert_concise(result.output)
    assert not has_key(nodes.cluster, b"/late")


@pytest.mark.suite("integration")
@pytest.mark.parametrize("wiped", [["m3"], ["m2", "m3"]], ids=["one member lost", "quorum lost"])
def test_method_that_loses_less_is_offered_first(make_nodes: Callable[[int], LocalNodes], wiped) -> None:
    nodes = make_nodes(3)
    nodes.wipe(*wiped)

    unattended = nodes.cli("restore", "--yes")
    result = restore_in_terminal(nodes)

    assert unattended.status == 69
    assert "another recovery method loses less data" in unattended.err
    assert result.status == 0, result.output
    assert result.prompts == ["method", "plan"], result.output
    assert_concise(result.output, max_lines=60)  # The list of methods needs additional lines.
    assert has_key(nodes.cluster, b"/late")


def test_advice_for_an_unattended_restore_keeps_the_data_of_the_survivor(
    make_nodes: Callable[[int], LocalNodes], tmp_path: Path
) -> None:
    nodes = make_nodes(3)
    nodes.wipe("m2", "m3")
    file = tmp_path / "saved-plan.json"

    plan, run, _ = hint_commands(nodes.cli("restore", "--yes", "-o", "json").error["next_step"])
    file.write_text(nodes.cli(*shlex.split(plan.partition(" > ")[0])[1:]).out)
    result = nodes.cli(*shlex.split(run.replace("NEW-FILE", str(file)))[1:])

    assert result.status == 0, result.err
    assert has_key(nodes.cluster, b"/late")


def test_restore_does_not_start_while_a_member_runs_on_an_inaccessible_node(
    static_pod_control_plane: Callable[..., RunningControlPlane], tmp_path: Path
) -> None:
    plane = static_pod_control_plane(size=3)
    nodes = LocalNodes(plane.cluster, tmp_path)
    nodes.document["clusters"][0]["control_plane"] = plane.section()
    nodes.write()
    nodes.fill_and_save()
    plane.hosts["m2"].power_off()

    dry_run = nodes.cli("restore", "--dry-run")
    result = nodes.cli("restore", "--yes", "--allow-data-loss")

    assert dry_run.status == 2, dry_run.out + result.err
    assert result.status == 69, dry_run.out + result.err
    assert "cannot stop etcd on nodes that are not accessible (m2: " in result.err
    assert all(member.is_running for member in plane.cluster.members)


def ssh_flags(host: Sshd) -> list[str]:
    options = [line.strip().replace(" ", "=", 1) for line in host.client_options().splitlines()]
    return ["--ssh-node=127.0.0.1", *(f"--ssh-option={option}" for option in options)]


@pytest.mark.suite("integration")
def test_systemd_unit_and_client_certificate_are_detected_over_ssh(
    systemd_control_plane: Callable[..., RunningControlPlane], tmp_path: Path
) -> None:
    """The member listens only on loopback, so the connection to etcd also goes through ssh."""
    plane = systemd_control_plane(size=1)
    cli = CommandLine(tmp_path, {"PATH": os.environ["PATH"]})

    members = cli("members", "-o", "json", *ssh_flags(plane.hosts["m1"]))
    saved = cli("snapshot", "save", tmp_path / "etcd.db", *ssh_flags(plane.hosts["m1"]))

    assert [member["label"] for member in members.document["members"]] == ["m1"], members.err
    assert members.err.count("detected etcd as systemd unit etcd.service on 1 node: m1; client certificate ") == 1
    assert saved.status == 0, saved.err

    systemctl.send_command(str(plane.directory / "m1/manager/systemd.sock"), ["systemctl", "stop", "etcd.service"])
    flags = ["--state-dir", str(tmp_path / "state"), *ssh_flags(plane.hosts["m1"])]
    unattended = cli("restore", "--yes", *flags)
    dry_run = cli("restore", "--dry-run", "--allow-data-loss", *flags)
    started = answer_prompts([*PROGRAM, "restore", *flags])

    assert dry_run.status == 2, dry_run.err
    assert "no store is configured" in dry_run.out
    assert unattended.status == 78
    assert "no store is configured" in unattended.err
    assert started.status == 0, started.output
    assert "start m1 with the existing data" in started.output
    assert_concise(started.output)


def test_static_pod_is_restored_over_ssh_with_only_the_store_and_the_key(
    static_pod_control_plane: Callable[..., RunningControlPlane], sshd_program: SshdProgram, tmp_path: Path
) -> None:
    plane = static_pod_control_plane(size=1)
    cluster = plane.cluster
    key = tmp_path / "etcd-dr.key"
    tls = plane.cluster.client_tls
    (tmp_path / "lib/kubelet").mkdir(parents=True)
    (tmp_path / "lib/kubelet/config.yaml").write_text("staticPodPath: /mnt/kubernetes/manifests\n")
    environment = {"ETCD_DR_TOOLS__DIRECTORIES": str(cluster.binaries.etcd.parent), "XDG_STATE_HOME": str(tmp_path)}
    # These manifests do not mount the certificates, so they cannot be detected.
    environment |= {"ETCDCTL_CACERT": str(tls.ca), "ETCDCTL_CERT": str(tls.certificate), "ETCDCTL_KEY": str(tls.key)}
    cli = CommandLine(tmp_path, environment)
    recipient = cli("config", "keygen", "--to", key).out.strip()
    with cluster.gateway() as gateway:
        gateway.put_with_retries(b"/kept", b"before")
    plane.hosts["m1"].power_off()

    with ssh_host(plane.directory / "m1", sshd_program, mounts={"/var/lib": tmp_path / "lib"}) as host:
        flags = ["--store", cli.store, *ssh_flags(host)]
        saved = cli("snapshot", "save", "--cluster", "prod", "--recipient", recipient, *flags)
        assert saved.status == 0, saved.err
        with cluster.gateway() as gateway:
            gateway.put_with_retries(b"/late", b"written")
        without_key = cli("restore", "--yes", "--allow-data-loss", *flags)
        result = cli("restore", "--yes", "--allow-data-loss", "--identity", key, *flags)

    assert without_key.status != 0
    assert "--identity" in without_key.err
    assert result.status == 0, result.err
    assert_concise(result.err + result.out)
    assert "detected etcd as a static pod in /mnt/kubernetes/manifests" in result.err
    assert has_key(cluster, b"/kept")
    assert not has_key(cluster, b"/late")
    manifests = [path.read_text() for path in Path(cli.store).rglob("manifest.json")]
    assert len(manifests) == 3, "the recovery saves a snapshot before and after the rollback"
    assert all(recipient in manifest for manifest in manifests)


def test_talos_cluster_is_restored_with_a_talosconfig(
    talos_simulator: Callable[..., TalosSimulator], tmp_path: Path
) -> None:
    site = TalosHarness(talos_simulator(nodes=1), tmp_path)
    site.save_snapshot()
    (tmp_path / "etcd-dr.yaml").unlink()
    cli = CommandLine(tmp_path, {"ETCD_DR_TOOLS__DIRECTORIES": str(site.tools), "XDG_STATE_HOME": str(tmp_path)})

    def restore(*arguments, role):
        talosconfig = site.simulator.talosconfig("restore", roles=(role,))
        flags = ["--talosconfig", talosconfig, "--talos-nodes", site.simulator.addresses[0], "--no-encryption"]
        return cli("restore", "--store", cli.store, *flags, *arguments)

    as_reader = restore("--dry-run", role=READER)
    as_admin = restore("--dry-run", role=ADMIN)
    site.wipe()
    result = restore("--yes", role=ADMIN)

    assert as_reader.status == 2, as_reader.out + as_admin.out + as_admin.err
    assert as_admin.status == 0, as_reader.out + as_admin.out + as_admin.err
    assert result.status == 0, result.err
    assert site.is_recovered()
    assert_concise(result.err + result.out)


@pytest.mark.suite("integration")
def test_kit_check_does_not_promise_a_recovery_unless_it_checked_the_nodes(
    make_nodes: Callable[[int], LocalNodes], tmp_path: Path
) -> None:
    nodes = make_nodes(1)
    assert nodes.cli("recover", "kit", "create", tmp_path / "with-nodes").status == 0
    del nodes.document["clusters"][0]["control_plane"]
    nodes.write()
    assert nodes.cli("recover", "kit", "create", tmp_path / "without-nodes").status == 0

    checked, unchecked = (
        nodes.cli("recover", "kit", "check", tmp_path / kit) for kit in ("with-nodes", "without-nodes")
    )

    assert "for a recovery" in checked.out, checked.out
    assert unchecked.status == 1, unchecked.out
    assert "node access was not checked" in unchecked.out
    assert "for a recovery" not in unchecked.out
