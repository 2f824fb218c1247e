"""What a look at control plane nodes showed: frozen, whole, and without an opinion.

- The doctor, recoveries and upgrades read the same `NodeReport`. What it means is said by domain/health/findings and
  domain/recovery.
- Nodes are read over a shell (static pods, units, processes of this machine) or through Talos' machine API: then
  `talos` has its answers as they came.
- What could not be found out is None, NOT_ASKED or empty, never a guess; where "there is none" is a fact, it is a
  value of its own.
- Ids are etcd's integers, sizes bytes, paths the node's own, times aware UTC by our clock where not said otherwise;
  settings go by the names of etcd's flags, texts of Talos are Talos' own.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from etcd_dr.domain.members.member_records import MemberRecords
from etcd_dr.domain.members.observation import NOT_ASKED, Answer, ClockReading
from etcd_dr.domain.nodes.etcd import ConfigFault, DataState, Launch, MissingDisk
from etcd_dr.domain.nodes.owners import Owner
from etcd_dr.domain.nodes.statefulset import StatefulSetReport
from etcd_dr.domain.nodes.talos import DATA_DIRECTORY, TalosReport, mapping
from etcd_dr.domain.stored_membership import StoredMembers, raft_members_in_log
from etcd_dr.errors import Failure

_IMAGE_TAG = re.compile(r":v?(\d+\.\d+\.\d+[^@]*)")
_SHELL_WORDS = frozenset(";|&<>$*^")


@dataclass(frozen=True, slots=True)
class PodManifest:
    """One file of the kubelet's manifests directory. `problem` says why it cannot be read, empty where it can."""

    file: str
    pod: str = ""
    program: str = ""
    image: str = ""
    settings: Mapping[str, str] = field(default_factory=dict)
    problem: str = ""

    @property
    def is_etcd(self) -> bool:
        return self.program == "etcd" or self.pod == "etcd"


@dataclass(frozen=True, slots=True)
class UnitState:
    """What systemd says of a unit; `active` as systemd has it: active, failed, inactive, activating."""

    name: str
    exists: bool
    active: str = ""
    result: str = ""
    restarts: int = 0


@dataclass(frozen=True, slots=True)
class ContainerStatus:
    """One container of the runtime. `attempt` counts from 0 how often the kubelet started it anew."""

    name: str
    state: str
    attempt: int = 0

    @property
    def is_running(self) -> bool:
        return self.state in ("CONTAINER_RUNNING", "running")


@dataclass(frozen=True, slots=True)
class PathStatus:
    """One path. `kind` is stat's: directory, regular file; empty: it is not there. `owner` and `group` are numbers."""

    path: str
    kind: str = ""
    owner: int = 0
    group: int = 0
    mode: int = 0
    size_bytes: int = 0

    @property
    def exists(self) -> bool:
        return bool(self.kind)


@dataclass(frozen=True, slots=True)
class DiskRoom:
    """The file system of the data directory. Inodes are None where it has no fixed number of them, as btrfs."""

    free_bytes: int
    total_bytes: int
    free_inodes: int | None = None
    total_inodes: int | None = None
    filesystem: str = ""


@dataclass(frozen=True, slots=True)
class HostCertificate:
    """A certificate in a file of the node. `flag` is the one that names it to etcd; `names` are DNS names and addresses."""

    path: str
    flag: str
    subject: str
    not_before: datetime
    not_after: datetime
    names: frozenset[str] = frozenset()
    key_id: str = ""
    issuer_key_id: str = ""
    is_authority: bool = False


@dataclass(frozen=True, slots=True)
class NodeReport:
    """What one node told, whoever asked: a recovery asks for less than the doctor.

    - The way there: `login` is a command that leads there, to put a command behind; `needs_sudo`: not as root.
      `failure`: why it did not answer, or not to the end; `silent_at` is the question that it stopped at.
    - The machine: `clock` is the one by which it dates its log, `addresses` are its own. `holders` say which program
      listens on a port, where that is known.
    - How it starts etcd: `etcd` None: that is not known, and nothing follows from defaults. `why_unknown` says why,
      and `config_fault` where a --config-file is to blame. `etcd_version` is what its program or image says.
      `settings_file` and `log_file` are etcd's where plain files hold them, and no manifest, unit or journal does.
      `certificates` and `files` are those that it is started with.
    - What runs: `is_running`: an etcd as this node is meant to start it; None: not known. `writers` are what a
      recovery keeps from writing to etcd, such as kube-apiserver, in the order in which they are stopped, and whether
      they run. `fences` are files by which a recovery keeps something stopped.
    - Its data: `data` None: it could not be looked at, or it is on the `missing_disk`. `data_paths` are that
      directory and what is in it, `fixed` a mount point in the place of one that a recovery has to rename. `records`
      is what the member's next start will go by.
    - The kubelet and its pods: `elsewhere` are manifests of etcd outside of the kubelet's directory.
    - `talos` has the answers of a Talos node, of which this is what recoveries go by. `pods` is the StatefulSet
      whose pod this node is, and `owners` are what else writes that set or its data.
    """

    name: str
    place: str = ""
    login: str = ""
    needs_sudo: bool = False
    failure: Failure | None = None
    silent_at: str = ""

    hostname: str = ""
    clock: ClockReading | None = None
    addresses: frozenset[str] = frozenset()
    has_swap: bool = False
    listening: frozenset[int] | None = None
    holders: Mapping[int, str] = field(default_factory=dict)

    etcd: Launch | None = None
    etcd_version: str | None = None
    why_unknown: str = ""
    config_fault: ConfigFault | None = None
    settings_file: str = ""
    log_file: str = ""
    certificates: tuple[HostCertificate, ...] = ()
    files: tuple[PathStatus, ...] = ()

    is_running: bool | None = None
    process_uid: int | None = None
    unit: UnitState | None = None
    log_tail: tuple[str, ...] = ()
    writers: Mapping[str, bool] = field(default_factory=dict)
    fences: tuple[str, ...] = ()

    data: DataState | None = None
    missing_disk: MissingDisk | None = None
    disk: DiskRoom | None = None
    data_paths: tuple[PathStatus, ...] = ()
    fixed: str = ""
    records: MemberRecords | None = None

    manifests: Answer[tuple[PodManifest, ...]] = NOT_ASKED
    manifests_dir: str = ""
    static_pod_path: str = ""
    elsewhere: tuple[str, ...] = ()
    kubelet: UnitState | None = None
    kubelet_log: tuple[str, ...] = ()
    runtime_units: tuple[UnitState, ...] = ()
    containers: Answer[tuple[ContainerStatus, ...]] = NOT_ASKED
    apiserver_runs: bool | None = None

    talos: TalosReport | None = None
    pods: StatefulSetReport | None = None
    owners: tuple[Owner, ...] = ()

    @property
    def answers(self) -> bool:
        """Whether it answered anything at all."""
        return self.failure is None or bool(self.hostname)

    @classmethod
    def of_talos(cls, talos: TalosReport) -> NodeReport:
        """Return a Talos node as recoveries see nodes of every platform.

        - An answer that is missing leaves a gap, never a guess; `why_unknown` says why.
        - The cluster id in a data directory is not told: Talos' cluster is known by its authority (adapters/talos),
          which is the same before and after a recovery, and so is no evidence here.
        """
        launch = talos.launch
        mount = talos.mount(DATA_DIRECTORY if talos.has_etcd_volume else "/var")
        image = _IMAGE_TAG.search(str(mapping(talos.etcd_spec.value).get("image") or ""))
        return cls(
            talos.address,
            is_running=talos.etcd.state in ("Running", "Stopping") if talos.etcd.state else None,
            etcd=launch,
            etcd_version=image[1] if image and launch is not None else None,
            data=talos.data_directory.value,
            disk=DiskRoom(mount.available_bytes, mount.size_bytes) if mount is not None else None,
            log_tail=tuple((talos.etcd_log.value or "").splitlines()),
            why_unknown="; ".join(talos.problems),
            clock=talos.clock.value,
            talos=talos,
        )

    @property
    def problem(self) -> str:
        """Why it is not known how it starts etcd, or what its data is; empty where both are."""
        return str(self.missing_disk or self.why_unknown)

    @property
    def why_no_launch(self) -> str:
        """Why it is not known how this node starts etcd, as a clause; for a report whose `etcd` is None."""
        if self.problem:
            return f"cannot determine how {self.name} starts etcd: {self.problem}"
        return f"no etcd startup configuration was found on {self.name}"

    @property
    def stored_members(self) -> StoredMembers | None:
        """What its database says of the members, None where that was not read. Whom raft counts, its log may tell instead."""
        data = self.data
        if data is None or data.peek is None or not data.peek.members:
            return None
        stored = StoredMembers.of(data.peek.members, data.peek.raft, own_id=data.member_id)
        if stored.raft is not None or data.member_id is None:
            return stored
        in_log = raft_members_in_log(self.log_tail, own_id=data.member_id)
        return StoredMembers.of(data.peek.members, in_log, own_id=data.member_id)

    @property
    def etcd_manifests(self) -> tuple[PodManifest, ...]:
        return tuple(m for m in self.manifests.value or () if m.is_etcd)

    def container(self, name: str) -> ContainerStatus | None:
        """Return the newest container of that name."""
        found = [c for c in self.containers.value or () if c.name == name]
        return max(found, key=lambda c: (c.attempt, c.is_running), default=None)

    @property
    def attempts(self) -> int:
        """How often the kubelet or systemd started etcd anew, as far as it is known."""
        container = self.container("etcd")
        if container is not None:
            return container.attempt
        if self.pods is not None:
            return int(self.pods.status(self.name).get("restartCount", 0))
        return self.unit.restarts if self.unit is not None else 0

    def command(self, words: str) -> str:
        """Return a command that runs `words` on this node with root's rights."""
        if self.needs_sudo:
            words = f"sudo sh -c {shlex.quote(words)}" if _SHELL_WORDS & set(words) else f"sudo {words}"
        return f"{self.login} {shlex.quote(words)}" if self.login else words


@dataclass(frozen=True, slots=True)
class NodeAccess:
    """The result of logging in to one node. `place` describes the connection, such as `ssh admin@10.0.0.1`."""

    name: str
    place: str
    failure: Failure | None = None
