"""What every Talos node promises to whoever asks it: the fake, and the real client before the double of a control plane.

A `Rig` is a control plane that serves, with the few things that a test does to it from outside. The double has etcd
itself behind it, so its answers are those of the real thing; what it is worth is in docs/decisions.md, 8.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Protocol, TypeVar

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.talos.members import TalosNodes
from etcd_dr.config.connections import TalosSection
from etcd_dr.domain.nodes.talos import (
    BOOT_ID_FILE,
    DATA_DIRECTORY,
    DATABASE_FILE,
    ETCD_SPEC,
    MACHINE_CONFIG,
    MACHINE_TYPE,
    TIME_STATUS,
    ResourceKind,
    ServiceReport,
    etcd_quota_bytes,
)
from etcd_dr.errors import AccessDenied, Cancelled, EtcdError, MemberTimeout, MemberUnreachable
from etcd_dr.ports.control_plane import TalosAdmin
from fakes.talos import FakeFleet
from real.peers.talos import TalosDouble
from real.peers.talos.double import ELECTION
from real.peers.talos.roles import ADMIN, ETCD_BACKUP, OPERATOR, READER

T = TypeVar("T")
SECONDS = 30.0
Call = Callable[[TalosAdmin], object]
UNKNOWN = ResourceKind("config", "Nothings.config.talos.dev")


class Rig(Protocol):
    """`open` returns a connection to the first node with these roles; the rig closes it."""

    def open(self, *roles: str) -> TalosAdmin: ...

    def unsync_clock(self) -> None: ...

    def switch_off(self) -> None: ...


class FakeRig:
    def __init__(self, nodes: int = 3, mode: str = "metal") -> None:
        self._node = FakeFleet.healthy(nodes).open("10.0.0.1")
        self._node.mode = mode

    def open(self, *roles: str) -> TalosAdmin:
        self._node.roles = roles or (ADMIN,)
        return self._node

    def unsync_clock(self) -> None:
        self._node.publish(TIME_STATUS, "node", {"synced": False})

    def switch_off(self) -> None:
        self._node.is_off = True


class RealRig:
    def __init__(self, double: TalosDouble, stack: ExitStack) -> None:
        self._double = double
        self._stack = stack

    def open(self, *roles: str) -> TalosAdmin:
        kept = roles or (ADMIN,)
        config = self._double.talosconfig("-".join(kept).replace(":", "_"), roles=kept, nodes=self._double.addresses)
        nodes = TalosNodes(TalosSection(config_file=config), clock=SystemClock())
        node = nodes.open(nodes.nodes()[0])
        self._stack.callback(node.close)
        return node

    def unsync_clock(self) -> None:
        self._double.machines[0].faults.clock_is_unsynced = True

    def switch_off(self) -> None:
        self._double.switch_off(self._double.machines[0])


def _as_soon_as_led(ask: Callable[[], T]) -> T:
    """Ask, and again while etcd says that it elects a leader, which it may do at any moment.

    It refuses changes of members as `unhealthy cluster` until its peers were connected for some seconds, too (server.go,
    isConnectedToQuorumSince).
    """
    until = time.monotonic() + 120
    while True:
        try:
            return ask()
        except EtcdError as error:
            may_pass = any(words in error.message for words in (*ELECTION, "unhealthy cluster"))
            if not (may_pass or isinstance(error, MemberTimeout)) or time.monotonic() > until:
                raise
        time.sleep(0.2)


def _once(ask: Callable[[], T | None]) -> T:
    """Return the first answer that is something; a node that reboots gives none."""
    until = time.monotonic() + 120
    while time.monotonic() < until:
        with suppress(MemberUnreachable):
            if found := ask():
                return found
        time.sleep(0.1)
    raise AssertionError("it never came about")


def _etcd_once(node: TalosAdmin, is_so: Callable[[ServiceReport], object]) -> ServiceReport:
    return _once(lambda: next((s for s in node.services(deadline=SECONDS) if s.id == "etcd" and is_so(s)), None))


def _snapshot(node: TalosAdmin) -> bytes:
    with node.snapshot(stall_deadline=SECONDS, total_deadline=SECONDS) as stream:
        return b"".join(chunk.blob for chunk in stream)


def _boot_id(node: TalosAdmin) -> bytes:
    return node.read_file(BOOT_ID_FILE, limit_bytes=100, deadline=SECONDS)


def _bootstrap(node: TalosAdmin) -> None:
    node.bootstrap(recover=True, deadline=SECONDS)


def _refusal(node: TalosAdmin, call: Call) -> str:
    """Return the reason that programs read, and the node's words."""
    with pytest.raises(EtcdError) as raised:
        _as_soon_as_led(lambda: call(node))
    return f"{raised.value.context['reason']}: {raised.value.context['detail']}"


class TalosNodeContract:
    """What leaves a control plane as it was; heirs bring the fixture `rig`, of three nodes."""

    def test_what_a_node_says_of_itself(self, rig: Rig) -> None:
        node = rig.open()
        machine_type = node.resource(MACHINE_TYPE, "machine-type", deadline=SECONDS)
        spec = node.resource(ETCD_SPEC, "etcd", deadline=SECONDS)

        assert node.version(deadline=SECONDS).numbers == (1, 13, 9)
        assert {"etcd", "kubelet"} <= {service.id for service in node.services(deadline=SECONDS)}
        assert _etcd_once(node, lambda etcd: etcd.is_healthy is True).state == "Running"
        assert machine_type is not None
        assert machine_type.spec == "controlplane"
        assert spec is not None
        assert (spec.spec["name"], etcd_quota_bytes(spec.spec)) == ("talos-1", 2 << 30)
        assert any(mount.mounted_on == "/var" for mount in node.mounts(deadline=SECONDS))
        assert [entry.name for entry in node.list_directory(DATA_DIRECTORY, deadline=SECONDS) or ()] == ["member"]
        assert node.clock_reading(deadline=SECONDS).min_skew_seconds < 0.01
        assert node.kubeconfig(deadline=SECONDS).startswith(b"apiVersion: v1\nkind: Config")

    def test_status_is_of_a_member_that_is_listed(self, rig: Rig) -> None:
        """And tells neither cluster id nor revision, which Talos does not."""
        node = rig.open()
        members = _as_soon_as_led(lambda: node.etcd_members(local=True, deadline=SECONDS))
        status = _once(lambda: told if (told := node.etcd_status(deadline=SECONDS)).leader_id else None)

        assert status.member_id in {member.id for member in members}
        assert status.leader_id in {member.id for member in members}
        assert (status.cluster_id, status.revision) == (0, 0)
        assert status.db_size_bytes > 0

    def test_member_list_is_in_order_and_the_same_through_quorum(self, rig: Rig) -> None:
        """A list is compared with others, so its order must not vary."""
        node = rig.open()
        own = _as_soon_as_led(lambda: node.etcd_members(local=True, deadline=SECONDS))

        assert [m.id for m in own] == sorted(m.id for m in own)
        assert len(own) == 3
        assert _as_soon_as_led(lambda: node.etcd_members(local=False, deadline=SECONDS)) == own

    def test_what_is_not_there_is_none(self, rig: Rig) -> None:
        """A directory, a resource, a type that this release does not have."""
        node = rig.open()

        assert node.list_directory("/var/lib/nothing", deadline=SECONDS) is None
        assert node.resource(MACHINE_TYPE, "other", deadline=SECONDS) is None
        assert node.resource(UNKNOWN, "x", deadline=SECONDS) is None
        assert node.resources(UNKNOWN, deadline=SECONDS) == ()

    def test_files_are_read_up_to_their_limit(self, rig: Rig) -> None:
        node = rig.open()
        whole = _boot_id(node)

        assert whole
        assert node.read_file(BOOT_ID_FILE, limit_bytes=3, deadline=SECONDS) == whole[:3]

    def test_snapshot_ends_with_the_digest_of_what_came_before(self, rig: Rig) -> None:
        """It is all that tells a whole one from a part of it."""
        body = _snapshot(rig.open(ETCD_BACKUP))

        assert hashlib.sha256(body[:-32]).digest() == body[-32:]

    def test_file_of_any_size_is_streamed(self, rig: Rig) -> None:
        """As long as the directory says it is."""
        node = rig.open()
        listed = node.list_directory(f"{DATA_DIRECTORY}/member/snap", deadline=SECONDS) or ()
        size = next(entry.size_bytes for entry in listed if entry.name.rpartition("/")[2] == "db")

        with node.read_stream(DATABASE_FILE, stall_deadline=SECONDS, total_deadline=SECONDS) as stream:
            read = sum(len(chunk.blob) for chunk in stream)

        assert read >= size > 0

    def test_stream_that_was_left_is_cancelled(self, rig: Rig) -> None:
        with rig.open().read_stream(DATABASE_FILE, stall_deadline=SECONDS, total_deadline=SECONDS) as stream:
            assert next(iter(stream)).blob

        with pytest.raises(Cancelled):
            next(iter(stream))

    @pytest.mark.parametrize(
        ("role", "call", "needed"),
        [
            pytest.param(READER, lambda node: node.defragment(deadline=SECONDS), OPERATOR, id="to defragment"),
            pytest.param(READER, lambda node: node.disarm_alarms(deadline=SECONDS), OPERATOR, id="to disarm"),
            pytest.param(READER, lambda node: node.reboot(deadline=SECONDS), OPERATOR, id="to reboot"),
            pytest.param(
                OPERATOR, lambda node: node.remove_member(1, deadline=SECONDS), ADMIN, id="to remove a member"
            ),
            pytest.param(OPERATOR, lambda node: node.reset(["EPHEMERAL"], deadline=SECONDS), ADMIN, id="to reset"),
            pytest.param(OPERATOR, _bootstrap, ADMIN, id="to bootstrap"),
            pytest.param(OPERATOR, lambda node: node.upload_snapshot([b"x"], deadline=SECONDS), ADMIN, id="to upload"),
            pytest.param(OPERATOR, _boot_id, ADMIN, id="to read a file"),
            pytest.param(
                READER,
                lambda node: node.resource(MACHINE_CONFIG, "v1alpha1", deadline=SECONDS),
                ADMIN,
                id="for the configuration",
            ),
            pytest.param(READER, lambda node: node.kubeconfig(deadline=SECONDS), ADMIN, id="for a kubeconfig"),
            pytest.param(ETCD_BACKUP, lambda node: node.services(deadline=SECONDS), READER, id="to see services"),
            pytest.param(READER, _snapshot, ETCD_BACKUP, id="for a snapshot"),
        ],
    )
    def test_role_that_is_missing_is_named(self, rig: Rig, role: str, call: Call, needed: str) -> None:
        with pytest.raises(AccessDenied) as raised:
            call(rig.open(role))

        assert raised.value.context["needed_role"] == needed

    @pytest.mark.parametrize(
        ("call", "told"),
        [
            pytest.param(_bootstrap, "already-exists: etcd data directory is not empty", id="a bootstrap beside data"),
            pytest.param(
                lambda node: node.read_file("/nothing", limit_bytes=3, deadline=SECONDS),
                "not-found: stat /nothing: no such file or directory",
                id="a file that is not there",
            ),
            pytest.param(
                lambda node: node.remove_member(4711, deadline=SECONDS),
                "not-found: failed to remove member 4711: etcdserver: member not found",
                id="a member that is not there",
            ),
        ],
    )
    def test_refusal_has_a_reason_and_the_words_of_the_node(self, rig: Rig, call: Call, told: str) -> None:
        assert _refusal(rig.open(), call) == told

    def test_defragmenting_and_disarming_may_be_repeated(self, rig: Rig) -> None:
        """With os:operator; where no alarm is raised, taking all back is success."""
        node = rig.open(OPERATOR)

        for _ in range(2):
            node.defragment(deadline=SECONDS)
            _as_soon_as_led(lambda: node.disarm_alarms(deadline=SECONDS))

        assert _as_soon_as_led(lambda: node.etcd_alarms(deadline=SECONDS)) == ()
        assert node.etcd_status(deadline=SECONDS).db_size_bytes > 0

    def test_reset_without_labels_is_never_sent(self, rig: Rig) -> None:
        """To Talos it would mean the whole disk."""
        with pytest.raises(AssertionError):
            rig.open().reset([], deadline=SECONDS)

    def test_closing_twice_is_closing(self, rig: Rig) -> None:
        """Whoever cleans up need not know what was cleaned up before."""
        node = rig.open()
        node.close()

        node.close()


class HardshipContract:
    """What a recovery has to know of Talos; heirs bring the fixture `own_rig`, which makes rigs to be harmed."""

    def test_wiped_node_waits_and_restores_what_was_uploaded(self, own_rig: Callable[..., Rig]) -> None:
        """Meanwhile Talos waits for etcd for ever; we do not."""
        node = own_rig(nodes=1).open()
        snapshot = _snapshot(node)

        self.wipe(node)
        with pytest.raises(MemberTimeout):
            node.etcd_status(deadline=0.3)
        node.upload_snapshot([snapshot], deadline=SECONDS)
        _bootstrap(node)

        assert _etcd_once(node, lambda etcd: etcd.is_healthy).state == "Running"

    def test_restore_fails_behind_a_bootstrap_that_was_taken(self, own_rig: Callable[..., Rig]) -> None:
        """The database is copied before its checksum is looked at, and is in the way of the next bootstrap."""
        node = own_rig(nodes=1).open()
        snapshot = _snapshot(node)
        self.wipe(node)

        _bootstrap(node)
        without_upload = _etcd_once(node, lambda etcd: etcd.state == "Failed")
        node.upload_snapshot([snapshot[:-1], bytes([snapshot[-1] ^ 1])], deadline=SECONDS)
        _bootstrap(node)
        with_wrong_digest = _etcd_once(node, lambda etcd: etcd.state == "Failed")

        assert (
            "error verifying snapshot: stat /var/lib/etcd.snapshot: no such file" in without_upload.latest_event_message
        )
        assert "error recovering from the snapshot: expected sha256 [" in with_wrong_digest.latest_event_message
        assert _refusal(node, _bootstrap).startswith("already-exists")

    def test_reboot_keeps_the_data_and_a_node_that_is_off_is_unreachable(self, own_rig: Callable[..., Rig]) -> None:
        rig = own_rig(nodes=1)
        node = rig.open()
        before = _boot_id(node)

        assert node.reboot(deadline=SECONDS)
        _once(lambda: _boot_id(rig.open()) != before)
        assert _etcd_once(node, lambda etcd: etcd.is_healthy).state == "Running"
        rig.switch_off()

        with pytest.raises(MemberUnreachable):
            rig.open().version(deadline=SECONDS)

    def test_container_without_time_refuses_all_that_a_recovery_does(self, own_rig: Callable[..., Rig]) -> None:
        rig = own_rig(nodes=1, mode="container")
        rig.unsync_clock()
        node = rig.open()

        wipe = _refusal(node, lambda node: node.reset(["EPHEMERAL"], deadline=SECONDS))
        reboot = _refusal(node, lambda node: node.reboot(deadline=SECONDS))

        assert node.version(deadline=SECONDS).is_container
        assert wipe == 'refused: failed to reset: volume "EPHEMERAL" is not located'
        assert reboot == "not-ready: method is not supported in container mode"
        assert _refusal(node, _bootstrap) == "not-ready: time is not in sync yet"

    @pytest.mark.matrix
    def test_member_that_was_removed_is_listed_no_more(self, own_rig: Callable[..., Rig]) -> None:
        node = own_rig().open()
        own = node.etcd_status(deadline=SECONDS).member_id

        def others() -> list[int]:
            return [member.id for member in node.etcd_members(local=True, deadline=SECONDS) if member.id != own]

        gone, kept = _as_soon_as_led(others)
        # One that an election cut off may be done all the same.
        _as_soon_as_led(lambda: gone in others() and node.remove_member(gone, deadline=SECONDS))

        assert _as_soon_as_led(others) == [kept]

    @staticmethod
    def wipe(node: TalosAdmin) -> None:
        before = _boot_id(node)
        assert node.reset(["EPHEMERAL"], deadline=SECONDS)
        _etcd_once(node, lambda etcd: etcd.state == "Preparing")
        assert _boot_id(node) != before
        assert node.list_directory(DATA_DIRECTORY, deadline=SECONDS) == ()


class TestFakeTalosNode(TalosNodeContract, HardshipContract):
    @pytest.fixture
    def rig(self) -> Rig:
        return FakeRig()

    @pytest.fixture
    def own_rig(self) -> Callable[..., Rig]:
        return FakeRig


class TestTalosNodeBeforeTheDouble(TalosNodeContract):
    @pytest.fixture
    def rig(self, shared_talos: TalosDouble) -> Iterator[Rig]:
        with ExitStack() as stack:
            yield RealRig(shared_talos, stack)


@pytest.mark.slow
class TestHardshipsOfTheDouble(HardshipContract):
    @pytest.fixture
    def own_rig(self, talos_double: Callable[..., TalosDouble]) -> Iterator[Callable[..., Rig]]:
        with ExitStack() as stack:
            yield lambda **settings: RealRig(talos_double(**settings), stack)
