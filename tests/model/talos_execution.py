"""Runs a plan with the real step handlers on the nodes of a `TalosHarness`."""

from __future__ import annotations

import threading
from dataclasses import replace
from functools import partial
from pathlib import Path

import crc32c

from etcd_dr.adapters.journal import DirectoryJournal, LocalWorkDirectories
from etcd_dr.domain.cluster import compute_cluster_id, compute_member_id
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.talos.node_state import DATABASE_FILE
from etcd_dr.domain.talos.steps import config_steps
from etcd_dr.ports.programs import MemberRestoreRequest
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome, run_plan
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits, RecoveryPorts
from etcd_dr.workflows.talos.access import TalosAccess
from fakes.member_log import MemberLogFile, bytes_field, varint_field, wal_frame
from fakes.restorer import FakeRestorer
from fakes.talos import UPLOAD_PATH
from model.talos_observation import CONFIG_FILE, TalosHarness, member_entry
from model.truth import World, majority

_CHECKSUM_BYTES = 32


class _SingleMemberRestorer(FakeRestorer):
    """Builds a data directory that passes the verification, provided that the revision is not bumped."""

    def _create_data_directory(self, request: MemberRestoreRequest) -> None:
        super()._create_data_directory(request)
        member_id = compute_member_id(request.peer_urls, request.token)
        ids = varint_field(1, member_id) + varint_field(2, compute_cluster_id([member_id]))
        metadata = varint_field(1, 1) + varint_field(2, crc32c.crc32c(ids)) + bytes_field(3, ids)
        member = request.data_dir / "member"
        (member / "snap" / "db").write_bytes(request.source.read_bytes()[:-_CHECKSUM_BYTES])
        (member / "wal").mkdir()
        (member / "wal" / MemberLogFile().name).write_bytes(wal_frame(varint_field(1, 4)) + wal_frame(metadata))


class TalosExecution(TalosHarness):
    """Nodes that form a cluster after a bootstrap. While the recovery waits, empty nodes join a cluster with quorum."""

    def __init__(self, world: World, directory: Path) -> None:
        super().__init__(world, lost=[name for name, machine in world.machines.items() if machine.is_destroyed])
        self.directory = directory
        self.restorer = _SingleMemberRestorer()
        self.nodes = {name: self.node(name) for name in (*world.machines, *sorted(world.spares))}
        self.nodes = {name: node for name, node in self.nodes.items() if not node.is_off}
        self._lock = threading.Lock()
        for name, node in self.nodes.items():
            node.on_restore = partial(self._found_cluster, name)

    def nodes_that_received(self, *calls: str) -> set[str]:
        return {name for name, node in self.nodes.items() if set(calls) & set(node.calls)}

    def run(self, plan: Plan) -> RecoveryOutcome:
        ports = RecoveryPorts(
            tools=replace(self.ports, restorer=self.restorer),
            etcd=None,
            access=TalosAccess(
                self.fleet,
                read_config_files=lambda: {CONFIG_FILE: self.config_file.encode()} if config_steps(plan.steps) else {},
            ),
            pause=self._pause,
            journal=DirectoryJournal(self.directory),
            workspaces=LocalWorkDirectories(self.directory),
            limits=RecoveryLimits(poll_interval_seconds=20.0, reboot_deadline=60.0),
        )
        return run_plan(plan, ports, by="me@here", read_facts=lambda: plan.facts)

    def _found_cluster(self, name: str) -> None:
        node = self.nodes[name]
        member_id = compute_member_id(member_entry(name, 0).peer_urls, "")
        node.store_data(node.files[UPLOAD_PATH][0][:-_CHECKSUM_BYTES])
        node.serve(member_id, (member_entry(name, member_id),), leader_id=member_id)

    def _pause(self, seconds: float) -> None:
        with self._lock:
            self.clock.advance(seconds)
            for name, node in self.nodes.items():
                if node.reports[0].state == "Preparing" and not (node.is_blank or node.is_off):
                    self._join(name)

    def _join(self, name: str) -> None:
        serving = [node for node in self.nodes.values() if node.reports[0].is_healthy]
        peer = min(serving, key=lambda node: len(node.members), default=None)  # Only one fake node sees a removal.
        if peer is None or len(serving) < majority(len(peer.members)):
            return
        joiner = member_entry(name, 100 + len(serving))
        members = (*(member for member in peer.members if member.name != name), joiner)
        self.nodes[name].store_data(peer.files[DATABASE_FILE][0])
        self.nodes[name].serve(joiner.id, members, leader_id=peer.status.leader_id)
        self.nodes[name].status = replace(peer.status, member_id=joiner.id)
        for node in serving:
            node.members = members
