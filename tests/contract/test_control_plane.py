"""What every control-plane node promises: the fake, local processes, static pods, systemd units and pods alike.

A `Rig` is one node with the few things that a test does to it from outside. The suite is two classes, for a node's
processes and for its data; each heir brings another rig, and adds what is particular to its platform. Far nodes are
reached through a real sshd and run real etcd. Every test has a recovery of its own, and its node is brought back to
how it was.
"""

from __future__ import annotations

import contextlib
import inspect
import io
import itertools
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Any

import psutil
import pytest
import yaml

from builders.environment import FakeEnvironment
from etcd_dr.adapters.companions import NodeCompanionSource
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.processes import command_line
from etcd_dr.config.layers import resolve_target
from etcd_dr.config.load import parse_config
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.plan import aside_suffix
from etcd_dr.domain.snapshots.companions import CompanionLimits
from etcd_dr.errors import Cancelled, ConfigError, FileUnreadable, NodeFault, NodeUnreachable
from etcd_dr.hints import hint_commands
from etcd_dr.ports.control_plane import ControlPlane, Node
from etcd_dr.ports.kubernetes import ApiAccess
from etcd_dr.wiring.members import open_control_plane
from fakes.control_plane import FakeControlPlane
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.pods import EtcdSet
from real.peers.control_planes import Plane, local_plane, static_pod_plane, systemd_plane, wait_for
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster

_numbers = itertools.count(1)


class Recovering:
    """A node as one recovery uses it: each call has a deadline, and the recovery's id where it takes one."""

    def __init__(self, node: Node, recovery_id: str = "") -> None:
        self._node, self.name = node, node.name
        self.id = recovery_id or f"contract-{next(_numbers)}"

    def __getattr__(self, name: str) -> Callable[..., Any]:
        call = getattr(self._node, name)
        ours = {"recovery_id": self.id} if "recovery_id" in inspect.signature(call).parameters else {}
        return partial(call, deadline=60, **ours)

    def read(self, path: str) -> bytes | None:
        return self.read_file(path, limit_bytes=100)


class FakeRig:
    has_kubelet = True

    def __init__(self, directory: Path) -> None:
        self._node = FakeControlPlane.of("cp1").node("cp1")
        self.node = Recovering(self._node)
        self.directory = directory
        self.delete_files, self.delete_wal = self._node.delete_files, self._node.delete_wal

    def etcd_runs(self) -> bool:
        return self._node.is_running

    def writer_runs(self) -> bool:
        return self._node.writers["kube-apiserver"]

    def let_writer_say(self, line: str) -> None:
        self._node.writer_logs["kube-apiserver"] = (line,)

    def database(self) -> bytes:
        return self._node.data.database if self._node.data is not None else b""

    def wipe(self) -> None:
        self._node.data = None

    @contextlib.contextmanager
    def forced_new_cluster(self) -> Iterator[str]:
        """Leave --force-new-cluster in the node's settings, and yield a part of the place where it stands."""
        assert self._node.launch is not None
        self._node.launch = replace(self._node.launch, forces_new_cluster="somewhere, line 1")
        yield "somewhere"

    def build(self) -> Path:
        """Return a whole data directory that was made here."""
        for name in ("snap/db", "wal/0.wal"):
            file = self.directory / "built" / "member" / name
            file.parent.mkdir(parents=True)
            file.write_bytes(b"restored")
        return self.directory / "built"

    def joins(self) -> bool:
        """Say whether etcd was started to join."""
        return self._node.joins is not None


class RealRig:
    """The first node of a real control plane; `files` is what its logins see at /mnt."""

    def __init__(self, plane: Plane, directory: Path) -> None:
        self.plane, self.member, self.directory = plane, plane.cluster.members[0], directory
        self.node = Recovering(plane.control.nodes[0])
        self.files = plane.directory / self.member.name
        self.has_kubelet = plane.control.platform == "static-pod"
        self._pid = self.member.pid

    def etcd_runs(self) -> bool:
        return self.member.is_running

    def writer_runs(self) -> bool:
        return self.plane.writer_runs(self.member.name)

    def let_writer_say(self, line: str) -> None:
        [log] = self.plane.cluster.directory.rglob("*kube-apiserver*.log")
        with log.open("a") as file:
            file.write(f"{line}\n")

    def database(self) -> bytes:
        return (self.member.data_dir / "member" / "snap" / "db").read_bytes()

    def wipe(self) -> None:
        self.member.data_dir.rename(self.directory / "wiped")

    def delete_files(self, part: str = "") -> None:
        shutil.copytree(self.member.data_dir, self.directory / "wiped")
        shutil.rmtree(self.member.data_dir / part)
        self._pid = None  # it has to be started anew

    def delete_wal(self) -> None:
        self.delete_files("member/wal")

    def forced_new_cluster(self) -> contextlib.AbstractContextManager[str]:
        return self.plane.changed_settings(self.member.name, "--force-new-cluster")

    def build(self) -> Path:
        return shutil.copytree(self.member.data_dir, self.directory / "built")

    def joins(self) -> bool:
        return "--initial-cluster-state=existing" in command_line(self.member.pid or 0)

    def set_aside_for_large_data(self) -> Path:
        """Return a copy of the data that takes long enough to arrive for somebody to act meanwhile."""
        self.node.stop_etcd()
        built = self.build()
        with (built / "member" / "large").open("wb") as file:
            file.truncate(128 << 20)
        self.node.set_data_aside()
        return built

    def arriving(self) -> set[Path]:
        """Return the directories in which data has begun to arrive."""
        while True:
            with contextlib.suppress(FileNotFoundError):  # a new transfer removes the previous partial directory
                return {each.parents[1] for each in self.member.data_dir.parent.glob("*.partial-*/member/*")}

    def bring_back(self) -> None:
        self.node.lift_fence()
        if self.member.pid == self._pid:
            return
        self.node.stop_etcd()
        self.node.revert_data()
        if (self.directory / "wiped").exists():
            shutil.rmtree(self.member.data_dir, ignore_errors=True)
            (self.directory / "wiped").rename(self.member.data_dir)
        self.node.restore_launch_settings()
        self.node.start_etcd()
        self.member.wait_until_healthy()


class PodsRig:
    """The one pod of a set. Its etcd is a process of this computer, and its volume a directory."""

    has_kubelet = False

    def __init__(self, etcd: EtcdSet, node: Node, directory: Path) -> None:
        self.etcd, self.node, self.directory = etcd, Recovering(node), directory
        self.data = etcd.data_of(node.name)

    def _words(self) -> list[str]:
        token = f"--initial-cluster-token=etcd-{self.etcd.namespace}"
        lines = (each.info["cmdline"] or [] for each in psutil.process_iter(["cmdline"]))
        return next((words for words in lines if token in words), [])

    def etcd_runs(self) -> bool:
        return bool(self._words())

    def joins(self) -> bool:
        return "--initial-cluster-state=existing" in self._words()

    def database(self) -> bytes:
        return (self.data / "member" / "snap" / "db").read_bytes()

    def wipe(self) -> None:
        (self.data / "member.etcd-dr-earlier").mkdir(exist_ok=True)  # as a recovery leaves it
        for part in ("member", "wal"):
            (self.data / part).rename(self.data.parent / part)

    def build(self) -> Path:
        shutil.copytree(self.data / "member", self.directory / "built" / "member")
        return shutil.copytree(self.data / "wal", self.directory / "built" / "member" / "wal").parents[1]

    @contextlib.contextmanager
    def forced_new_cluster(self) -> Iterator[str]:
        self.etcd.patch("add", "/template/spec/containers/0/args/0", "--force-new-cluster")
        yield "template"
        self.etcd.patch("remove", "/template/spec/containers/0/args/0")

    def bring_back(self) -> None:
        self.node.stop_etcd()
        self.node.revert_data()
        for part in {"member", "wal"} & {each.name for each in self.data.parent.iterdir()}:
            (self.data.parent / part).rename(self.data / part)
        self.node.restore_launch_settings()
        self.node.start_etcd()
        self.etcd.wait_until_ready()


Rig = FakeRig | RealRig | PodsRig


@pytest.fixture
def node(rig: Rig) -> Recovering:
    return rig.node


class ProcessContract:
    """What is seen of etcd and the writers, and how they end and start. Heirs bring the fixture `rig`."""

    def test_look_at_a_running_node_whose_kubelet_was_restarted(self, rig: Rig, node: Recovering) -> None:
        """A young etcd writes its version some seconds after its start, and no look reads what is written meanwhile."""
        assert node.restart_kubelet() is rig.has_kubelet
        sight = next(sight for sight in (node.inspect() for _ in range(50)) if sight.data.peek is not None)

        assert sight.is_running is node.is_etcd_running() is rig.etcd_runs() is True
        assert sight.data.directory == sight.etcd.data_dir
        assert (sight.data.exists, sight.data.has_wal, sight.data.damage) == (True, True, "")
        assert all((sight.etcd.peer_urls, sight.data.cluster_id, sight.data.member_id, sight.etcd_version))
        assert sight.data.peek.revision >= 1
        assert sight.data.peek.peer_urls[sight.data.member_id] == sight.etcd.peer_urls
        assert sight.disk
        assert node.free_disk_bytes()
        self.check_machine(rig, sight)

    def check_machine(self, rig: Rig, sight: NodeReport) -> None:
        assert "127.0.0.1" in sight.addresses
        assert (sight.writers, rig.writer_runs()) == ({"kube-apiserver": True}, True)

    def test_writers_are_fenced_come_back_and_have_logs_under_these_names(self, rig: Rig, node: Recovering) -> None:
        """Both may be repeated, and say the same each time. A log says why a writer does not come back."""
        first, again, ran = node.fence_writers(), node.fence_writers(), rig.writer_runs()
        back, back_again = node.lift_fence(), node.lift_fence()
        wait_for(rig.writer_runs)
        rig.let_writer_say("panic: no certificate")
        log = node.writer_log(first[-1])

        assert "kube-apiserver" in first
        assert first == again == back[::-1] == back_again[::-1]
        assert not ran
        assert log[-1].endswith("panic: no certificate")
        assert not any("default endpoints" in line for line in log)
        assert node.writer_log("coredns") == ()

    def test_etcd_stops_is_looked_at_and_starts_and_each_may_be_asked_again(self, rig: Rig, node: Recovering) -> None:
        """The second stop says what the first one did: the command may have been killed before it wrote that down."""
        assert (node.stop_etcd(), rig.etcd_runs(), node.stop_etcd()) == (True, False, True)
        sight = node.inspect()

        assert sight.is_running is node.is_etcd_running() is False
        assert (sight.data.damage, sight.data.database_bytes) == ("", len(rig.database()))
        assert sight.data.peek.revision >= 1
        assert sight.data.peek.consistent_index
        for _ in range(2):
            node.start_etcd()
            assert rig.etcd_runs()

    def test_etcd_is_started_to_join_until_the_same_recovery_restores_its_launch(
        self, rig: Rig, node: Recovering
    ) -> None:
        launch = node.inspect().etcd
        node.stop_etcd()

        node.start_etcd(joins={launch.member_name: launch.peer_urls})
        node.restore_launch_settings(recovery_id=f"{node.id}-other")
        assert rig.joins()
        node.stop_etcd()
        node.restore_launch_settings()
        node.restore_launch_settings()
        node.start_etcd()

        assert not rig.joins()
        assert node.inspect().etcd == launch

    def test_forced_new_cluster_is_never_started(self, rig: Rig, node: Recovering) -> None:
        """It would throw the other members out; where it stands is told, and a start does nothing."""
        node.stop_etcd()

        with rig.forced_new_cluster() as place:
            assert place in node.inspect().etcd.forces_new_cluster
            with pytest.raises(NodeFault, match="force-new-cluster"):
                node.start_etcd()
            assert not rig.etcd_runs()


class DataContract:
    """What is done with etcd's data and other files. Heirs bring the fixture `rig`."""

    @pytest.fixture
    def files(self, tmp_path: Path) -> Path:
        """A directory of the node in which nothing lies yet."""
        return tmp_path

    def test_data_is_copied_off_as_it_lies_there(self, rig: Rig, node: Recovering) -> None:
        """The database byte for byte, and all of it as a tar archive with names from the root."""
        node.stop_etcd()
        directory, database, archive = node.inspect().data.directory, io.BytesIO(), io.BytesIO()

        node.read_database(database.write)
        node.export_data(archive.write)

        with tarfile.open(fileobj=io.BytesIO(archive.getvalue())) as opened:
            exported = opened.extractfile(f"{directory.lstrip('/')}/member/snap/db")
            assert exported is not None
            assert exported.read() == database.getvalue() == rig.database()
            assert any(name.endswith(".wal") for name in opened.getnames())

    def test_data_is_never_replaced_but_set_aside_once_and_comes_back(self, rig: Rig, node: Recovering) -> None:
        """Also where nothing was placed, as half a directory is not: a recovery may be aborted anywhere."""
        node.stop_etcd()
        built, before = rig.build(), rig.database()
        with pytest.raises(NodeFault):
            node.place_data(built)
        assert rig.database() == before

        first, again, data = node.set_data_aside(), node.set_data_aside(), node.inspect().data
        shutil.rmtree(built / "member" / "wal")
        with pytest.raises(FileUnreadable):
            node.place_data(built)

        assert first == again
        assert first.endswith(f".etcd-dr-{node.id}")
        assert data.is_empty
        assert first in data.set_aside
        assert node.revert_data()
        assert rig.database() == before

    def test_data_is_placed_whole_and_once_and_what_else_lies_there_stays(self, rig: Rig, node: Recovering) -> None:
        """What was placed is never taken for what was there. Without its key etcd could not be started."""
        key = f"{node.inspect().data.directory}/pki/server.key"
        node.put_file(key, b"key", mode=0o600)
        node.stop_etcd()
        built, before = rig.build(), rig.database()
        node.set_data_aside()
        assert node.read(key) == b"key"

        placed, again = node.place_data(built), node.place_data(built)
        node.set_data_aside()

        assert (rig.database(), node.read(key)) == ((built / "member" / "snap" / "db").read_bytes(), b"key")
        assert placed == again == replace(node.inspect().data, peek=placed.peek)
        assert (placed.exists, placed.has_wal) == (True, True)
        assert (node.revert_data(), node.revert_data()) == (True, False)
        assert (rig.database(), node.read(key)) == (before, b"key")

    def test_data_that_is_gone_is_not_set_aside_and_cannot_be_read(self, rig: Rig, node: Recovering) -> None:
        """A lost disk is no error, but an empty answer would be taken for an empty database."""
        node.stop_etcd()
        rig.wipe()

        assert (node.set_data_aside(), node.revert_data()) == (None, False)
        for read in (node.read_database, node.export_data):
            with pytest.raises(NodeFault):
                read(lambda chunk: None)

    def test_database_that_was_deleted_under_etcd_is_read_from_what_it_holds_open(
        self, rig: Rig, node: Recovering
    ) -> None:
        """It may be the last copy, and is gone when the process ends."""
        before, read = rig.database(), io.BytesIO()
        rig.delete_files()

        node.read_database(read.write)
        sight = node.inspect()

        assert len(read.getvalue()) == sight.data.deleted_database_bytes == len(before)
        assert sight.is_running is True
        assert (sight.data.is_empty, sight.data.has_deleted_open_files, sight.data.will_exit_soon) == (
            True,
            True,
            False,
        )
        assert sight.data.peek is not None

    def test_log_that_was_deleted_under_etcd_is_missed(self, rig: Rig, node: Recovering) -> None:
        """The database alone looks like data, and no etcd starts from it."""
        rig.delete_wal()

        data = node.inspect().data

        assert (data.is_empty, data.is_complete, data.has_deleted_open_files) == (False, False, True)

    def test_files_are_put_where_none_is_and_read_whole_or_not_at_all(self, node: Recovering, files: Path) -> None:
        """Names may hold what a shell would act on."""
        path = f'{files}/it\'s $(here); `id` "x"/ca.crt'
        assert node.read(path) is None

        are_new = [node.put_file(path, body, mode=0o600) for body in (b"first\0\xff", b"second")]

        assert (are_new, node.read_file(path, limit_bytes=7)) == ([True, False], b"first\0\xff")
        with pytest.raises(NodeFault):
            node.read_file(path, limit_bytes=6)

    def test_file_takes_the_place_of_the_nodes_own_and_gives_it_back(self, node: Recovering, files: Path) -> None:
        """Nothing is lost on either way, and each may be gone twice."""
        path = f"{files}/it's $(a)/sa.key"
        aside = f"{path}.{aside_suffix(node.id)}"
        node.put_file(path, b"own", mode=0o640)

        assert [node.replace_file(path, b"old\0", mode=0o600) for _ in range(2)] == [True, False]
        assert (node.read(path), node.read(aside)) == (b"old\0", b"own")
        assert [node.revert_file(path) for _ in range(2)] == [True, False]
        assert (node.read(path), node.read(f"{aside}-abandoned")) == (b"own", b"old\0")

    def test_file_that_was_written_since_is_not_replaced(self, node: Recovering, files: Path) -> None:
        """It is neither the node's old one nor ours: somebody wanted it."""
        path = f"{files}/sa.key"
        node.put_file(path, b"own", mode=0o600)
        node.replace_file(path, b"old", mode=0o600)
        node.replace_file(path, b"newer", mode=0o600, recovery_id="20260101T000000Z-000000000001")

        with pytest.raises(NodeFault):
            node.replace_file(path, b"old", mode=0o600)

        assert node.read(path) == b"newer"


class TestFake(ProcessContract, DataContract):
    @pytest.fixture
    def rig(self, tmp_path: Path) -> FakeRig:
        return FakeRig(tmp_path)


def opened(section: dict[str, Any] | None, switch: CancellationSwitch | None = None) -> ControlPlane:
    """Open nodes from a configuration file, as `etcd-dr recover` does."""
    cluster = {"name": "prod", "store": "s", "etcd": {"endpoints": ["https://unused:2379"]}, "control_plane": section}
    document = {"clusters": [cluster], "stores": [{"name": "s", "directory": {"path": "/unused"}}]}
    target = resolve_target(parse_config(yaml.safe_dump(document), {}, subject="test"), {}, {})
    return open_control_plane(target, replace(FakeEnvironment().context, cancellation=switch or CancellationSwitch()))


def test_configuration_that_describes_no_nodes_is_said() -> None:
    with pytest.raises(ConfigError, match="the nodes that run etcd are not configured"):
        opened(None)


@pytest.fixture(scope="module")
def planes(etcd_binaries: EtcdBinaries, request: pytest.FixtureRequest) -> Iterator[Callable[[str], Plane]]:
    """One node of each platform, made when it is first asked for."""

    @cache
    def plane_of(platform: str) -> Plane:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="etcd-dr-test-", ignore_cleanup_errors=True))
        cluster = stack.enter_context(
            LocalCluster(Path(directory), binaries=etcd_binaries, settings=ClusterSettings(size=1))
        )
        if platform == "local":
            return stack.enter_context(local_plane(cluster))
        lend = static_pod_plane if platform == "static-pod" else systemd_plane
        return stack.enter_context(lend(cluster, request.getfixturevalue("sshd_program")))

    with contextlib.ExitStack() as stack:
        yield plane_of


@pytest.mark.slow
class RealNode:
    """Brings a node with real etcd."""

    platform: str

    @pytest.fixture
    def rig(self, planes: Callable[[str], Plane], tmp_path: Path) -> Iterator[RealRig]:
        rig = RealRig(planes(self.platform), tmp_path)
        yield rig
        rig.bring_back()


class RealProcessContract(RealNode, ProcessContract):
    def test_node_of_a_configuration_is_seen_and_gives_its_companions(self, rig: RealRig, node: Recovering) -> None:
        """Exactly the files that were named, byte for byte, under the node's name; what is not there is said."""
        body, there, lacking = bytes(range(256)), f"{rig.directory}/it's a $key.key", f"{rig.directory}/none.crt"
        node.put_file(there, body, mode=0o600)
        files = NodeCompanionSource(lambda: opened(rig.plane.section()), paths=[there, lacking])

        gathered = files.gather(limits=CompanionLimits(), cancellation=CancellationSwitch())
        with contextlib.closing(opened(rig.plane.section())) as control:
            [sight] = (Recovering(each).inspect() for each in control.nodes)

        assert (control.platform, sight.name, sight.etcd.member_name) == (self.platform, "m1", "m1")
        assert [(file.name, file.body) for file in gathered.files] == [(f"m1{there}", body)]
        assert [file.name for file in gathered.missing] == [f"m1{lacking}"]


class RealDataContract(RealNode, DataContract):
    def test_etcd_serves_what_was_placed_with_owner_and_mode_of_the_old(self, rig: RealRig, node: Recovering) -> None:
        """etcd may run as a user of its own."""
        with rig.member.gateway() as gateway:
            gateway.put_through(b"/contract/before", b"1")
        node.stop_etcd()
        built = rig.build()
        rig.member.data_dir.chmod(0o750)
        before, written_at = rig.member.data_dir.stat(), node.inspect().data.written_at
        node.set_data_aside()

        node.place_data(built)
        after = rig.member.data_dir.stat()
        node.start_etcd()
        rig.member.wait_until_healthy()

        assert written_at is not None
        assert (after.st_mode, after.st_uid, after.st_gid) == (before.st_mode, before.st_uid, before.st_gid)
        with rig.member.gateway() as gateway:
            assert gateway.call("/v3/kv/range", {"key": "L2NvbnRyYWN0L2JlZm9yZQ=="})["kvs"]


class FarDataContract(RealDataContract):
    """The scripts that handle data are those of local nodes; what brings them and the data there is ssh."""

    def test_data_that_is_cut_off_on_its_way_leaves_nothing_and_may_be_sent_again(
        self, rig: RealRig, node: Recovering
    ) -> None:
        """By Ctrl-C, and by a connection that is lost."""
        built, switch = rig.set_aside_for_large_data(), CancellationSwitch()
        cuts = {Cancelled: partial(switch.cancel, "SIGINT"), NodeUnreachable: rig.plane.hosts["m1"].cut_connections}

        # Nothing is renamed into place before sha256sum has answered.
        with rig.plane.held("sha256sum"), contextlib.closing(opened(rig.plane.section(), switch)) as other:
            for placer, (error, cut) in zip((Recovering(other.nodes[0], node.id), node), cuts.items(), strict=True):
                earlier = rig.arriving()
                with ThreadPoolExecutor() as pool:
                    placing = pool.submit(placer.place_data, built)
                    wait_for(lambda earlier=earlier: bool(rig.arriving() - earlier))
                    cut()
                assert isinstance(placing.exception(), error)
                assert not (rig.member.data_dir / "member").exists()
        os.truncate(built / "member" / "large", 1 << 20)
        node.place_data(built)
        node.start_etcd()

        rig.member.wait_until_healthy()
        assert not list(rig.member.data_dir.parent.glob("*.partial*"))

    def test_node_that_is_gone_is_unreachable_until_it_is_back(self, rig: RealRig, node: Recovering) -> None:
        rig.plane.hosts["m1"].cut()

        with pytest.raises(NodeUnreachable) as raised:
            node.inspect()
        rig.plane.hosts["m1"].start()

        assert raised.value.retryable
        assert "ssh" in raised.value.next_step
        assert node.inspect().is_running is True


_PLACE = """
import sys
from pathlib import Path
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.platforms.local import open_local
[node] = open_local(Path(sys.argv[1]), cancellation=CancellationSwitch()).nodes
node.place_data(Path(sys.argv[2]), recovery_id=sys.argv[3], deadline=60)
"""


class TestLocal(RealProcessContract, RealDataContract):
    platform = "local"

    def test_command_that_is_killed_while_it_places_data_is_made_whole_by_the_next(
        self, rig: RealRig, node: Recovering
    ) -> None:
        """What it left running on the node cannot mix with what the next one does, also where it came to its end."""
        built, placed = rig.set_aside_for_large_data(), rig.member.data_dir / "member"
        for _ in range(2):
            earlier = rig.arriving()
            with subprocess.Popen([sys.executable, "-c", _PLACE, rig.plane.directory, built, node.id]) as command:
                wait_for(lambda earlier=earlier: bool(rig.arriving() - earlier) or placed.exists())
                command.kill()

        node.place_data(built)

        def sizes(top: Path) -> dict[Path, int]:
            files = (each for each in top.rglob("*") if each.is_file() and each.name != "etcd-dr-recovery.tmp")
            return {each.relative_to(top): each.stat().st_size for each in files}

        assert sizes(placed) == sizes(built / "member")
        node.start_etcd()
        rig.member.wait_until_healthy()


class TestStaticPod(RealProcessContract, FarDataContract):
    platform = "static-pod"

    def test_what_works_through_the_writer_goes_and_comes_with_it(self, rig: RealRig, node: Recovering) -> None:
        """It is named among what ran. The API server is known meanwhile, by the node's address and a kubeconfig."""
        assert node.api_access() is None
        (rig.files / "kubernetes" / "admin.conf").write_bytes(b"kind: Config\n")

        assert node.fence_writers() == ("kube-scheduler", "kube-apiserver")
        assert not rig.plane.writer_runs("m1", kind="kube-scheduler")
        assert node.api_access() == ApiAccess("https://m1:6443", b"kind: Config\n")
        node.start_writers()
        assert (rig.writer_runs(), rig.plane.writer_runs("m1", kind="kube-scheduler")) == (True, False)
        node.lift_fence()
        wait_for(lambda: rig.plane.writer_runs("m1", kind="kube-scheduler"))

    def test_fenced_writer_that_runs_again_is_ended_with_etcd(self, rig: RealRig, node: Recovering) -> None:
        """As one that a kubelet started once more before it saw the manifest go. One that is not fenced runs on."""
        node.stop_etcd()
        assert rig.plane.writer_runs("m1", kind="kube-scheduler")
        with rig.plane.no_api_server_reached("m1"):
            node.fence_writers()
            node.lift_fence()
            wait_for(lambda: rig.plane.writer_runs("m1", kind="kube-scheduler"))
            name, top = "kube-scheduler.yaml", rig.files / "kubernetes"
            (top / "manifests" / name).rename(top / aside_suffix(node.id) / name)

            node.stop_etcd()

            assert (rig.writer_runs(), rig.plane.writer_runs("m1", kind="kube-scheduler")) == (True, False)

    def test_kubelet_that_has_reached_no_api_server_is_no_obstacle(self, rig: RealRig, node: Recovering) -> None:
        """It ends no pod whose manifest is gone, and takes up no manifest that changed."""
        with rig.plane.no_api_server_reached("m1"):
            node.fence_writers()
            node.stop_etcd()
            assert (rig.writer_runs(), rig.etcd_runs()) == (False, False)
            node.start_etcd()
            node.stop_etcd()
            node.start_etcd(joins={"m1": [rig.member.settings.peer_url]})
            assert rig.joins()

    def test_kubelet_that_pauses_between_starts_does_not_hold_up(self, rig: RealRig, node: Recovering) -> None:
        """What ended again and again before the recovery is started at once after it, and not five minutes later."""
        with rig.plane.long_back_off("m1"):
            node.fence_writers()
            node.stop_etcd()
            node.start_etcd()
            assert rig.etcd_runs()
            node.lift_fence()
            wait_for(rig.writer_runs)

    @pytest.mark.parametrize("crictl", ["is missing", "fails"])
    def test_process_that_nothing_ends_is_named(self, rig: RealRig, node: Recovering, crictl: str) -> None:
        """Neither that kubelet nor crictl ends it: a person does, and the next call goes on."""
        program, fails = rig.files / "bin" / "crictl", rig.files / "kubelet" / "crictl-fails"
        with contextlib.ExitStack() as undo, rig.plane.no_api_server_reached("m1"):
            if crictl == "fails":
                fails.write_text("connect: connection refused")
                undo.callback(fails.unlink)
            else:
                undo.callback(program.rename(rig.files / "crictl").rename, program)

            assert node.inspect().is_running is True
            with pytest.raises(NodeFault, match="etcd is still running") as raised:
                node.stop_etcd(deadline=12)
            [command] = hint_commands(raised.value.next_step)
            subprocess.run(command.split(), check=True)
            node.stop_etcd()

        assert not rig.etcd_runs()
        assert ("connection refused" in str(raised.value.context["said"])) is (crictl == "fails")


class TestSystemd(RealProcessContract):
    platform = "systemd"

    def test_unit_that_restarts_by_itself_stays_down_for_a_recovery_whoever_starts_it(
        self, rig: RealRig, node: Recovering
    ) -> None:
        """The assertion says why to everybody else."""
        killed = rig.member.pid
        rig.member.kill()
        wait_for(lambda: rig.member.pid not in (None, killed) and node.inspect().is_running is True)
        node.stop_etcd()

        rig.plane.start_by_hand("m1")

        assert not rig.etcd_runs()
        assert any("asserts failed" in line and node.id in line for line in node.inspect().log_tail)


@pytest.mark.matrix
class TestSystemdData(FarDataContract):
    platform = "systemd"


@pytest.fixture(scope="module")
def etcd(
    pods_node: KubeadmCluster, kube_etcd: EtcdBinaries, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[EtcdSet]:
    with EtcdSet(pods_node, tmp_path_factory.mktemp("laptop"), etcd=kube_etcd, size=1) as made:
        made.client.close()
        yield made


@pytest.mark.slow
@pytest.mark.timeout(1800)
class TestPods(ProcessContract, DataContract):
    """A pod is no machine. What cannot hold there is expected to fail, or is replaced by what holds instead."""

    @pytest.fixture
    def rig(self, etcd: EtcdSet, tmp_path: Path) -> Iterator[PodsRig]:
        section = etcd.configuration()["clusters"][0]["control_plane"]
        section["pods"]["kubeconfig"] = str(etcd.kubeconfig)
        with etcd.cluster.network.entered(), contextlib.closing(opened(section)) as control:
            rig = PodsRig(etcd, control.nodes[0], tmp_path)
            yield rig
            if etcd.get("statefulset", "etcd")["spec"]["updateStrategy"]["type"] == "OnDelete":
                rig.bring_back()
            assert control.release(deadline=300) == ()

    @pytest.fixture
    def files(self, node: Recovering) -> Path:
        """Only a claim can be written: a pod's other files are its image's, or Secrets."""
        return Path("/data", node.id)

    def check_machine(self, rig: Rig, sight: NodeReport) -> None:
        """The keeper's addresses would be taken for the member's."""
        assert (sight.addresses, sight.writers) == (frozenset(), {})

    def test_writers_are_fenced_come_back_and_have_logs_under_these_names(self, rig: Rig, node: Recovering) -> None:
        """There are none: nothing knows the clients of a set."""
        assert node.fence_writers() == node.lift_fence() == node.writer_log("kube-apiserver") == ()

    def test_database_that_was_deleted_under_etcd_is_read_from_what_it_holds_open(self) -> None:
        pytest.xfail("a keeper sees no process of another pod, and so not what etcd holds open")

    def test_log_that_was_deleted_under_etcd_is_missed(self, rig: PodsRig, node: Recovering) -> None:
        """It is missed all the same, but not known to be held open."""
        (rig.data / "wal").rename(rig.data.parent / "wal")
        data = node.inspect().data
        node.stop_etcd()

        assert (data.is_empty, data.is_complete, data.has_deleted_open_files) == (False, False, False)

    def test_secret_is_read_and_never_written(self, rig: PodsRig, node: Recovering) -> None:
        """Nor is a file of the keeper's own taken for the pod's: it would be gone with the keeper."""
        secret = "/etc/etcd/certs/server/ca.crt"

        assert node.read_file(secret, limit_bytes=10_000).startswith(b"-----BEGIN CERTIFICATE")
        for path in (secret, "/dev/shm/ca.crt"):
            with pytest.raises(NodeFault):
                node.replace_file(path, b"other", mode=0o600)
