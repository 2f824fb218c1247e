"""A simulated user who follows etcd-dr's advice until the cluster is healthy or etcd-dr offers nothing more."""

from __future__ import annotations

import itertools
import shlex
import signal
from dataclasses import dataclass
from random import Random

from robustness import properties
from robustness.cluster import ELECTION_SECONDS
from robustness.disaster import run_scheduled_jobs
from robustness.environment import Environment
from robustness.evidence import Evidence, collect_evidence
from robustness.ledger import history
from robustness.program import Result
from robustness.properties import NEW_CLUSTER_METHODS, Document
from robustness.recovery import Recovery
from robustness.scenario import Disaster
from robustness.transcript import Violation, poll

_PLAN = ["recover", "plan"]


@dataclass(frozen=True)
class Choice:
    args: list[str]
    plan: Document


def _identity(candidate: Document) -> tuple[object, ...]:
    return candidate["way"], candidate["target"], (candidate.get("moment") or {}).get("revision")


class User:
    def __init__(self, env: Environment, disaster: Disaster, random: Random) -> None:
        self._env = env
        self._disaster = disaster
        self._random = random
        self._failures: dict[tuple[object, ...], Result] = {}
        self._assessment: Document = {}
        self._has_created_cluster = False
        self._has_aborted = False
        self._has_finished = False

    def recover(self) -> str:
        """Follow the advice, and return the outcome. Nodes that are only inaccessible come back in the end."""
        env = self._env
        if self._disaster.asks_for_rollback:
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
        properties.check_foreign_stores(env)
        return outcome

    def _roll_back(self, first_plan: Document | None = None) -> None:
        """Roll the cluster back. After an abort, repeat the command, which must lead to the data of `first_plan`."""
        before = collect_evidence(self._env)
        args = [*_PLAN, "--method", "restore", "--allow-data-loss"]
        result = self._run_with_lost(args)
        if result.status != 0 and (choice := self._choose_history(result, before, first_plan)):
            args, result = choice
        self._env.transcript.count("user", f"rollback {'planned' if result.status == 0 else 'refused'}")
        if result.status != 0:
            return
        if first_plan is not None and first_plan["chosen"]["target"] != result.document["chosen"]["target"]:
            summaries = [plan["chosen"]["summary"] for plan in (first_plan, result.document)]
            raise Violation("7-other-data", f"the first attempt was to {summaries[0]}, the second is to {summaries[1]}")
        was_aborted_before = self._has_aborted
        self._execute(Choice(args, result.document), before)
        if not (self._has_finished or self._failures or was_aborted_before):
            self._roll_back(result.document)

    def _choose_history(
        self, refusal: Result, before: Evidence, first_plan: Document | None = None
    ) -> tuple[list[str], Result] | None:
        """If a refusal offers several restore points, plan the one with the wanted data."""
        offers = [args[1:] for args in refusal.find_commands("restore") if args[1:2] and args[1] != "--store"]
        best = before.best_snapshot(self._env.ledger.wanted)
        if len(offers) < 2 or best is None:
            return None
        self._env.transcript.count("user", "chooses between histories")
        heads = {copy.name: copy.head for copy in before.copies}
        for offer in offers:
            args = [*_PLAN, *([] if offer[0].startswith("-") else ["--snapshot"]), *offer]
            result = self._run_with_lost(args)
            if result.status != 0:
                raise Violation("5-advice-fails", f"the offered `restore {shlex.join(offer)}` fails: {result.summary}")
            target = result.document["chosen"]["target"]
            if target == first_plan["chosen"]["target"] if first_plan else heads[target] in history(best.head):
                return args, result
        raise Violation("7-not-offered", f"no offered command restores the wanted data: {refusal.summary}")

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
        must_abort = self._disaster.aborts_first_attempt and not self._has_aborted
        attempt = recovery.run(may_interrupt=not self._has_aborted, must_abort=must_abort)
        if not attempt.is_finished and not self._has_aborted:
            run_scheduled_jobs(self._env, self._disaster.aftermath)
        if attempt.is_finished and chosen["way"] == "restore" and self._disaster.shape == "survivors-differ":
            properties.check_survivors_are_preferred(self._env.ledger.wanted, before)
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
        program = self._env.program
        result = program.run(*args, *flags)
        stores = [command[2] for command in result.find_commands("restore", "--store")]
        own = [store.name for store in self._env.stores if store.name in stores and not store.is_foreign]
        if own and not program.global_options:
            self._env.transcript.count("user", "selects the cluster's own store")
            program.global_options = ["--store", own[0]]
            return program.run(*args, *flags)
        return result

    def _choose_plan(self, before: Evidence) -> Choice | None:
        """Return the recommended plan, or else the plan of the first offered command that the user can accept."""
        if not self._has_finished:  # The plan includes an assessment, so this order saves a command.
            result = self._run_with_lost(_PLAN)
            if result.status == 0 and result.document["chosen"]["way"] != "nothing":
                self._check_is_new(result.document["chosen"])
                return Choice(_PLAN, result.document)
            if result.status != 0 and not self._failures and (choice := self._choose_history(result, before)):
                return Choice(choice[0], choice[1].document)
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
