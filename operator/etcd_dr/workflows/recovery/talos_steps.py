"""Steps on Talos' nodes: looked at, copied, wiped, rebooted and waited for, and the one that begins a new cluster.

- Looking changes nothing, and asks side by side. Only not to get there at all is an error. What a node does not
  answer is left open, with the reason: with os:reader everything is seen; a missing role leaves gaps and says which
  role would fill them.
- A wipe names its partitions and is confirmed by another boot id: a node that merely went away and came back was not
  wiped. What it is compared with is in the preflight's facts, so that a wipe that was cut off is known as such.
- A copy is what lies on the disk. A running etcd writes meanwhile: then its database may not be whole, and the facts
  say so; what a plan builds from is proven by itself.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from etcd_dr import boltdb
from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.database import DATABASE
from etcd_dr.domain.members.observation import Answer
from etcd_dr.domain.nodes.disk_space import shortages
from etcd_dr.domain.nodes.etcd import refuse_forced
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.talos import (
    BOOT_ID_FILE,
    DATA_DIRECTORY,
    RECOVERABLE_STATES,
    SETTLED_STAGES,
    ServiceReport,
    TalosReport,
    is_time_synced,
)
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.candidate import Way
from etcd_dr.domain.recovery.journal import Facts
from etcd_dr.domain.recovery.talos import (
    IN_CONTAINER,
    REPLACE_CONTAINER,
    SAVE_AND_REPLACE_CONTAINERS,
    restart_containers,
)
from etcd_dr.errors import (
    EtcdError,
    Failure,
    MemberTimeout,
    MemberUnreachable,
    NodeFault,
    RecoveryError,
    StreamBroken,
    VerificationFailed,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import TalosActor, TalosFleet, TalosNode
from etcd_dr.workflows.nodes.examine import QUESTIONS
from etcd_dr.workflows.recovery.node_steps import check_this_machine
from etcd_dr.workflows.recovery.source_data import built_directory, save_talos_file
from etcd_dr.workflows.recovery.work import NotYet, Work

PLATFORM = "talos"
_ASKED = (
    "version",
    "machine_type",
    "mounts",
    "etcd_spec",
    "etcd_volume",
    "data_directory",
    "machine_status",
    "time_status",
)
_TRIES = 3
_ALLOTTED = re.compile(r"wal/\d+\.tmp")
_STOPPED_FIRST = "context canceled"  # up to 1.12 a service that is bootstrapped ends as Failed first
_ROUNDS = 4
_UPLOADS = 4
_PIECE_BYTES = 256 << 10
_REFUSED_SECONDS = 120.0
"""How long `not ready yet` is taken for an answer that may change."""
_UNANSWERED = (MemberUnreachable, MemberTimeout, StreamBroken)


@dataclass(frozen=True, slots=True)
class SeenTalosNode:
    """Implements ports.control_plane.SeenNode."""

    name: str
    fleet: TalosFleet
    call_deadline: float

    @property
    def place(self) -> str:
        return f"talos {self.name}"

    def look(self, *, deadline: float) -> NodeReport:
        with closing(self.fleet.open(self.name)) as node:
            return NodeReport.of_talos(look_at(node, name=self.name, deadline=min(deadline / 3, self.call_deadline)))


class SeenTalosNodes:
    """Implements ports.control_plane.SeenControlPlane. Which nodes there are is asked once."""

    platform = PLATFORM

    def __init__(self, fleet: TalosFleet, *, call_deadline: float) -> None:
        self._fleet = fleet
        self._call_deadline = call_deadline

    @cached_property
    def nodes(self) -> Sequence[SeenTalosNode]:
        names = dict.fromkeys(address.removesuffix(":50000") for address in self._fleet.nodes())
        return tuple(SeenTalosNode(name, self._fleet, self._call_deadline) for name in names)


def look_at(node: TalosNode, *, name: str, deadline: float, is_assessed: bool = True) -> TalosReport:
    """Return what a node shows; `deadline` is for each call. Raises EtcdError where its services cannot be asked.

    Steps look again and again, and judge nobody: without `is_assessed` the clock is left out, which dates what the
    log says, and the member list, which takes the whole deadline where there is no quorum.
    """
    services: tuple[ServiceReport, ...] = QUESTIONS["services"](node, deadline)
    etcd = next((service for service in services if service.id == "etcd"), None)
    asked = [*_ASKED, *(["etcd_log"] if etcd else [])]
    if is_assessed and etcd is not None:
        asked += ["clock", *(["members"] if etcd.state == "Running" else [])]

    def answer(question: str) -> Answer[Any]:
        try:
            return Answer(QUESTIONS[question](node, deadline))
        except EtcdError as error:
            return Answer.failed(Failure.of(error))

    with ThreadPoolExecutor(8, thread_name_prefix="look") as pool:
        answers = dict(zip(asked, pool.map(answer, asked), strict=True))
    if "clock" in answers and not answers["clock"].is_known:
        del answers["clock"]  # it dates the log's lines, which ours does nearly as well
    return TalosReport(name, services=Answer(services), **answers)


def look_at_node(work: Work, name: str) -> TalosReport:
    """Return what a node shows now. Raises EtcdError where it cannot be asked."""
    with work.talos(name) as node:
        return look_at(node, name=name, deadline=work.limits.call_deadline, is_assessed=False)


def boot_id(work: Work, name: str) -> str:
    """Return what is another one after each boot (proc(5), random/boot_id). Needs os:admin."""
    with work.talos(name) as node:
        body = node.read_file(BOOT_ID_FILE, limit_bytes=128, deadline=work.limits.call_deadline)
    return body.decode("ascii", "replace").strip()


def service_text(talos: TalosReport) -> str:
    """Return the state of etcd's service, in Talos' own words."""
    return f"etcd is {talos.etcd.state or 'unknown'}: {talos.etcd.text}"


def is_serving(work: Work, name: str, talos: TalosReport) -> bool:
    """Whether etcd serves there with a quorum.

    Talos looks 5 s after a start and then every 20 s, with a read through the quorum. The same is asked here in
    between.
    """
    if talos.etcd.state != "Running":
        return False
    if talos.etcd.is_healthy:
        return True
    try:
        with work.talos(name) as node:
            return bool(node.etcd_members(local=True, deadline=work.limits.call_deadline))
    except EtcdError:
        return False


def has_failed(talos: TalosReport) -> bool:
    return talos.etcd.state == "Failed" and _STOPPED_FIRST not in talos.etcd.text


def preflight(step: steps.TalosPreflight, work: Work) -> Facts:
    """Look for the tool and for room here, and at all nodes at once, and remember their boots. Changes nothing."""
    facts = check_this_machine(step, work)
    with ThreadPoolExecutor(work.limits.parallel_steps, thread_name_prefix="preflight") as pool:
        looks = {name: pool.submit(_check_node, name, step, work) for name in step.nodes}
    return facts | {f"boot_id of {name}": look.result() for name, look in looks.items()}


def _check_node(name: str, step: steps.TalosPreflight, work: Work) -> str:
    """Return the node's boot id. Raises what speaks against the plan there."""
    talos = look_at_node(work, name)
    if talos.machine_type.value in ("init", "worker"):
        raise NodeFault(
            f"the node has machine type {talos.machine_type.value}, but a recovery requires controlplane",
            subject=name,
            next_step=hint(
                "If this node is a worker, remove it from the list of nodes to recover.",
                "On a node of type init, Talos would ignore the snapshot and bootstrap an empty cluster. For such a "
                "node, change machine.type from init to controlplane with this command, then reboot the node:",
                ShellCommand(f"talosctl -n {name} edit machineconfig --mode=staged"),
            ),
        )
    _check_container(name, talos, work)
    if name == step.target:
        _check_room(name, talos, work)
    refuse_forced(talos.launch, node=name)
    return boot_id(work, name)


def _check_container(name: str, talos: TalosReport, work: Work) -> None:
    """Raise NodeFault where the plan wipes or reboots a node that is a container."""
    is_wiped = _is_wiped(name, work)
    is_rebooted = any(isinstance(step, steps.TalosReboot) and step.node == name for step in work.plan.steps)
    if talos.release.is_container and (is_wiped or is_rebooted):
        container = talos.launch.member_name if talos.launch is not None else "NAME"
        instead = SAVE_AND_REPLACE_CONTAINERS if is_wiped else restart_containers([container])
        raise NodeFault(IN_CONTAINER, subject=name, next_step=hint("Nothing has been changed yet.", instead))


def _is_wiped(name: str, work: Work) -> bool:
    return any(isinstance(step, steps.TalosWipe) and step.node == name for step in work.plan.steps)


def _check_room(name: str, talos: TalosReport, work: Work) -> None:
    """Raise NodeFault where the snapshot, or what is restored from it, would have no room on the node."""
    source = work.plan.source
    size = source.plain_size_bytes or 0 if source is not None else 0
    is_wiped = _is_wiped(name, work)
    for short in shortages(talos, source_bytes=size, is_wiped=is_wiped):
        raise NodeFault(
            f"not enough disk space on {short.mounted_on}: the recovery requires {short.needed_bytes} bytes, but "
            f"only {short.free_bytes} bytes {'will be free after the wipe' if is_wiped else 'are free'}",
            subject=name,
            next_step=f"Free disk space on {short.mounted_on}, or give the node a larger disk. Nothing has been "
            "changed yet.",
            context={"free_bytes": short.free_bytes, "needed_bytes": short.needed_bytes},
        )


def _first_boot(work: Work, name: str) -> object:
    """Return the boot id that the preflight saw."""
    return (work.facts_of("talos-preflight") or {}).get(f"boot_id of {name}")


def copy_data(step: steps.TalosCopyData, work: Work) -> Facts:
    """Read every file of the data directory; one that is shorter than it was listed is read again.

    Left out is the room that etcd allots ahead for the next file of its log, 64 MB without an entry
    (wal/file_pipeline.go): it takes as long to read as the log itself.
    """
    sizes: dict[str, int] = {}
    with work.talos(step.node) as node:
        for part in ("snap", "wal"):
            listed = node.list_directory(f"{DATA_DIRECTORY}/member/{part}", deadline=work.limits.call_deadline)
            for row in listed or ():
                name = f"{part}/{row.name.rpartition('/')[2]}"
                if not row.is_directory and not _ALLOTTED.fullmatch(name):
                    sizes[name] = _copy_file(step, work, node, name, at_least=row.size_bytes)
    database = work.place.path("copies", step.node, "snap", "db")
    digest = work.place.digest(database)
    if digest is None:
        raise NodeFault(
            "the node has no database to copy",
            subject=step.node,
            next_step=hint("Check the node:", ShellCommand("etcd-dr doctor")),
        )
    examination = boltdb.examine(database, live_keys=False)
    return {
        "digest": str(digest),
        "size_bytes": sum(sizes.values()),
        "files": len(sizes),
        "copy": str(work.place.path("copies", step.node)),
        "database_is_whole": examination.is_intact,
        "revision": examination.status.current_revision if examination.status else None,
    }


def _copy_file(step: steps.TalosCopyData, work: Work, node: TalosActor, name: str, *, at_least: int) -> int:
    """Return the size of what was read. Raises NodeFault where it stays short: a node does not say so itself."""
    path = work.place.path("copies", step.node, *name.split("/"))
    size = 0
    for _ in range(_TRIES):
        digest, size = save_talos_file(work, node, f"{DATA_DIRECTORY}/member/{name}", path, at_least=at_least)
        if size >= at_least:
            if digest != work.place.digest(path):
                raise NodeFault(
                    f"the local copy of {name} does not match the data read from the node", subject=step.node
                )
            return size
    raise NodeFault(f"received only {size} of {at_least} bytes of {name}", subject=step.node)


def wipe(step: steps.TalosWipe, work: Work) -> Facts:
    """Reset the node where it has data, and return when it has booted anew and waits with an empty data directory."""
    talos = look_at_node(work, step.node)
    boot = boot_id(work, step.node)
    if talos.has_data is False and talos.etcd.state != "Running":
        return {"boot_id": boot, "was_reset": boot != _first_boot(work, step.node)}
    return {"boot_id": reset_and_wait(step.node, step.labels, work, boot=boot), "was_reset": True}


def reset_and_wait(name: str, labels: tuple[str, ...], work: Work, *, boot: str) -> str:
    """Wipe these partitions, wait for another boot than `boot` and return its id.

    Raises NodeFault where the node came back with its data.
    """
    limits = work.limits
    with work.talos(name) as node:
        try:
            node.reset(labels, deadline=limits.change_deadline)
        except (MemberUnreachable, MemberTimeout, StreamBroken) as error:
            work.warn("recovery.reset_unanswered", node=name, error=error)

    def look() -> str:
        now = _next_boot(work, name, after=boot)
        talos = look_at_node(work, name)
        if work.plan.way is Way.REPLACE:
            return now
        if talos.etcd.state not in RECOVERABLE_STATES:
            raise NotYet(f"{name}: {service_text(talos)}")
        if talos.has_data is not False:
            raise NodeFault(
                "the node rebooted, but the reset did not wipe its etcd data",
                subject=name,
                next_step=hint(
                    "Check the node's kernel log:",
                    ShellCommand(f"talosctl -n {name} dmesg | tail -50"),
                    "Then resume the recovery to retry the wipe.",
                ),
                context={"labels": ", ".join(labels)},
            )
        return now

    return work.retry(look, seconds=limits.reboot_deadline)


def _next_boot(work: Work, name: str, *, after: object) -> str:
    """Return the boot id once it is another one."""
    now = boot_id(work, name)
    if not now or now == after:
        raise NotYet(f"{name}: the node has not rebooted")
    return now


def await_ready(step: steps.TalosAwaitReady, work: Work) -> Facts:
    """Return when etcd on every node waits for a cluster, with an empty data directory, and the machine is settled."""

    def look() -> Facts:
        for name in step.nodes:
            talos = look_at_node(work, name)
            if talos.etcd.state not in RECOVERABLE_STATES:
                raise NotYet(f"{name}: {service_text(talos)}")
            if talos.has_data is not False:
                raise NotYet(f"{name}: {DATA_DIRECTORY} is not empty: {service_text(talos)}")
            if talos.stage and talos.stage not in SETTLED_STAGES:
                raise NotYet(f"{name}: the node is in stage {talos.stage}")
            if is_time_synced(talos.time_status.value) is False:
                raise NotYet(f"{name}: the node's clock is not synchronized")
        return {"nodes": len(step.nodes)}

    return work.retry(look, seconds=step.deadline_seconds)


def reboot(step: steps.TalosReboot, work: Work) -> Facts:
    """Reboot a node whose etcd does not run, and return when it has booted anew."""
    limits = work.limits
    first = _first_boot(work, step.node)
    if boot_id(work, step.node) == first:
        with work.talos(step.node) as node:
            node.reboot(deadline=limits.change_deadline)
    found = work.retry(lambda: _next_boot(work, step.node, after=first), seconds=limits.reboot_deadline)
    return {"boot_id": found}


class _State(Enum):
    """How far a node is that is to be restored."""

    HEALTHY = auto()
    RESTORING = auto()
    REMAINS = auto()
    EMPTY = auto()


def bootstrap(step: steps.TalosBootstrap, work: Work) -> Facts:
    """Return when the node serves as the member that was computed. Raises NodeFault with Talos' own reason.

    - Whatever cut off an earlier run, a node is healthy, busy restoring, left with the remains of a failed restore,
      or empty. Remains are wiped: Bootstrap refuses a directory that is not empty, and Talos copies the database into
      it before it checks its hash.
    - Bootstrap comes right after the upload: Talos takes whatever file lies there. It answers before it restores; a
      node that reboots meanwhile forgets that it was to restore, and is bootstrapped again.
    """
    uploads = wipes = 0
    for _ in range(_ROUNDS):
        state = work.retry(lambda: _state(look_at_node(work, step.node), work), seconds=step.deadline_seconds)
        if state is _State.HEALTHY:
            return _served(step, work) | {"uploads": uploads, "wiped_again": wipes}
        boot = boot_id(work, step.node)
        if state is _State.REMAINS:
            wipes += 1
            _refuse_container(step.node, work)
            reset_and_wait(step.node, step.labels, work, boot=boot)
            continue
        if state is _State.EMPTY:
            _check_others(step, work)
            uploads += _upload(step, work)
            if not _call(step, work):
                continue
        work.retry(partial(_check_restored, step, work, boot=boot), seconds=step.deadline_seconds)
    raise NodeFault(
        f"etcd is still not running after {_ROUNDS} bootstrap attempts, possibly because the node keeps rebooting",
        subject=step.node,
        next_step=hint(
            "Check the node and its kernel log:",
            ShellCommand("etcd-dr doctor"),
            ShellCommand(f"talosctl -n {step.node} dmesg | tail -50"),
            "Wait until the node is stable, then resume the recovery.",
        ),
    )


def _refuse_container(name: str, work: Work) -> None:
    """Raise NodeFault for a container with the remains of a failed restore: Talos cannot wipe it."""
    if look_at_node(work, name).release.is_container:
        raise NodeFault(
            "the node has leftover data from a failed restore, and Talos cannot wipe a node that runs in a container",
            subject=name,
            next_step=f"To remove the data, {REPLACE_CONTAINER}. Then resume the recovery.",
        )


def _state(talos: TalosReport, work: Work) -> _State:
    """Return how far the node is. Raises NotYet while it boots or its directory could not be looked at."""
    if talos.has_data is None or not talos.etcd.state:
        raise NotYet(f"{talos.address} is not responding")
    if talos.has_data is False:
        if talos.etcd.state in ("Waiting", "Starting", "Initialized"):
            raise NotYet(f"{talos.address}: {service_text(talos)}")
        return _State.EMPTY
    if is_serving(work, talos.address, talos):
        return _State.HEALTHY
    return _State.REMAINS if has_failed(talos) else _State.RESTORING


def _check_others(step: steps.TalosBootstrap, work: Work) -> None:
    """Raise NodeFault where another node has data: ids follow from the peer URL alone (Talos restores with an empty
    token), and so an unwiped member of an earlier attempt could join this one."""
    for name in step.others:
        talos = look_at_node(work, name)
        if talos.has_data is not False:
            raise NodeFault(
                "cannot bootstrap the new cluster because this node still has etcd data",
                subject=name,
                next_step=hint(
                    "This node was either bootstrapped separately or not wiped. Inspect the node:",
                    ShellCommand("etcd-dr doctor"),
                    "Then create a new plan.",
                ),
                context={"service": service_text(talos)},
            )


def _upload(step: steps.TalosBootstrap, work: Work) -> int:
    """Upload, and again where it breaks off; return how many times it took."""
    database = built_directory(work, step.member) / DATABASE
    size = work.place.size_bytes(database)
    if size is None:
        raise RecoveryError("the snapshot to upload has not been prepared on this machine", subject=work.recovery_id)

    def send() -> None:
        with work.talos(step.node) as node:
            node.upload_snapshot(_pieces(database, work), deadline=work.limits.copy_deadline(size))

    for attempt in range(1, _UPLOADS + 1):
        work.context.raise_if_cancelled()
        try:
            _while_not_ready(send, work)
        except _UNANSWERED as error:
            if attempt == _UPLOADS:
                raise
            work.warn("recovery.upload_broken", node=step.node, error=error)
            work.ports.pause(work.limits.look_again_seconds)
        else:
            return attempt
    raise AssertionError("internal error: the snapshot upload was never attempted")


def _pieces(database: Path, work: Work) -> Iterator[bytes]:
    """Yield the prepared database, then the SHA-256 of it: the trailer that a restore asks for."""
    sha256 = hashlib.sha256()
    with database.open("rb") as file:
        while piece := file.read(_PIECE_BYTES):
            work.context.raise_if_cancelled()
            sha256.update(piece)
            work.context.progress.advance(len(piece))
            yield piece
    yield sha256.digest()


def _call(step: steps.TalosBootstrap, work: Work) -> bool:
    """Call Bootstrap; return whether it was taken. Where that cannot be told, the node is looked at again."""

    def begin() -> None:
        with work.talos(step.node) as node:
            node.bootstrap(recover=True, deadline=work.limits.change_deadline)

    try:
        _while_not_ready(begin, work)
    except EtcdError as error:
        if isinstance(error, _UNANSWERED):
            work.warn("recovery.bootstrap_unanswered", node=step.node, error=error)
        elif error.context.get("reason") != "already-exists":
            raise
        work.ports.pause(work.limits.look_again_seconds)
        return False
    return True


def _while_not_ready(act: Callable[[], None], work: Work) -> None:
    """Act, and again while the node says that it is not ready yet. Raises what it says in the end."""
    clock = work.context.clock
    ends_at = clock.monotonic() + _REFUSED_SECONDS
    while True:
        try:
            return act()
        except EtcdError as error:
            if error.context.get("reason") != "not-ready" or clock.monotonic() >= ends_at:
                raise
        work.ports.pause(work.limits.look_again_seconds)


def _check_restored(step: steps.TalosBootstrap, work: Work, *, boot: str) -> None:
    """Return when etcd is healthy, or when the node rebooted and has to be bootstrapped again."""
    talos = look_at_node(work, step.node)
    if has_failed(talos):
        raise NodeFault(
            f"Talos failed to restore etcd: {talos.etcd.text}",
            subject=step.node,
            next_step="Fix the reported problem, such as a full disk, an incompatible etcd version or a problem "
            "with the etcd image. Then resume the recovery. The recovery will reset this node and retry "
            "the restore. The reset wipes the partition that contains the partially restored data.",
            context={"service_state": talos.etcd.state, "service_text": talos.etcd.text},
        )
    has_forgotten = talos.has_data is False and boot_id(work, step.node) not in ("", boot)
    is_served = is_serving(work, step.node, talos)
    if not is_served and not (has_forgotten and _state(talos, work) is _State.EMPTY):
        raise NotYet(f"{step.node}: {service_text(talos)}")


def _served(step: steps.TalosBootstrap, work: Work) -> Facts:
    """Return what serves there. Raises VerificationFailed where it is not the member that the plan computed."""
    with work.talos(step.node) as node:
        status = node.etcd_status(deadline=work.limits.call_deadline)
    member_id = id_text(status.member_id)
    expected = {each.id for each in work.plan.expected.members} if work.plan.expected is not None else set()
    if expected and member_id not in expected:
        raise VerificationFailed(
            f"the node is running member {member_id}, but the plan expects {', '.join(sorted(expected))}",
            subject=step.node,
            next_step=hint(
                "A different cluster is running on this node. Inspect the node before you wipe anything:",
                ShellCommand("etcd-dr doctor"),
                "Then create a new plan.",
            ),
        )
    return {"member_id": member_id, "raft_term": status.raft_term, "database_bytes": status.db_size_bytes}
