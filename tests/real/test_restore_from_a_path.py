"""`etcd-dr restore PATH` restores what another tool has left behind, on a real etcd that has no store."""

import gzip
import os
import shutil
import signal
import tarfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from real.kubeadm.user import answer_prompts
from real.local_nodes import PROGRAM, LocalNodes
from real.peers.control_planes import RunningControlPlane, ssh_host
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.peers.sshd import SshdProgram
from real.snapshot_harness import wait_until_applied
from real.test_cli_restore import has_key
from scenarios.file_state import read_file_state

pytestmark = pytest.mark.suite("recovery")


def put(cluster: LocalCluster, key: bytes) -> None:
    with cluster.gateway() as gateway:
        revision = gateway.put_with_retries(key, b"value")
    for member in cluster.members:
        wait_until_applied(member, revision)


def save_with_etcdctl(cluster: LocalCluster, path: Path) -> Path:
    """Save a file that has /kept, and then write /late."""
    path.parent.mkdir(parents=True, exist_ok=True)
    put(cluster, b"/kept")
    StockTools(cluster.binaries).save_snapshot(cluster, path)
    put(cluster, b"/late")
    return path


@pytest.fixture
def nodes(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> LocalNodes:
    """One member. The configured store is empty and has no recipient, so a restore does not use it."""
    return LocalNodes(fresh_cluster(size=1), tmp_path, encryption={"enabled": True})


@pytest.fixture
def unknown_nodes(
    static_pod_control_plane: Callable[..., RunningControlPlane],
    sshd_program: SshdProgram,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[RunningControlPlane]:
    """Three nodes that `ssh m1`, `ssh m2` and `ssh m3` reach. Each has its own /var/lib."""
    plane = static_pod_control_plane(size=3)
    with ExitStack() as stack:
        config = ""
        for name, host in plane.hosts.items():
            host.power_off()
            library = tmp_path / name
            (library / "kubelet").mkdir(parents=True)
            (library / "kubelet/config.yaml").write_text("staticPodPath: /mnt/kubernetes/manifests\n")
            server = stack.enter_context(ssh_host(plane.directory / name, sshd_program, mounts={"/var/lib": library}))
            config += f"Host {name}\n  HostName 127.0.0.1\n{server.client_options()}"
        (tmp_path / "ssh_config").write_text(config)
        ssh = tmp_path / "bin/ssh"
        ssh.parent.mkdir()
        ssh.write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {tmp_path / "ssh_config"} "$@"\n')
        ssh.chmod(0o755)
        monkeypatch.setenv("PATH", f"{ssh.parent}:{plane.cluster.binaries.etcd.parent}:{os.environ['PATH']}")
        yield plane


def temporary_stores(nodes: LocalNodes) -> list[Path]:
    return list(nodes.directory.glob("state/*/backups/*"))


@pytest.mark.suite("integration")
def test_one_command_restores_an_etcdctl_file_on_three_nodes_without_any_configuration(
    unknown_nodes: RunningControlPlane, tmp_path: Path
) -> None:
    plane = unknown_nodes
    file = save_with_etcdctl(plane.cluster, tmp_path / "backups/snapshot.db")
    before = read_file_state(file)
    tls = plane.cluster.client_tls
    # These manifests do not mount the certificates, so they cannot be detected.
    environment = {"ETCDCTL_CACERT": str(tls.ca), "ETCDCTL_CERT": str(tls.certificate), "ETCDCTL_KEY": str(tls.key)}
    cli = CommandLine(tmp_path, {**environment, "PATH": os.environ["PATH"], "XDG_STATE_HOME": str(tmp_path)})

    result = cli("restore", file, "--yes", "--allow-data-loss", "--ssh-node", "m1,m2,m3")

    assert result.status == 0, result.err
    assert "serving requests on 3 members, with matching hashes" in result.out
    assert "etcd-dr docs schedule-backups" in result.out
    assert has_key(plane.cluster, b"/kept")
    assert not has_key(plane.cluster, b"/late")
    assert read_file_state(file) == before
    assert list(file.parent.iterdir()) == [file]
    assert not list(tmp_path.glob("etcd-dr/*/backups/*"))


@pytest.mark.suite("integration")
def test_nothing_changes_or_remains_unless_the_restore_starts(nodes: LocalNodes, tmp_path: Path) -> None:
    file = save_with_etcdctl(nodes.cluster, tmp_path / "backups/my snapshot.db")
    truncated = tmp_path / "truncated.db"
    truncated.write_bytes(file.read_bytes()[:-5000])

    damaged = nodes.cli("restore", truncated, "--yes", "--allow-data-loss")
    dry_run = nodes.cli("restore", file, "--dry-run")
    running = nodes.cli("restore", file, "--yes")

    assert damaged.status == 65
    assert dry_run.status == 0, dry_run.out + dry_run.err
    assert running.status == 69
    assert f"etcd-dr restore '{file}' --yes --allow-data-loss" in running.err
    assert has_key(nodes.cluster, b"/late")
    assert temporary_stores(nodes) == []


@pytest.mark.parametrize(("command", "is_restored"), [("resume", True), ("abort", False)])
def test_killed_restore_continues_without_the_original_file(
    nodes: LocalNodes, tmp_path: Path, command: str, is_restored: bool
) -> None:
    file = save_with_etcdctl(nodes.cluster, tmp_path / "backups/snapshot.db")
    config = str(tmp_path / "etcd-dr.yaml")
    with nodes.block_start("m1"):
        child = nodes.spawn("restore", str(file), "--yes", "--allow-data-loss", "--config", config)
        child.expect(r"\] start etcd on ")
        child.kill(signal.SIGKILL)
        child.wait()
    repeated = nodes.cli("restore", file, "--yes", "--allow-data-loss")
    file.unlink()
    assert repeated.status == 75
    assert "etcd-dr recover resume" in repeated.err
    assert len(temporary_stores(nodes)) == 1

    result = nodes.cli("recover", command, "--yes")

    assert result.status == 0, result.err
    assert has_key(nodes.cluster, b"/late") != is_restored
    assert temporary_stores(nodes) == []


def test_member_with_newer_data_is_offered_before_the_file(nodes: LocalNodes, tmp_path: Path) -> None:
    file = save_with_etcdctl(nodes.cluster, tmp_path / "backups/snapshot.db")
    nodes.stop("m1")

    unattended = nodes.cli("restore", file, "--yes")
    result = answer_prompts([*PROGRAM, "restore", str(file), "--config", str(tmp_path / "etcd-dr.yaml")])

    assert unattended.status == 69
    assert result.status == 0, result.output
    assert has_key(nodes.cluster, b"/late")
    assert "the backup was not restored" in result.output


def test_stopped_cluster_is_rolled_back_with_consent(nodes: LocalNodes, tmp_path: Path) -> None:
    """The manual procedure starts by stopping etcd."""
    file = save_with_etcdctl(nodes.cluster, tmp_path / "backups/snapshot.db")
    nodes.stop("m1")

    result = nodes.cli("restore", file, "--yes", "--allow-data-loss")

    assert result.status == 0, result.err
    assert not has_key(nodes.cluster, b"/late")

    nodes.wipe("m1")
    assert "interrupted" not in nodes.cli("restore", file, "--dry-run").out


def test_cluster_that_has_restarted_empty_is_reported_as_data_loss(nodes: LocalNodes, tmp_path: Path) -> None:
    file = save_with_etcdctl(nodes.cluster, tmp_path / "backups/snapshot.db")
    nodes.wipe("m1")
    nodes.cluster.member("m1").start()
    nodes.cluster.wait_until_healthy()

    refused = nodes.cli("restore", file, "--yes")

    assert refused.status == 69
    assert "DATA LOSS" in refused.err
    assert refused.err.endswith(f"etcd-dr restore {file} --allow-data-loss\n")


def test_renamed_directory_with_newer_data_stops_an_unattended_restore(nodes: LocalNodes, tmp_path: Path) -> None:
    file = save_with_etcdctl(nodes.cluster, tmp_path / "backups/snapshot.db")
    nodes.stop("m1")
    member = nodes.cluster.member("m1").data_dir / "member"
    renamed = member.rename(member.with_suffix(".bak"))

    refused = nodes.cli("restore", file, "--yes")
    restored = nodes.cli("restore", renamed, "--yes")

    assert refused.status == 69
    assert f"etcd-dr restore {renamed}" in refused.err
    assert restored.status == 0, restored.err
    assert has_key(nodes.cluster, b"/late")


def test_time_in_a_name_without_a_time_zone_does_not_understate_the_loss(nodes: LocalNodes, tmp_path: Path) -> None:
    """The file is seven hours old, and was named at UTC+6."""
    now = datetime.now(UTC)
    file = save_with_etcdctl(nodes.cluster, tmp_path / f"etcd-{now - timedelta(hours=1):%F_%H-%M-%S}.db")
    os.utime(file, ((now - timedelta(hours=7)).timestamp(),) * 2)
    nodes.wipe("m1")

    result = nodes.cli("restore", file, "--yes", "-o", "json")

    assert result.document["report"]["planned_loss"]["seconds"] is None


def test_archive_of_a_data_directory_restores_the_member_instead_of_the_older_snapshot_in_it(
    nodes: LocalNodes, tmp_path: Path
) -> None:
    data_dir = nodes.cluster.member("m1").data_dir
    save_with_etcdctl(nodes.cluster, data_dir / "snapshot.db")
    nodes.stop("m1")
    with tarfile.open(tmp_path / "node.tar.gz", "w:gz", compresslevel=1) as archive:
        archive.add(data_dir, "etcd")
    nodes.wipe("m1")

    result = nodes.cli("restore", tmp_path / "node.tar.gz", "--yes")

    assert result.status == 0, result.err
    assert f"using {tmp_path}/node.tar.gz/etcd/member" in result.err
    assert has_key(nodes.cluster, b"/late")


@pytest.mark.suite("integration")
def test_newer_unusable_backup_stops_an_unattended_restore(nodes: LocalNodes, tmp_path: Path) -> None:
    file = save_with_etcdctl(nodes.cluster, tmp_path / "backups/older.db")
    file.with_name("newer.db").write_bytes(b"")
    nodes.wipe("m1")

    refused = nodes.cli("restore", file.parent, "--yes")

    assert refused.status == 69
    assert str(file.with_name("newer.db")) in refused.err
    assert f"  etcd-dr restore {file}\n" in refused.err


def test_user_decides_to_skip_a_newer_unusable_backup(nodes: LocalNodes, tmp_path: Path) -> None:
    file = save_with_etcdctl(nodes.cluster, tmp_path / "backups/older.db")
    file.with_name("newer.db.gpg").write_bytes(b"-----BEGIN PGP MESSAGE-----\n")
    nodes.wipe("m1")

    result = answer_prompts([*PROGRAM, "restore", str(file.parent), "--config", str(tmp_path / "etcd-dr.yaml")])

    assert result.status == 0, result.output
    assert "newer.db.gpg" in result.output
    assert has_key(nodes.cluster, b"/kept")


def test_store_with_backups_of_another_tool_leads_to_a_command_that_restores_them(
    nodes: LocalNodes, tmp_path: Path
) -> None:
    file = save_with_etcdctl(nodes.cluster, tmp_path / "nightly/etcd-sunday.db")
    file.with_suffix(".db.gz").write_bytes(gzip.compress(file.read_bytes()))
    file.unlink()
    nodes.wipe("m1")

    refused = nodes.cli("restore", "--store", file.parent, "--yes")
    restored = nodes.cli("restore", file.parent, "--store", file.parent, "--yes")

    assert refused.status == 69
    assert "etcd-sunday.db.gz" in refused.err
    assert refused.err.endswith(f"etcd-dr restore {file.parent}\n")
    assert restored.status == 0, restored.err
    assert has_key(nodes.cluster, b"/kept")
    assert [path.name for path in file.parent.iterdir()] == ["etcd-sunday.db.gz"]


@pytest.mark.suite("integration")
def test_configured_store_gets_encrypted_snapshots_but_not_the_file(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """The key is not available, so the user confirms the recipient that the store shows."""
    recipient = CommandLine(tmp_path)("config", "keygen", "--to", tmp_path / "key").out.strip()
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path, encryption={"recipients": [recipient]})
    nodes.fill_and_save()
    del nodes.document["encryption"]
    nodes.write()
    file = save_with_etcdctl(nodes.cluster, tmp_path / "backups/snapshot.db")

    unconfirmed = nodes.cli("restore", file, "--yes", "--allow-data-loss")
    dry_run = nodes.cli("restore", file, "--dry-run", "--recipient", recipient, "-o", "json")
    result = nodes.cli("restore", file, "--yes", "--allow-data-loss", "--recipient", recipient)

    assert unconfirmed.status == 78
    assert f"--recipient {recipient}" in unconfirmed.err
    assert dry_run.status == 0, dry_run.out + dry_run.err
    assert result.status == 0, result.err
    assert not has_key(nodes.cluster, b"/late")
    manifests = [path.read_text() for path in (tmp_path / "store").rglob("manifest.json")]
    assert len(manifests) == 3, "the recovery saves a snapshot before and after the rollback"
    assert all(recipient in manifest and '"import"' not in manifest for manifest in manifests)
    assert nodes.cli("snapshot", "save", "--recipient", recipient).status == 0, "the store knows the new cluster ID"
    assert temporary_stores(nodes) == []


def test_unreachable_store_does_not_prevent_the_restore_of_a_file(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path)
    nodes.fill_and_save()
    file = save_with_etcdctl(nodes.cluster, tmp_path / "backups/snapshot.db")
    (tmp_path / "store").rename(tmp_path / "unmounted")
    nodes.wipe("m1")

    result = nodes.cli("restore", file, "--yes")

    assert result.status == 0, result.err
    assert has_key(nodes.cluster, b"/kept")


@pytest.mark.suite("integration")
def test_drill_tests_a_file_without_a_store(nodes: LocalNodes, tmp_path: Path) -> None:
    file = save_with_etcdctl(nodes.cluster, tmp_path / "backups/snapshot.db")

    result = nodes.cli("drill", "run", file.parent, "-o", "json")

    assert result.status == 0, result.err
    assert result.document["is_restorable"]
