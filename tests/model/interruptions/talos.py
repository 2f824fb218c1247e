"""Shows a `World` through the Talos API. As on Talos, an empty node joins any cluster that has quorum."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial

from builders.planning import LogLine
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.talos import node_state as talos
from etcd_dr.domain.talos.steps import config_steps
from etcd_dr.errors import MemberTimeout
from etcd_dr.workflows.recovery.inspection.assess import AssessPorts
from etcd_dr.workflows.talos.access import TalosAccess
from etcd_dr.workflows.talos.assess import TalosEvidenceReader
from etcd_dr.workflows.talos.config_files import parse_user_config
from etcd_dr.workflows.talos.member_data import read_talos_data
from etcd_dr.workflows.talos.node_steps import ReadOnlyTalosControlPlane
from fakes.member_log import MemberLogFile
from fakes.talos import UPLOAD_PATH, FakeFleet, FakeTalosNode, make_talos_observer
from fakes.toolset import FakeToolset
from model.interruptions.site import Site
from model.interruptions.world import Data, Harm, Machine, initial_members, read_database, restored_log
from model.talos_observation import CONFIG_FILE, machine_config, talos_ca_id, talos_toolset
from model.truth import ADDRESSES


class TalosSite(Site):
    @cached_property
    def fleet(self) -> _Fleet:
        return _Fleet(self)

    @property
    def ports(self) -> FakeToolset:
        return replace(talos_toolset(self, self.fleet), layout=self.layout)

    def add_machine(self, name: str, host: str) -> Machine:
        machine = super().add_machine(name, host)
        self.fleet.add_machine(machine)
        return machine

    def add_blank_machine(self, name: str) -> None:
        machine = self.add_machine(name, ADDRESSES[name])
        self.fleet.open(machine.host).is_blank = True
        self.configured.append(machine)
        self.new.append(machine)

    def node_name(self, machine: Machine) -> str:
        return machine.host

    def assess_ports(self) -> AssessPorts:
        return AssessPorts(
            context=self.context,
            observer=make_talos_observer(self.fleet, clock=self.clock),
            connector=self.ports.connector,
            control_plane=ReadOnlyTalosControlPlane(self.fleet, call_deadline=5.0),
            evidence_reader=TalosEvidenceReader(
                read_configs=lambda _: [parse_user_config(CONFIG_FILE, machine_config().encode()).stored],
                read_data=partial(read_talos_data, dependencies=self.ports, cache={}),
            ),
        )

    def platform_ports(self, plan: Plan) -> Mapping[str, object]:
        files = {CONFIG_FILE: machine_config().encode()} if config_steps(plan.steps) else {}
        return {"etcd": None, "access": TalosAccess(self.fleet, read_config_files=lambda: files)}

    def pass_time(self, seconds: float) -> None:
        with self.world.lock:
            super().pass_time(seconds)
            for machine in self.configured:
                node = self.fleet.open(machine.host)
                is_waiting = machine.data is None and not (machine.is_off or node.is_blank or node.has_left)
                if is_waiting and self.world.serving:
                    self.world.join(machine, self.world.serving[0])


class _Fleet(FakeFleet):
    """Lists only the configured machines, although it can connect to all of them."""

    def __init__(self, site: TalosSite) -> None:
        super().__init__(0)
        self.cluster_id = talos_ca_id()
        self._site = site

    def add_machine(self, machine: Machine) -> None:
        template = self.add(machine.name, machine.host)
        spec = {"name": machine.name, "advertisedAddresses": [machine.host], "image": "etcd:v3.5.30"}
        template.publish(talos.ETCD_SPEC, "etcd", spec)
        template.publish(talos.MACHINE_STATUS, "machine", {"stage": "booting"})
        template.publish(talos.MACHINE_CONFIG, "v1alpha1", machine_config())
        self._nodes[template.address] = _Node(self._site, machine, template)

    def nodes(self) -> Sequence[str]:
        return [f"{machine.host}:50000" for machine in self._site.configured]

    def open(self, address: str) -> FakeTalosNode:
        node = super().open(address)
        node.load()
        return node


class _Node(FakeTalosNode):
    """Loads the machine's state before each call of the fake node, and applies each change to the machine."""

    def __init__(self, site: TalosSite, machine: Machine, template: FakeTalosNode) -> None:
        super().__init__(**vars(template) | {"on_restore": self._restore})
        self._site = site
        self._world = site.world
        self._machine = machine
        self._loaded: object = None
        self._written: Data | None = None
        self.has_left = False

    def _start_call(self, call: str, *, is_sensitive: bool = False) -> None:
        self.load()
        super()._start_call(call, is_sensitive=is_sensitive)

    def load(self) -> None:
        machine = self._machine
        with self._world.lock:
            leader = self._world.leader_of(machine.data.log) if machine.data else None
            state = (vars(machine).copy(), leader, self._world.term)
            if state != self._loaded:
                self._loaded = state
                self.is_off = machine.is_off
                self._load_files(machine.data)
                self._load_service(leader)

    def _load_files(self, data: Data | None) -> None:
        if data is None:
            self.directories = {talos.DATA_DIRECTORY: ()}
            self.files = {path: body for path, body in self.files.items() if "/member/" not in path}
        elif data != self._written:
            wal = MemberLogFile(first=data.log.database.applied_index, sequence=1, member_id=data.member_id)
            wal.entry(b"")
            database = bytes(len(data.log.file)) if data.is_damaged else data.log.file
            self.store_data(database, wal=wal.committed_bytes(), written_at=self._site.clock.now())
        self._written = data
        self.etcd_log = LogLine.DATABASE_PAGES_DAMAGED if data and data.is_damaged else ""

    def _load_service(self, leader: Machine | None) -> None:
        machine = self._machine
        if machine.data is None:
            self.stop_etcd(*(("Finished", "Service finished") if self.has_left else ("Preparing", "Running pre state")))
            return
        if not machine.is_running:
            self.stop_etcd("Failed", "etcd exited")
            return
        log = machine.data.log
        leader_id = leader.data.member_id if leader and machine.responds else 0
        self.serve(machine.data.member_id, log.members, leader_id=leader_id)
        self.alarms = log.alarms
        self.status = replace(
            self.status,
            raft_term=self._world.term,
            raft_index=log.database.applied_index,
            raft_applied_index=log.database.applied_index,
            errors=tuple(f"memberID:{alarm.member_id} alarm:{alarm.kind} " for alarm in log.alarms),
        )
        if machine.is_starting:
            self.fail("EtcdStatus", MemberTimeout("EtcdStatus request timed out"))
        # Talos sends this request to any member.
        self.failures.pop("EtcdMemberList through quorum", None)
        if leader is None:
            self.fail("EtcdMemberList through quorum", MemberTimeout("EtcdMemberList request timed out"))

    def _restore(self) -> None:
        machine = self._machine
        [member] = initial_members({machine.name: machine.as_member(0).peer_urls}, token="")
        log = restored_log(read_database(self.files[UPLOAD_PATH][0]), [member])
        with self._world.lock:
            # Talos does not report the cluster ID, so the model can use it to distinguish repeated restores.
            log = replace(log, cluster_id=len(self._world.truth.creators) + 1)
            self._world.truth.creators[log.cluster_id] = self._site.recovery_id
            self._boot_with(Data(log, member.id), Harm.DESTROY, "bootstrap")

    def reset(self, labels: Sequence[str], *, deadline: float) -> str:
        with self._world.lock:
            actor = super().reset(labels, deadline=deadline)
            self._boot_with(None, Harm.DESTROY, "reset")
            return actor

    def reboot(self, *, deadline: float) -> str:
        with self._world.lock:
            actor = super().reboot(deadline=deadline)
            self._boot_with(self._machine.data, Harm.STOP, "reboot")
            return actor

    def _boot_with(self, data: Data | None, harm: Harm, call: str) -> None:
        has_effect = self._machine.is_running or self._machine.data != data
        self._world.record(harm, call, self._machine, has_effect=has_effect)
        self._machine.data = data
        self._machine.is_running = True
        self.has_left = False
        self._world.settle()
        self._loaded = None

    def leave_cluster(self, *, deadline: float) -> None:
        with self._world.lock:
            self.etcd_members(local=True, deadline=deadline)  # Fails without quorum.
            super().leave_cluster(deadline=deadline)
            machine = self._machine
            self._world.record(Harm.DESTROY, "leave", machine)
            remaining = tuple(member for member in machine.data.log.members if member.id != machine.data.member_id)
            self._world.set_members(machine.data.log, remaining)
            machine.data = None
            self.has_left = True
            self._world.settle()
            self._loaded = None

    def remove_member(self, member_id: int, *, deadline: float) -> None:
        with self._world.lock:
            self.etcd_members(local=True, deadline=deadline)  # Fails without quorum.
            super().remove_member(member_id, deadline=deadline)
            self._world.record(Harm.DESTROY, "remove_member", self._machine)
            self._world.set_members(self._machine.data.log, self.members)

    def disarm_alarms(self, *, deadline: float) -> None:
        with self._world.lock:
            self.etcd_members(local=True, deadline=deadline)  # Fails without quorum.
            super().disarm_alarms(deadline=deadline)
            self._world.commit(replace(self._machine.data.log, alarms=()))
