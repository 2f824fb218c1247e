"""A simulated user who follows etcd-dr's advice until the cluster is healthy or etcd-dr offers nothing more."""

from __future__ import annotations

import itertools
import shlex
import signal
from dataclasses import dataclass
from random import Random

from robustness import properties
from robustness.cluster import ELECTION_SECONDS
from robustness.environment import Environment
from robustness.evidence import Evidence, collect_evidence
from robustness.program import Result
from robustness.properties import NEW_CLUSTER_METHODS, Document
from robustness.recovery import Recovery
from robustness.transcript import Violation, poll

_PLAN = ["recover", "plan"]


@dataclass(frozen=True)
class Choice:
    args: list[str]
    plan: Document


def _identity(candidate: Document) -> tuple[object, ...]:
    return candidate["way"], candidate["target"], (candidate.get("moment") or {}).get("revision")


class User:
    def __init__(self, env: Environment, random: Random) -> None:
        self._env = env
        self._random = random
        self._failures: dict[tuple[object, ...], Result] = {}
        self._assessment: Document = {}
        self._has_created_cluster = False
        self._has_aborted = False
        self._has_finished = False

    def recover(self, *, asks_for_rollback: bool) -> str:
        """Follow the advice, and return the outcome. Nodes that are only inaccessible come back in the end."""
        env = self._env
        if asks_for_rollback:
            self._roll_back()
        outcome = self._follow_advice()
        if self._has_created_cluster:
            self._start_old_members()
        inaccessible = [member for member in env.cluster.members if not (member.is_accessible or member.is_destroyed)]
        if inaccessible:
            env.transcript.count("user", "regains access to the nodes")
            for member in inaccessible:
                member.set_accessible(True)
            self._failures.clear()
            outcome = self._follow_advice()
        properties.check_one_cluster(env, always_write=True)
        return outcome

    def _roll_back(self) -> None:
        before = collect_evidence(self._env)
        args = [*_PLAN, "--method", "restore", "--allow-data-loss"]
        result = self._run_with_lost(args)
        self._env.transcript.count("user", f"rollback {'planned' if result.status == 0 else 'refused'}")
        if result.status != 0:
            return
        was_aborted_before = self._has_aborted
        self._execute(Choice(args, result.document), before)
        if not (self._has_finished or self._failures or was_aborted_before):
            self._roll_back()  # The user aborted after an interruption, and still wants the rollback.

    def _follow_advice(self) -> str:
        limit = len(self._env.cluster.members) + 6
        for _ in range(limit):
            before = collect_evidence(self._env)
            choice = self._choose_plan(before)
            if choice is None:
                return self._check_end(before)
            self._execute(choice, before)
        raise Violation("5-no-end", f"etcd-dr still advises another recovery after {limit} recoveries")

    def _execute(self, choice: Choice, before: Evidence) -> None:
        chosen = choice.plan["chosen"]
        self._has_created_cluster |= chosen["way"] in NEW_CLUSTER_METHODS
        recovery = Recovery(self._env, choice.plan, choice.args, before, Random(self._random.random()))
        attempt = recovery.run(may_interrupt=not self._has_aborted)
        self._has_aborted |= not attempt.is_finished
        self._has_finished |= attempt.is_finished
        if attempt.is_finished:
            self._failures.clear()
        elif attempt.failure and attempt.failure.error.get("code") != "recovery.plan_stale":
            self._failures[_identity(chosen)] = attempt.failure

    def _run_with_lost(self, args: list[str]) -> Result:
        destroyed = [member.name for member in self._env.cluster.members if member.is_destroyed]
        flags = [
            word
            for name in destroyed
            if name not in _values_of("--assume-lost", args)
            for word in ("--assume-lost", name)
        ]
        return self._env.program.run(*args, *flags)

    def _choose_plan(self, before: Evidence) -> Choice | None:
        """Return the recommended plan, or else the plan of the first offered command that the user can accept."""
        if not self._has_finished:  # The plan includes an assessment, so this order saves a command.
            result = self._run_with_lost(_PLAN)
            if result.status == 0 and result.document["chosen"]["way"] != "nothing":
                self._check_is_new(result.document["chosen"])
                return Choice(_PLAN, result.document)
        for _ in range(3):  # An election between two commands can change the advice.
            result = self._run_with_lost(["recover", "assess"])
            if result.status != 0:
                raise Violation("5-advice-fails", f"`recover assess` fails: {result.summary}")
            self._assessment = result.document
            candidate = self._choose_candidate()
            if candidate is None:
                return None
            args = shlex.split(candidate["command"])[1:]
            rejection = self._run_with_lost(args)
            if rejection.status == 0 and rejection.document["chosen"]["way"] != "nothing":
                if not candidate["is_recommended"]:
                    self._env.transcript.count("user", "chooses a method that is not recommended")
                return Choice(args, rejection.document)
        if before.usable_copies:
            raise Violation("5-advice-fails", f"the offered `{candidate['command']}` fails: {rejection.summary}")
        return None

    def _choose_candidate(self) -> Document | None:
        candidates = self._assessment["candidates"]
        recommended = next((candidate for candidate in candidates if candidate["is_recommended"]), None)
        if recommended is not None:
            self._check_is_new(recommended)
            return recommended if recommended["command"] else None
        destroyed = {member.name for member in self._env.cluster.members if member.is_destroyed}
        remaining = {member.name for member in self._env.cluster.members} - destroyed
        is_recovered = self._has_finished and self._assessment["standing"] == "held"
        for candidate in candidates:
            if candidate["way"] == "nothing" and not candidate["obstacle"]:
                return None
            if is_recovered and candidate["way"] in NEW_CLUSTER_METHODS:
                continue  # A rollback is always on offer, and nobody repeats it on the cluster that was just recovered.
            args = shlex.split(candidate["command"])
            is_truthful = destroyed.issuperset(_values_of("--assume-lost", args))
            is_truthful &= remaining.issuperset(_values_of("--assume-intact", args))
            if candidate["command"] and is_truthful and _identity(candidate) not in self._failures:
                return candidate
        return None

    def _check_is_new(self, recommended: Document) -> None:
        if failure := self._failures.get(_identity(recommended)):
            message = f"'{recommended['summary']}' is recommended again after it failed with {failure.summary}"
            raise Violation("5-same-plan", message)

    def _check_end(self, before: Evidence) -> str:
        """Check the cluster after the last advice, and return the outcome."""
        env = self._env
        healthy = [env.cluster[m["name"]] for m in self._assessment["members"] if m["verdict"] == "healthy"]
        if not healthy:
            offered = [_identity(candidate) for candidate in self._assessment["candidates"] if candidate["command"]]
            if before.usable_copies and offered and set(offered).issubset(self._failures):
                failure = self._failures[offered[-1]]
                raise Violation("5-no-end", f"every offered method has failed, the last one with {failure.summary}")
            return "refused although a usable copy exists" if before.usable_copies else "refused with no usable copy"
        head = properties.check_values(env, properties.read_agreed_data(env, healthy), before, was_verified=False)
        for candidate in self._assessment["candidates"]:
            if candidate["is_recommended"]:
                properties.check_loss(env, {f"the advice to {candidate['summary']}": candidate["loss"]}, head, before)
        if len(healthy) < len(env.cluster.members):
            return "healthy with fewer members"
        env.ledger.accept_loss(head)
        return "healthy"

    def _start_old_members(self) -> None:
        """Bring back every member that was not declared lost, as the end of a power failure or a partition would."""
        env = self._env
        serving = env.cluster.read_all()
        returning = [member for member in env.cluster.members if member not in serving and member.wal_files]
        if not serving or not returning:
            return
        env.transcript.count("user", "old members come back", ", ".join(member.name for member in returning))
        for member in returning:
            if not member.send_signal(signal.SIGCONT):
                member.start()
        if len(returning) > 1:
            poll(lambda: any(member.read() for member in returning), 12 * ELECTION_SECONDS)
        properties.check_one_cluster(env, always_write=True)


def _values_of(flag: str, args: list[str]) -> list[str]:
    return [value for name, value in itertools.pairwise(args) if name == flag]
