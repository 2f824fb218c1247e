"""Keeps a recovery from wiping nodes on trust if their Talos release is newer than etcd-dr knows.

After each wipe, the node must reach a state that the known releases have. The last data is wiped only after another
wiped node has waited for a cluster in such a state. Otherwise, the user decides.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from enum import StrEnum

from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.talos.advice import talosctl, wipe_etcd_command
from etcd_dr.domain.talos.checks import UNTESTED_RELEASE
from etcd_dr.domain.talos.node_state import NEWEST_KNOWN_MINOR, TalosReport
from etcd_dr.domain.talos.steps import TalosBootstrap, TalosWipe, config_steps
from etcd_dr.errors import MemberTimeout
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.steps.data_directories import built_directory
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.talos.node_steps import inspect_talos_node

_STATE_FACT = "state_after_wipe"
_SETTLE_SECONDS = 120.0


class _State(StrEnum):
    WAITING = "waiting"
    JOINED = "joined"
    UNKNOWN = "unknown"


def observe_wiped_node(step: TalosWipe, execution: RecoveryExecution) -> StepFacts:
    """Return the state that the node reaches, if a later wipe depends on it."""
    if not any(isinstance(later, TalosWipe) and later.phase > step.phase for later in execution.plan.steps):
        return {}
    was_unknown = False

    def check() -> _State:
        nonlocal was_unknown
        talos = inspect_talos_node(execution, step.node)
        if talos.is_waiting_for_cluster:
            return _State.WAITING
        if talos.has_data and talos.etcd.state == "Running":
            # Stopping now leaves the old cluster serving, which the next wipes would end.
            is_known = talos.membership_phase in ("learner", "member") and not was_unknown
            return _State.JOINED if is_known else _State.UNKNOWN
        is_starting = talos.launch is None or bool(talos.etcd.state) or talos.membership_phase == "preparing"
        was_unknown |= talos.is_empty and not is_starting
        raise ConditionNotMet(f"{step.node}: {talos.etcd_summary}")

    try:
        state = execution.retry(check, seconds=min(_SETTLE_SECONDS, execution.limits.reboot_deadline))
    except MemberTimeout:
        state = _State.UNKNOWN
    return {_STATE_FACT: state.value}


def find_release_risks(reports: Mapping[str, TalosReport], execution: RecoveryExecution) -> list[Risk]:
    """Return the risk of the next wipes. `reports` has every node that the plan wipes."""
    position = execution.position
    pending = [step for step in position.pending if isinstance(step, TalosWipe)]
    next_nodes = {step.node for step in pending if step.phase == pending[0].phase}
    with_data = {name for name, talos in reports.items() if talos.has_data is not False}
    untested = [reports[name] for name in sorted(next_nodes & with_data) if not reports[name].release.is_known]
    if not untested or execution.plan.expected is None or UNTESTED_RELEASE in execution.consents:
        return []

    states = {}
    for step in position.done:
        if state := position.progress.facts[step.id].get(_STATE_FACT):
            states[step.node] = _State.WAITING if reports[step.node].is_waiting_for_cluster else _State(str(state))
    if unknown := [name for name, state in states.items() if state is _State.UNKNOWN]:
        problem = (
            f"after its wipe, {unknown[0]} was in a state that etcd-dr does not know. The data on "
            f"{', '.join(sorted(with_data - set(states)))} has not been wiped"
        )
    elif with_data <= next_nodes and _State.WAITING not in states.values():
        problem = f"the recovery would wipe the only remaining etcd data, on {', '.join(sorted(with_data))}"
    else:
        return []
    risk = Risk(
        UNTESTED_RELEASE,
        summary=f"Talos {untested[0].release.tag} is untested (etcd-dr knows the releases up to "
        f"1.{NEWEST_KNOWN_MINOR}), and {problem}",
        details=hint(
            "If this release has changed the recovery procedure, etcd-dr may be unable to bootstrap the wiped nodes.",
            manual_procedure([reports[name] for name in sorted(with_data)], execution),
        ),
        question="Wipe the remaining nodes on this untested release?",
        consents=frozenset({UNTESTED_RELEASE}),
    )
    return [risk]


def manual_procedure(with_data: list[TalosReport], execution: RecoveryExecution) -> str:
    """Return Talos' own recovery procedure, with a file that etcd-dr has verified or will verify."""
    step = next(step for step in execution.plan.steps if isinstance(step, TalosBootstrap))
    blank = [setup.node for setup in config_steps(execution.position.pending)]
    node = with_data[0].address if step.node in blank else step.node
    built = built_directory(execution, step.member) / MEMBER_DATABASE_PATH
    if execution.workspace.size_bytes(built) is not None:
        preparation = ""
        # The database of a data directory has no checksum trailer.
        source = f"--recover-from={shlex.quote(str(built))} --recover-skip-hash-check"
        ending = "This recovery has verified that file. When the cluster is back, abort the recovery to delete it."
    else:
        preparation = hint("Create the file. Do not continue unless this succeeds:", ShellCommand(_download(execution)))
        source = "--recover-from=./verified.db"
        ending = "When the cluster is back, delete the unencrypted .db files."
    return hint(
        "To use Talos' own procedure instead, first compare these steps with the recovery guide of your release.",
        preparation,
        _wipe_hint(with_data),
        "When /var/lib/etcd is empty on every control-plane node, bootstrap one node:",
        ShellCommand(talosctl(node, "bootstrap", source)),
        f"Then set up {', '.join(blank)} with talosctl apply-config." if blank else "",
        ending,
    )


def _wipe_hint(nodes: list[TalosReport]) -> str:
    if not nodes:
        return ""
    commands = (f"{wipe_etcd_command(talos.address, talos.wipe_labels)} --wait=false" for talos in nodes)
    erases_volumes = not all(talos.has_etcd_volume for talos in nodes)
    return hint(
        "A wipe of EPHEMERAL also erases the node's local volumes." if erases_volumes else "",
        "Wipe the nodes with data at the same time, because a wiped node rejoins a cluster that still has quorum:",
        ShellCommand(" && ".join(commands)),
    )


def _download(execution: RecoveryExecution) -> str:
    plan = execution.plan
    download = "etcd-dr snapshot download {} --with-revision-bump --to verified.db"
    if (point := plan.chosen.restore_point) is not None:
        return download.format(f"--at-revision {point.revision}")
    if plan.facts.snapshot_id:
        return download.format(plan.facts.snapshot_id)
    return f"etcd-dr snapshot save ./surviving.db --from-data-dir && {download.format('./surviving.db')}"
