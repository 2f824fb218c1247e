"""Writes to a healthy cluster, backs it up, and then injects the faults of a disaster."""

from __future__ import annotations

import contextlib
import signal
import tempfile
from pathlib import Path
from random import Random

from robustness.cluster import ELECTION_SECONDS, Cluster, bootstrap
from robustness.disk_faults import DISK_FAULTS, save_disk
from robustness.environment import Environment, create_config
from robustness.evidence import collect_evidence
from robustness.ledger import describe
from robustness.program import Program
from robustness.properties import check_wanted_data_is_kept
from robustness.scenario import Disaster
from robustness.stores import Store
from robustness.transcript import HarnessError, poll, wait_for
from robustness.workload import Workload


def inject(env: Environment, disaster: Disaster, random: Random) -> None:
    env.transcript.count("disasters", disaster.shape, repr(disaster))
    for name, faults in disaster.members.items():
        for fault in faults:
            env.transcript.count("member faults", fault, name)
    workload = Workload(env.ledger, list(env.cluster.members), random)
    workload.write(random.randint(5, 15))
    if disaster.rewrites_all_keys:
        workload.rewrite_all_keys()
    operator = env.program.start("operator") if env.has_change_log else None
    if operator:
        _wait_until_recorded(env, workload, keep_writing=True)
    _run_normally(env, disaster, workload, random)
    if operator:
        _wait_until_recorded(env, workload, keep_writing=False)
        workload.write(random.choice([0, 3]))
    _crash(env, disaster, workload)
    if operator:
        operator.send_signal(signal.SIGKILL)
        operator.finish(env.program.timeout)
    env.ledger.wanted = workload.head
    env.transcript.note(f"the last acknowledged write is {describe(workload.head)}, at revision {workload.revision}")
    _damage_members(env, disaster, random)
    if disaster.members_with("bootstrap", "reuse"):
        _bootstrap_again(env, disaster, workload.revision, random)
    for name, fault in disaster.stores:
        _damage_store(env, next(store for store in env.stores if store.name == name), fault, disaster, random)
    if not disaster.asks_for_rollback:
        run_scheduled_jobs(env, disaster.aftermath)


def run_scheduled_jobs(env: Environment, jobs: list[str]) -> None:
    """Take snapshots and prune, as the operator would. The store may reject a snapshot."""
    for job in jobs:
        if job == "snapshot":
            outcome = "saved" if env.program.run("snapshot", "save").status == 0 else "rejected"
            env.transcript.count("scheduled jobs", f"snapshot {outcome}")
            continue
        before = collect_evidence(env)
        env.program.run("snapshot", "prune", "--keep-last", "1", "--yes")
        env.transcript.count("scheduled jobs", "prune")
        check_wanted_data_is_kept(env, before, collect_evidence(env))


def _save_snapshot(program: Program) -> None:
    result = program.save_snapshot()
    if result.status != 0:
        raise HarnessError(f"cannot save a snapshot of the healthy cluster: {result.summary}")


def _wait_until_recorded(env: Environment, workload: Workload, *, keep_writing: bool) -> None:
    """Wait for the change log. The recording starts with a snapshot, so its first segment needs a later write."""
    store = env.stores[0]
    revision = workload.revision

    def is_recorded() -> bool:
        return any(int(path.name.split("-")[1]) >= revision for path in store.segments())

    if keep_writing:
        wait_for(lambda: workload.write(1) or poll(is_recorded, 1.5), "the change log to start")
    elif not poll(is_recorded, 5):
        env.transcript.note("the change log is behind, for example because of a compaction")


def _run_normally(env: Environment, disaster: Disaster, workload: Workload, random: Random) -> None:
    """Alternate between writes and the events before the crash, so that each copy of the data has a different age."""
    events = [("snapshot", "")] * (disaster.snapshots - env.has_change_log)
    events += [("fall-behind", name) for name in disaster.members_with("fall-behind")]
    if reused := disaster.members_with("reuse"):
        # The copies must have the same age to form a cluster, and be older than a snapshot for the store to show a loss.
        workload.wait_until_flushed()
        for name in reused:
            save_disk(env.cluster[name])
        workload.write(random.randint(3, 12))
    events += [("save-disk", name) for name in disaster.members_with("roll-back") if name not in reused]
    if disaster.compacts:
        events.append(("compact", ""))
    random.shuffle(events)
    for event, name in events:
        env.transcript.note(f"{event} {name} at {describe(workload.head)}, revision {workload.revision}")
        if event == "snapshot":
            _save_snapshot(env.program)
        elif event == "compact":
            env.transcript.count("workload", "compaction")
            workload.compact()
        elif event == "save-disk":
            workload.wait_until_flushed()
            save_disk(env.cluster[name])
        else:
            workload.wait_until_flushed()
            env.cluster[name].kill()
            workload.members.remove(env.cluster[name])
        workload.write(random.randint(3, 12))
    workload.write(random.randint(1, 5))


def _crash(env: Environment, disaster: Disaster, workload: Workload) -> None:
    workload.wait_until_flushed()
    if disaster.writes_until_crash:
        env.transcript.count("workload", "writes until the crash")
    with workload.in_background() if disaster.writes_until_crash else contextlib.nullcontext():
        for name in disaster.members_with("freeze"):
            env.cluster[name].send_signal(signal.SIGSTOP)
        for name in disaster.members_with("kill"):
            env.cluster[name].kill()


def _damage_members(env: Environment, disaster: Disaster, random: Random) -> None:
    for name, faults in disaster.members.items():
        member = env.cluster[name]
        for fault in faults:
            if fault in DISK_FAULTS:
                DISK_FAULTS[fault](member, random)
        member.is_destroyed = "destroy" in faults
        member.set_accessible(not member.is_destroyed and "inaccessible" not in faults)
    for name in disaster.members_with("restart"):
        member = env.cluster[name]
        member.start()
        # Without a quorum, a member that survives its damage neither exits nor responds.
        poll(lambda member=member: not member.is_running or member.read(), 4 * ELECTION_SECONDS)


def _bootstrap_again(env: Environment, disaster: Disaster, old_revision: int, random: Random) -> None:
    """Start the members without the cluster's data, on empty disks or on old copies, and write to them."""
    members = [env.cluster[name] for name in disaster.members_with("bootstrap", "reuse")]
    bootstrap(members)
    workload = Workload(env.ledger, members, random)
    # After an earlier recovery, the bumped revision is out of reach.
    workload.write(max(1, round(min(old_revision - 1, 100) * disaster.new_cluster_size_ratio)))
    workload.wait_until_flushed()
    env.transcript.note(f"the new cluster is at {describe(workload.head)}, revision {workload.revision}")
    for name in disaster.members_with("stop-again"):
        env.cluster[name].kill()


def _damage_store(env: Environment, store: Store, fault: str, disaster: Disaster, random: Random) -> None:
    detail: str | None = ""
    if fault == "lose-store":
        # A recovery needs one writable store for its journal, so the user replaces the last store with an empty one.
        others_exist = any(other.directory.exists() for other in env.stores if other is not store)
        store.lose(keep_directory=random.random() < 0.5 or not others_exist)
    elif fault == "foreign-store":
        store.lose(keep_directory=True)
        _save_foreign_snapshot(env, store, disaster.foreign_members, random)
        store.mark_foreign()
    else:
        detail = store.inject(fault, random)
    if detail is not None:
        env.transcript.count("store faults", fault, f"{store.name} {detail}")


def _save_foreign_snapshot(env: Environment, store: Store, names: list[str], random: Random) -> None:
    directory = Path(tempfile.mkdtemp(prefix="foreign-", dir=env.directory))
    address = env.cluster.members[0].address
    cluster = Cluster(names, directory / "nodes", etcd=env.settings.etcd, address=address, first_port=4050)
    try:
        bootstrap(cluster.members)
        Workload(env.ledger, cluster.members, random, is_foreign=True).write(random.choice([5, 70]))
        config = create_config(directory, cluster, [store], env.settings)
        _save_snapshot(Program(directory, config, env.transcript, timeout=env.program.timeout))
    finally:
        cluster.kill()
