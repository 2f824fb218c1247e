"""Runs a recovery during which an event happens, and checks the result.

1. Run the plan up to the chosen journal entry, and pause or kill the command there.
2. Apply the event.
3. Continue, resume or abort. After an error, follow the advice until the recovery is finished or aborted.
4. Compare the cluster and the report with what the clients have seen.
"""

from __future__ import annotations

import json
import signal
from dataclasses import replace
from datetime import timedelta
from random import Random

from robustness import properties
from robustness.cluster import Member, Response, encode
from robustness.disaster import inject
from robustness.environment import Environment
from robustness.events import Effect, Events, Origin, Served, is_rollback
from robustness.evidence import Evidence, collect_evidence
from robustness.ledger import HEAD_KEY, describe, history
from robustness.pause import Pause
from robustness.program import Command, Result
from robustness.properties import NEW_CLUSTER_METHODS, Document, OldDirectories
from robustness.scenario import Disaster, Interference, Stage
from robustness.transcript import HarnessError, Violation, poll

_SNAPSHOT_AGE = timedelta(minutes=10)
"""The bump grows with the age of the newest snapshot, so a second attempt after a new snapshot estimates less."""
_SWITCH_STEPS = ("fence-writers", "stop-etcd", "set-data-aside", "remove-member", "start-etcd")
_DESTRUCTIVE_STEPS = ("set-data-aside", "remove-member")
_VERIFY_STEPS = ("verify-cluster", "verify-members")
_STALE_STATUS = 65
_SERVE_SECONDS = 30.0


def play_event_round(env: Environment, disaster: Disaster, interference: Interference, seed: str) -> None:
    env.program.clock_offset = -_SNAPSHOT_AGE
    inject(env, disaster, Random(f"{seed}/faults"))
    env.program.clock_offset = timedelta(0)
    env.transcript.note(repr(interference))
    EventRecovery(env, interference, Random(f"{seed}/event")).play()


def choose_step_entries(steps: list[Document], stage: Stage, position: float) -> int:
    """Return the number of journal entries before the pause. Each step has one for its start and one for its end."""

    def count_entries_before(*kinds: str) -> int:
        return 2 * next(index for index, step in enumerate(steps) if step["kind"] in kinds)

    switch = count_entries_before(*_SWITCH_STEPS) + 1
    serving = count_entries_before(*_VERIFY_STEPS)
    if stage is Stage.PREPARING:
        entries = range(switch + 1)
    elif stage is Stage.SWITCHING:
        entries = range(switch + 1, serving)
    elif stage is Stage.STOPPED:
        moving = count_entries_before("set-data-aside")
        entries = range(moving, moving + 2)
    else:
        entries = range(serving, 2 * len(steps) + 1)
    return entries[min(int(position * len(entries)), len(entries) - 1)]


class EventRecovery:
    def __init__(self, env: Environment, interference: Interference, random: Random) -> None:
        self._env = env
        self._interference = interference
        self._plan_args = ["recover", "plan", *interference.plan_options]
        self._before = collect_evidence(env)
        result = env.program.run(*self._plan_args)
        if result.status != 0:
            raise HarnessError(f"cannot plan the recovery: {result.summary}")
        self._plan = result.document
        self._id = self._plan["recovery_id"]
        self._creates_cluster = self._plan["chosen"]["way"] in NEW_CLUSTER_METHODS
        self._events = Events(env, self._plan, self._plan_args, random)
        self._was_aborted_by_user = False

    def play(self) -> None:
        env = self._env
        interference = self._interference
        env.transcript.count("methods", self._plan["chosen"]["way"], self._plan["chosen"]["summary"])
        env.transcript.count("stages of events", interference.stage.value)
        env.transcript.count("actions after events", interference.action)
        with OldDirectories(env) as old_directories:
            command, pause = self._run_to_pause()
            was_verified = self._has_entry("done", *_VERIFY_STEPS)
            is_check_ahead = interference.action == "resume" or not self._has_entry("intent", *_SWITCH_STEPS)
            if interference.action != "continue":
                command.send_signal(signal.SIGKILL)
                command.finish(env.program.timeout)
                self._events.is_killed = True
            effect = self._events.apply(interference.event)
            processes = {member: member.pid for member in env.cluster.read_all()}
            result = self._act(command, pause)
            if interference.action != "abort":
                if effect is Effect.HARMLESS and result.status != 0:
                    raise Violation("11-harmless-event", f"the event has stopped the recovery: {result.summary}")
                is_stale = effect is Effect.INVALIDATES and is_check_ahead and not was_verified
            else:
                is_stale = False
            interrupted = [member.name for member, pid in processes.items() if member.pid != pid]
            outcome = self._follow_advice(result)
            env.transcript.count("recoveries after events", outcome["state"])
            old_directories.check_not_deleted()

        is_finished = outcome["state"] == "finished"
        properties.check_one_cluster(env, always_write=True)
        self._check_writes_are_kept(is_finished=is_finished)
        if is_finished and not (was_verified and self._events.is_replaced):
            self._check_success(self._plan, outcome["report"], self._events.served)
        is_noticeable = is_check_ahead or (self._creates_cluster and interference.stage is Stage.PREPARING)
        if is_finished and effect is Effect.INVALIDATES and is_noticeable and interference.stage is not Stage.SERVING:
            raise Violation("10-stale-plan", "the recovery has finished, although the event invalidated its plan")
        if is_stale and interrupted and interference.stage is not Stage.SERVING:
            raise Violation("10-stopped", f"a stale plan has stopped the serving members {', '.join(interrupted)}")
        if interference.event == "second attempt":
            self._run_second_attempt()

    def _save_plan(self, plan: Document) -> list[str]:
        """Return the arguments that run the plan."""
        path = self._env.directory / f"plan-{plan['recovery_id']}.json"
        path.write_text(json.dumps(plan))
        return ["recover", "run", "--plan", str(path), "--yes", "-o", "json"]

    def _run_to_pause(self) -> tuple[Command, Pause]:
        env = self._env
        entries = choose_step_entries(self._plan["steps"], self._interference.stage, self._interference.position)
        pause = Pause(env.journal_directory(self._id), entries, env.directory / "paused")
        command = env.program.start(*self._save_plan(self._plan), pause=pause)
        poll(lambda: pause.is_reached or command.has_exited, env.program.timeout)
        if not pause.is_reached:
            result = command.finish(0)
            raise Violation("5-advice-fails", f"the recovery has ended before the event: {result.summary}")
        last_entry = env.read_journal(self._id)[-1]
        env.transcript.note(f"paused after entry {last_entry['number']}: {last_entry['kind']} {last_entry['step']}")
        return command, pause

    def _has_entry(self, kind: str, *step_kinds: str) -> bool:
        ids = {step["id"] for step in self._plan["steps"] if step["kind"] in step_kinds}
        return any(entry["kind"] == kind and entry["step"] in ids for entry in self._env.read_journal(self._id))

    def _act(self, command: Command, pause: Pause) -> Result:
        program = self._env.program
        if self._interference.action == "continue":
            pause.release()
            return command.finish(program.timeout)
        if self._interference.action == "resume":
            return program.run("recover", "resume", self._id)
        return self._abort(["recover", "abort", self._id])

    def _abort(self, args: list[str]) -> Result:
        self._was_aborted_by_user = True
        result = self._env.program.run(*args, "--yes")
        if result.status != 0:
            raise Violation("5-advice-fails", f"the abort fails: {result.summary}")
        return result

    def _follow_advice(self, result: Result) -> Document:
        """Resume once if the error suggests that, and then abort. Return the final state and report."""
        if result.status != 0 and (args := result.find_advice("resume")):
            self._env.transcript.count("errors", result.error.get("code", "none"))
            result = self._env.program.run(*args)
        if result.status == 0:
            return result.document
        self._env.transcript.count("errors", result.error.get("code", "none"))
        is_aborted = self._env.read_journal(self._id)[-1]["kind"] == "aborted"
        if result.error.get("code") == "recovery.plan_stale":
            self._check_stale_error(result, is_aborted=is_aborted)
        if is_aborted:
            return {"state": "aborted"}
        args = result.find_advice("abort")
        if args is None:
            raise Violation("5-no-advice", f"the error has no command to abort the recovery: {result.summary}")
        return self._abort(args).document

    def _check_stale_error(self, result: Result, *, is_aborted: bool) -> None:
        if result.status != _STALE_STATUS:
            raise Violation("10-stale-error", f"a stale plan has the wrong exit status: {result.summary}")
        if is_aborted and not result.find_commands("restore"):
            raise Violation("5-no-advice", f"the error has no command for a new recovery: {result.summary}")
        if not is_aborted and not self._has_entry("intent", *_DESTRUCTIVE_STEPS):
            raise Violation("10-stale-error", f"nothing was moved, but the recovery is unfinished: {result.summary}")

    def _check_writes_are_kept(self, *, is_finished: bool) -> None:
        """Check that every cluster's newest write is still served, unless the user has agreed to discard it."""
        protected = dict(self._events.served)
        if self._events.is_replaced:
            protected = {Origin.OTHER: protected[Origin.OTHER]}
        if is_finished and is_rollback(self._plan):
            protected.pop(Origin.OLD, None)
        if self._was_aborted_by_user:
            protected.pop(Origin.RECOVERED, None)
        for origin, served in protected.items():
            self._check_is_served(origin, served)

    def _check_is_served(self, origin: Origin, served: Served) -> None:
        env = self._env

        def is_served() -> bool:
            responses = env.cluster.read_all().values()
            return any(served.head in history(env.ledger.head_of(response.data)) for response in responses)

        def is_on_disk(member: Member) -> bool:
            contents = member.read_disk()
            return contents is not None and served.head in history(env.ledger.head_of(contents.data))

        # An abort of the method `start` stops the members that the recovery has started.
        may_be_stopped = (
            self._was_aborted_by_user
            and self._plan["chosen"]["way"] == "start"
            and origin is Origin.OLD
            and self._has_entry("done", "start-etcd")
        )
        if poll(is_served, 0 if may_be_stopped else _SERVE_SECONDS):
            return
        subject = f"{describe(served.head)}, which {origin.value} has acknowledged,"
        if not any(map(is_on_disk, env.cluster.members)):
            raise Violation("10-writes-discarded", f"{subject} was discarded without consent")
        if not may_be_stopped:
            raise Violation("10-left-stopped", f"{subject} is on disk, but no member serves it anymore")

    def _check_success(self, plan: Document, report: Document, served: dict[Origin, Served]) -> None:
        env = self._env
        members = [m for m in properties.planned_members(env, plan) if m not in self._events.removed_members]
        response = properties.read_agreed_data(env, members)
        head = properties.check_values(env, response, self._before, was_verified=False)
        claims = {"the report": {"revisions": report["real_loss_revisions"]}}
        properties.check_loss(env, claims, head, self._with_acknowledged_writes())
        if self._creates_cluster:
            earlier = [state.revision for origin, state in served.items() if origin is not Origin.RECOVERED]
            _check_revision(members[0], response, max([self._before.highest_revision, *earlier]))

    def _with_acknowledged_writes(self) -> Evidence:
        """Return the evidence from before the plan, and the writes that members have served since."""
        writes = (write for state in self._events.served.values() for write in history(state.head))
        return replace(self._before, traces=dict.fromkeys(writes, "served during the recovery") | self._before.traces)

    def _run_second_attempt(self) -> None:
        env = self._env
        chosen = self._plan["chosen"]
        if is_rollback(self._plan):
            env.program.save_snapshot()
        source = ["--snapshot", chosen["target"]] if chosen["way"] == "restore" else []
        result = env.program.run(*self._plan_args, *source)
        if result.status != 0:
            raise Violation("5-advice-fails", f"the second attempt cannot be planned: {result.summary}")
        plan = result.document
        result = env.program.run(*self._save_plan(plan))
        if result.status != 0:
            raise Violation("5-advice-fails", f"the second attempt fails: {result.summary}")
        first_attempt = self._events.served.pop(Origin.RECOVERED)
        # The user has discarded the writes of the first attempt by aborting it.
        env.ledger.forget(set(history(first_attempt.head)) - set(history(env.ledger.wanted)))
        self._check_success(plan, result.document["report"], self._events.served)
        member = properties.planned_members(env, plan)[0]
        _check_revision(member, properties.read_agreed_data(env, [member]), first_attempt.revision)
        properties.check_one_cluster(env, always_write=True)


def _check_revision(member: Member, response: Response, highest_served: int) -> None:
    """Check that a client that has seen `highest_served` cannot continue from that revision."""
    if response.revision <= highest_served:
        raise Violation("3-revision", f"the revision is {response.revision}, but clients have seen {highest_served}")
    if member.call("kv/range", {"key": encode(HEAD_KEY), "revision": highest_served}) is not None:
        raise Violation("3-revision", f"clients have seen revision {highest_served}, but it is not marked as compacted")
