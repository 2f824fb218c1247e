"""The `TalosAdmin` contract, for the fake and for the real client connected to a simulated Talos control plane.

The simulator runs real etcd. For its limits, see docs/decisions.md, 8.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Protocol, TypeVar

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.talos.members import TalosNodes
from etcd_dr.config.connections import TalosSection
from etcd_dr.domain.talos.machine_config import parse_machine_config
from etcd_dr.domain.talos.node_state import (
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
from etcd_dr.ports.talos import TalosAdmin
from fakes.talos import FakeFleet
from real.peers.talos import TalosSimulator
from real.peers.talos.roles import ADMIN, ETCD_BACKUP, OPERATOR, READER
from real.peers.talos.simulator import ELECTION_ERRORS

T = TypeVar("T")
TIMEOUT_SECONDS = 30.0
UNKNOWN_KIND = ResourceKind("config", "Nothings.config.talos.dev")


class TalosDriver(Protocol):
    """Controls a running Talos cluster. `open` connects to the first node, and the driver closes the connection."""

    def open(self, *roles: str) -> TalosAdmin: ...

    def unsync_clock(self) -> None: ...

    def power_off(self) -> None: ...


class FakeTalosDriver:
    def __init__(self, nodes: int = 3, mode: str = "metal") -> None:
        self._node = FakeFleet.healthy(nodes).open("10.0.0.1")
        self._node.mode = mode

    def open(self, *roles: str) -> TalosAdmin:
        self._node.roles = roles or (ADMIN,)
        return self._node

    def unsync_clock(self) -> None:
        self._node.publish(TIME_STATUS, "node", {"synced": False})

    def power_off(self) -> None:
        self._node.is_off = True


class SimulatedTalosDriver:
    def __init__(self, double: TalosSimulator, stack: ExitStack) -> None:
        self._double = double
        self._stack = stack

    def open(self, *roles: str) -> TalosAdmin:
        granted_roles = roles or (ADMIN,)
        config = self._double.talosconfig(
            "-".join(granted_roles).replace(":", "_"), roles=granted_roles, nodes=self._double.addresses
        )
        nodes = TalosNodes(TalosSection(config_file=config), clock=SystemClock())
        node = nodes.open(nodes.nodes()[0])
        self._stack.callback(node.close)
        return node

    def unsync_clock(self) -> None:
        self._double.machines[0].faults.clock_is_unsynced = True

    def power_off(self) -> None:
        self._double.power_off(self._double.machines[0])


def _call_when_stable(call: Callable[[], T]) -> T:
    """Call `call`, retrying during leader elections, which can happen at any time.

    etcd also rejects membership changes with `unhealthy cluster` until its peers have been connected for a few seconds
    (server.go, isConnectedToQuorumSince).
    """
    until = time.monotonic() + 120
    while True:
        try:
            return call()
        except EtcdError as error:
            is_transient = any(text in error.message for text in (*ELECTION_ERRORS, "unhealthy cluster"))
            if not (is_transient or isinstance(error, MemberTimeout)) or time.monotonic() > until:
                raise
        time.sleep(0.2)


def _wait_for(call: Callable[[], T | None]) -> T:
    """Poll until `call` returns a truthy value. Connection errors are ignored, because the node may be rebooting."""
    until = time.monotonic() + 120
    while time.monotonic() < until:
        with suppress(MemberUnreachable):
            if result := call():
                return result
        time.sleep(0.1)
    raise AssertionError("timed out waiting for the condition")


def _wait_for_etcd(node: TalosAdmin, condition: Callable[[ServiceReport], object]) -> ServiceReport:
    return _wait_for(
        lambda: next((s for s in node.services(deadline=TIMEOUT_SECONDS) if s.id == "etcd" and condition(s)), None)
    )


def _snapshot(node: TalosAdmin) -> bytes:
    with node.snapshot(stall_deadline=TIMEOUT_SECONDS, total_deadline=TIMEOUT_SECONDS) as stream:
        return b"".join(chunk.blob for chunk in stream)


def _boot_id(node: TalosAdmin) -> bytes:
    return node.read_file(BOOT_ID_FILE, limit_bytes=100, deadline=TIMEOUT_SECONDS)


def _bootstrap(node: TalosAdmin) -> None:
    node.bootstrap(recover=True, deadline=TIMEOUT_SECONDS)


def _assert_rejected(call: Callable[[], object], *, reason: str, detail: str) -> None:
    with pytest.raises(EtcdError) as raised:
        _call_when_stable(call)
    assert raised.value.context["reason"] == reason
    assert raised.value.context["detail"] == detail


@contextmanager
def _raises_missing_role(role: str) -> Iterator[None]:
    with pytest.raises(AccessDenied) as raised:
        yield
    assert raised.value.context["needed_role"] == role


class TalosNodeContract:
    """Tests that can share a cluster. Subclasses provide the `talos` fixture, with three nodes."""

    def test_reads_the_version_services_and_configuration(self, talos: TalosDriver) -> None:
        node = talos.open()
        machine_type = node.resource(MACHINE_TYPE, "machine-type", deadline=TIMEOUT_SECONDS)
        spec = node.resource(ETCD_SPEC, "etcd", deadline=TIMEOUT_SECONDS)

        assert node.version(deadline=TIMEOUT_SECONDS).numbers == (1, 13, 9)
        assert {"etcd", "kubelet"} <= {service.id for service in node.services(deadline=TIMEOUT_SECONDS)}
        assert _wait_for_etcd(node, lambda etcd: etcd.is_healthy is True).state == "Running"
        assert machine_type is not None
        assert machine_type.spec == "controlplane"
        assert spec is not None
        assert spec.spec["name"] == "talos-1"
        assert etcd_quota_bytes(spec.spec) == 2 << 30
        assert any(mount.mounted_on == "/var" for mount in node.mounts(deadline=TIMEOUT_SECONDS))
        assert [entry.name for entry in node.list_directory(DATA_DIRECTORY, deadline=TIMEOUT_SECONDS) or ()] == [
            "member"
        ]
        assert node.clock_reading(deadline=TIMEOUT_SECONDS).min_skew_seconds < 0.01
        assert node.kubeconfig(deadline=TIMEOUT_SECONDS).startswith(b"apiVersion: v1\nkind: Config")

    def test_status_refers_to_listed_members(self, talos: TalosDriver) -> None:
        """Talos reports neither the cluster ID nor the revision."""
        node = talos.open()
        members = _call_when_stable(lambda: node.etcd_members(local=True, deadline=TIMEOUT_SECONDS))
        status = _wait_for(
            lambda: response if (response := node.etcd_status(deadline=TIMEOUT_SECONDS)).leader_id else None
        )

        assert status.member_id in {member.id for member in members}
        assert status.leader_id in {member.id for member in members}
        assert status.cluster_id == 0
        assert status.revision == 0
        assert status.db_size_bytes > 0

    def test_local_and_quorum_member_lists_are_sorted_and_equal(self, talos: TalosDriver) -> None:
        """The lists of different nodes are compared, so the order must be stable."""
        node = talos.open()
        local = _call_when_stable(lambda: node.etcd_members(local=True, deadline=TIMEOUT_SECONDS))

        assert [member.id for member in local] == sorted(member.id for member in local)
        assert len(local) == 3
        assert _call_when_stable(lambda: node.etcd_members(local=False, deadline=TIMEOUT_SECONDS)) == local

    def test_returns_nothing_for_a_missing_directory_resource_or_type(self, talos: TalosDriver) -> None:
        node = talos.open()

        assert node.list_directory("/var/lib/nothing", deadline=TIMEOUT_SECONDS) is None
        assert node.resource(MACHINE_TYPE, "other", deadline=TIMEOUT_SECONDS) is None
        assert node.resource(UNKNOWN_KIND, "x", deadline=TIMEOUT_SECONDS) is None
        assert node.resources(UNKNOWN_KIND, deadline=TIMEOUT_SECONDS) == ()

    def test_files_are_read_up_to_their_limit(self, talos: TalosDriver) -> None:
        node = talos.open()
        boot_id = _boot_id(node)

        assert boot_id
        assert node.read_file(BOOT_ID_FILE, limit_bytes=3, deadline=TIMEOUT_SECONDS) == boot_id[:3]

    def test_snapshot_ends_with_its_sha256(self, talos: TalosDriver) -> None:
        """The checksum is the only way to detect a truncated snapshot."""
        body = _snapshot(talos.open(ETCD_BACKUP))

        assert hashlib.sha256(body[:-32]).digest() == body[-32:]

    def test_streams_an_entire_file(self, talos: TalosDriver) -> None:
        node = talos.open()
        listed = node.list_directory(f"{DATA_DIRECTORY}/member/snap", deadline=TIMEOUT_SECONDS) or ()
        size = next(entry.size_bytes for entry in listed if entry.name.rpartition("/")[2] == "db")

        with node.read_stream(DATABASE_FILE, stall_deadline=TIMEOUT_SECONDS, total_deadline=TIMEOUT_SECONDS) as stream:
            read = sum(len(chunk.blob) for chunk in stream)

        assert read >= size > 0

    def test_closing_a_stream_cancels_it(self, talos: TalosDriver) -> None:
        with talos.open().read_stream(
            DATABASE_FILE, stall_deadline=TIMEOUT_SECONDS, total_deadline=TIMEOUT_SECONDS
        ) as stream:
            assert next(iter(stream)).blob

        with pytest.raises(Cancelled):
            next(iter(stream))

    def test_defragment_requires_the_operator_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(OPERATOR):
            talos.open(READER).defragment(deadline=TIMEOUT_SECONDS)

    def test_disarming_alarms_requires_the_operator_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(OPERATOR):
            talos.open(READER).disarm_alarms(deadline=TIMEOUT_SECONDS)

    def test_reboot_requires_the_operator_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(OPERATOR):
            talos.open(READER).reboot(deadline=TIMEOUT_SECONDS)

    def test_removing_a_member_requires_the_admin_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(ADMIN):
            talos.open(OPERATOR).remove_member(1, deadline=TIMEOUT_SECONDS)

    def test_leaving_the_cluster_requires_the_admin_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(ADMIN):
            talos.open(OPERATOR).leave_cluster(deadline=TIMEOUT_SECONDS)

    def test_reset_requires_the_admin_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(ADMIN):
            talos.open(OPERATOR).reset(["EPHEMERAL"], deadline=TIMEOUT_SECONDS)

    def test_bootstrap_requires_the_admin_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(ADMIN):
            _bootstrap(talos.open(OPERATOR))

    def test_uploading_a_snapshot_requires_the_admin_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(ADMIN):
            talos.open(OPERATOR).upload_snapshot([b"x"], stall_deadline=TIMEOUT_SECONDS)

    def test_reading_a_file_requires_the_admin_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(ADMIN):
            _boot_id(talos.open(OPERATOR))

    def test_reading_the_machine_config_requires_the_admin_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(ADMIN):
            talos.open(READER).resource(MACHINE_CONFIG, "v1alpha1", deadline=TIMEOUT_SECONDS)
        with _raises_missing_role(ADMIN):
            talos.open(READER).machine_config(deadline=TIMEOUT_SECONDS)

        assert (
            parse_machine_config(talos.open().machine_config(deadline=TIMEOUT_SECONDS)).machine_type == "controlplane"
        )

    def test_kubeconfig_requires_the_admin_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(ADMIN):
            talos.open(READER).kubeconfig(deadline=TIMEOUT_SECONDS)

    def test_listing_services_requires_the_reader_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(READER):
            talos.open(ETCD_BACKUP).services(deadline=TIMEOUT_SECONDS)

    def test_snapshot_requires_the_backup_role(self, talos: TalosDriver) -> None:
        with _raises_missing_role(ETCD_BACKUP):
            _snapshot(talos.open(READER))

    def test_rejects_a_bootstrap_if_data_exists(self, talos: TalosDriver) -> None:
        node = talos.open()

        _assert_rejected(lambda: _bootstrap(node), reason="already-exists", detail="etcd data directory is not empty")

    def test_rejects_reading_a_missing_file(self, talos: TalosDriver) -> None:
        node = talos.open()

        _assert_rejected(
            lambda: node.read_file("/nothing", limit_bytes=3, deadline=TIMEOUT_SECONDS),
            reason="not-found",
            detail="stat /nothing: no such file or directory",
        )

    def test_rejects_removing_an_unknown_member(self, talos: TalosDriver) -> None:
        node = talos.open()

        _assert_rejected(
            lambda: node.remove_member(4711, deadline=TIMEOUT_SECONDS),
            reason="not-found",
            detail="failed to remove member 4711: etcdserver: member not found",
        )

    def test_defragmenting_and_disarming_are_idempotent(self, talos: TalosDriver) -> None:
        """Disarming succeeds even if no alarm is active."""
        node = talos.open(OPERATOR)

        for _ in range(2):
            node.defragment(deadline=TIMEOUT_SECONDS)
            _call_when_stable(lambda: node.disarm_alarms(deadline=TIMEOUT_SECONDS))

        assert _call_when_stable(lambda: node.etcd_alarms(deadline=TIMEOUT_SECONDS)) == ()
        assert node.etcd_status(deadline=TIMEOUT_SECONDS).db_size_bytes > 0

    def test_reset_without_labels_is_never_sent(self, talos: TalosDriver) -> None:
        """Talos would wipe the entire disk."""
        with pytest.raises(AssertionError):
            talos.open().reset([], deadline=TIMEOUT_SECONDS)

    def test_close_is_idempotent(self, talos: TalosDriver) -> None:
        node = talos.open()
        node.close()

        node.close()


class DisruptiveContract:
    """Tests that reboot or wipe nodes. Subclasses provide the `new_talos` fixture, which starts a dedicated cluster."""

    def test_wiped_node_waits_and_restores_an_uploaded_snapshot(self, new_talos: Callable[..., TalosDriver]) -> None:
        """Before the bootstrap, Talos waits for etcd indefinitely, so the client has to time out."""
        node = new_talos(nodes=1).open()
        snapshot = _snapshot(node)

        self.wipe(node)
        with pytest.raises(MemberTimeout):
            node.etcd_status(deadline=0.3)
        node.upload_snapshot([snapshot], stall_deadline=TIMEOUT_SECONDS)
        _bootstrap(node)

        assert _wait_for_etcd(node, lambda etcd: etcd.is_healthy).state == "Running"

    def test_restore_can_fail_after_the_bootstrap_was_accepted(self, new_talos: Callable[..., TalosDriver]) -> None:
        """The database is copied before its checksum is verified, and the copy blocks the next bootstrap."""
        node = new_talos(nodes=1).open()
        snapshot = _snapshot(node)
        self.wipe(node)

        _bootstrap(node)
        without_upload = _wait_for_etcd(node, lambda etcd: etcd.state == "Failed")
        node.upload_snapshot([snapshot[:-1], bytes([snapshot[-1] ^ 1])], stall_deadline=TIMEOUT_SECONDS)
        _bootstrap(node)
        with_wrong_digest = _wait_for_etcd(node, lambda etcd: etcd.state == "Failed")

        assert (
            "error verifying snapshot: stat /var/lib/etcd.snapshot: no such file" in without_upload.latest_event_message
        )
        assert "error recovering from the snapshot: expected sha256 [" in with_wrong_digest.latest_event_message
        _assert_rejected(lambda: _bootstrap(node), reason="already-exists", detail="etcd data directory is not empty")

    def test_reboot_keeps_the_data_and_a_node_that_is_off_is_unreachable(
        self, new_talos: Callable[..., TalosDriver]
    ) -> None:
        talos = new_talos(nodes=1)
        node = talos.open()
        before = _boot_id(node)

        assert node.reboot(deadline=TIMEOUT_SECONDS)
        _wait_for(lambda: _boot_id(talos.open()) != before)
        assert _wait_for_etcd(node, lambda etcd: etcd.is_healthy).state == "Running"
        talos.power_off()

        with pytest.raises(MemberUnreachable):
            talos.open().version(deadline=TIMEOUT_SECONDS)

    def test_container_with_an_unsynced_clock_rejects_reset_reboot_and_bootstrap(
        self, new_talos: Callable[..., TalosDriver]
    ) -> None:
        talos = new_talos(nodes=1, mode="container")
        talos.unsync_clock()
        node = talos.open()

        _assert_rejected(
            lambda: node.reset(["EPHEMERAL"], deadline=TIMEOUT_SECONDS),
            reason="refused",
            detail='failed to reset: volume "EPHEMERAL" is not located',
        )
        _assert_rejected(
            lambda: node.reboot(deadline=TIMEOUT_SECONDS),
            reason="not-ready",
            detail="method is not supported in container mode",
        )
        _assert_rejected(lambda: _bootstrap(node), reason="not-ready", detail="time is not in sync yet")
        assert node.version(deadline=TIMEOUT_SECONDS).is_container

    @pytest.mark.suite("talos")
    def test_removed_member_is_no_longer_listed(self, new_talos: Callable[..., TalosDriver]) -> None:
        node = new_talos().open()
        own = node.etcd_status(deadline=TIMEOUT_SECONDS).member_id

        def others() -> list[int]:
            return [member.id for member in node.etcd_members(local=True, deadline=TIMEOUT_SECONDS) if member.id != own]

        removed, kept = _call_when_stable(others)
        # A removal that an election interrupted may still have taken effect.
        _call_when_stable(lambda: removed in others() and node.remove_member(removed, deadline=TIMEOUT_SECONDS))

        assert _call_when_stable(others) == [kept]

    @pytest.mark.suite("talos")
    def test_member_that_leaves_stops_etcd_and_deletes_its_data(self, new_talos: Callable[..., TalosDriver]) -> None:
        node = new_talos().open()
        own = node.etcd_status(deadline=TIMEOUT_SECONDS).member_id
        boot_id = _boot_id(node)

        _call_when_stable(lambda: node.leave_cluster(deadline=TIMEOUT_SECONDS))

        assert _wait_for_etcd(node, lambda etcd: etcd.state == "Finished").is_healthy is not True
        assert not node.list_directory(DATA_DIRECTORY, deadline=TIMEOUT_SECONDS)
        assert _boot_id(node) == boot_id
        members = _call_when_stable(lambda: node.etcd_members(local=False, deadline=TIMEOUT_SECONDS))
        assert len(members) == 2
        assert own not in {member.id for member in members}

    def test_last_member_cannot_leave(self, new_talos: Callable[..., TalosDriver]) -> None:
        node = new_talos(nodes=1).open()

        with pytest.raises(EtcdError) as raised:
            node.leave_cluster(deadline=TIMEOUT_SECONDS)

        assert "not enough started members" in raised.value.context["detail"]
        assert node.list_directory(DATA_DIRECTORY, deadline=TIMEOUT_SECONDS)

    @staticmethod
    def wipe(node: TalosAdmin) -> None:
        before = _boot_id(node)
        assert node.reset(["EPHEMERAL"], deadline=TIMEOUT_SECONDS)
        _wait_for_etcd(node, lambda etcd: etcd.state == "Preparing")
        assert _boot_id(node) != before
        assert node.list_directory(DATA_DIRECTORY, deadline=TIMEOUT_SECONDS) == ()


class TestFakeTalosNode(TalosNodeContract, DisruptiveContract):
    @pytest.fixture
    def talos(self) -> TalosDriver:
        return FakeTalosDriver()

    @pytest.fixture
    def new_talos(self) -> Callable[..., TalosDriver]:
        return FakeTalosDriver


class TestClient(TalosNodeContract):
    @pytest.fixture
    def talos(self, shared_talos: TalosSimulator) -> Iterator[TalosDriver]:
        with ExitStack() as stack:
            yield SimulatedTalosDriver(shared_talos, stack)


@pytest.mark.suite("integration")
class TestClientWithDisruptions(DisruptiveContract):
    @pytest.fixture
    def new_talos(self, talos_simulator: Callable[..., TalosSimulator]) -> Iterator[Callable[..., TalosDriver]]:
        with ExitStack() as stack:
            yield lambda **settings: SimulatedTalosDriver(talos_simulator(**settings), stack)
