"""Runs one plan to its end, with random interruptions, and checks the result."""

from __future__ import annotations

import json
import signal
from dataclasses import dataclass
from random import Random

from robustness import properties
from robustness.environment import Environment
from robustness.evidence import Evidence
from robustness.program import Interruption, Result
from robustness.properties import NEW_CLUSTER_METHODS, Document, OldDirectories
from robustness.transcript import Violation

_MAX_COMMANDS = 12


@dataclass(frozen=True)
class Attempt:
    """The end of a recovery. `failure` is the last error that was not caused by an interruption."""

    is_finished: bool
    failure: Result | None


class Recovery:
    """`args` is the command that created the plan, and `before` is the evidence at that time."""

    def __init__(self, env: Environment, plan: Document, args: list[str], before: Evidence, random: Random) -> None:
        self._env = env
        self._plan = plan
        self._args = args
        self._before = before
        self._random = random
        self._id = plan["recovery_id"]
        self._failure: Result | None = None
        self._must_abort = False

    def run(self, *, may_interrupt: bool, must_abort: bool = False) -> Attempt:
        """Run the plan. If `must_abort` is set, interrupt it after it has stopped etcd, and abort it."""
        env = self._env
        self._must_abort = must_abort
        env.transcript.count("methods", self._plan["chosen"]["way"], self._plan["chosen"]["summary"])
        properties.check_loss_is_attainable(env, self._plan["chosen"], self._before)
        served_before = env.cluster.read_all()
        with OldDirectories(env) as old_directories:
            outcome = self._run_to_end(may_interrupt)
            old_directories.check_not_deleted()
            state = outcome["state"] if outcome else "rejected"
            env.transcript.count("recoveries", state)
            if state == "aborted":
                old_directories.check_aborted(self._plan, served_before)
        properties.check_one_cluster(env)
        properties.check_foreign_stores(env)
        if outcome and state == "finished":
            self._check_success(outcome["report"])
        return Attempt(state == "finished", self._failure)

    def _run_to_end(self, may_interrupt: bool) -> Document | None:
        """Return the output of the command that finished or aborted the recovery, or None if it never started."""
        env = self._env
        path = env.directory / f"plan-{self._id}.json"
        path.write_text(json.dumps(self._plan))
        args = ["recover", "run", "--plan", str(path), "--yes"]
        for number in range(_MAX_COMMANDS):
            is_interrupted = may_interrupt and number < 2 and self._random.random() < 0.45
            interruption = self._choose_interruption() if is_interrupted else None
            if self._must_abort and number == 0:
                interruption = Interruption(signal.SIGKILL, self._has_stopped_etcd)
            result = env.program.run(*args, interruption=interruption, on_wait=self._restart_hung_members)
            if result.status == 0:
                return result.document
            properties.check_one_cluster(env)
            may_interrupt = result.was_interrupted
            if result.was_interrupted:
                args = self._continue_after_interruption(result, is_aborting=self._must_abort or args[1] == "abort")
            elif result.error.get("code") == "recovery.hands_needed":
                args = self._perform_manual_step(result)
            elif number == 0 and not env.count_journal_entries(self._id) and not result.find_advice("abort"):
                self._failure = result
                env.transcript.count("errors", result.error.get("code", "none"))
                return None
            else:
                args = self._continue_after_failure(result, args)
            if args[1] == "abort" and "--yes" not in args:
                args.append("--yes")
        raise Violation("5-no-end", f"the recovery is unfinished after {_MAX_COMMANDS} commands: {result.summary}")

    def _restart_hung_members(self) -> None:
        """Restart a frozen member if the plan advises that, and the recovery has reached the wait for the members."""
        env = self._env
        for effect in self._plan["chosen"]["effects"]:
            if "restart it manually" in effect["effect"] and (member := env.cluster[effect["node"]]).is_frozen:
                steps = [entry["step"] for entry in env.read_journal(self._id)]
                if steps and steps[-1].endswith("await-cluster"):
                    env.transcript.count("user", "restarts a hung member", member.name)
                    member.kill()
                    member.start()

    def _has_stopped_etcd(self) -> bool:
        return any(
            "stop-etcd" in entry["step"] and entry["kind"] == "done" for entry in self._env.read_journal(self._id)
        )

    def _choose_interruption(self) -> Interruption:
        """Choose a journal entry at which to interrupt. Each step has an entry for its start and one for its end."""
        written = self._env.count_journal_entries(self._id)
        entries = 2 * len(self._plan["steps"]) // (2 if written else 1)
        target = written + 1 + int(self._random.random() * entries)
        number = self._random.choice([signal.SIGKILL, signal.SIGKILL, signal.SIGINT])
        return Interruption(number, lambda: self._env.count_journal_entries(self._id) >= target)

    def _continue_after_interruption(self, result: Result, *, is_aborting: bool) -> list[str]:
        action = "abort" if self._random.random() < 0.4 or is_aborting else "resume"
        args = result.find_advice(action)
        if args is None:
            status = self._env.program.run("recover", "status", self._id)
            if status.status != 0:
                raise Violation("5-advice-fails", f"`recover status` fails after an interruption: {status.summary}")
            if status.document["state"] in ("finished", "aborted"):
                action = "resume" if status.document["state"] == "finished" else "abort"
            args = ["recover", action, self._id]
        if action == "resume":
            self._perform_pending_step()
        cause = "SIGKILL" if result.status == -signal.SIGKILL else "SIGINT"
        self._env.transcript.count("interruptions", f"{action} after {cause}")
        return args

    def _perform_pending_step(self) -> None:
        """Perform the manual step that `recover status` shows, if the command was killed before it could print it."""
        for entry in self._env.read_journal(self._id)[-1:]:
            if entry["kind"] == "stopped" and entry["detail"].startswith("manual step required"):
                node = next(step["node"] for step in self._plan["steps"] if step["id"] == entry["step"])
                self._start_at_console(node, entry["detail"])

    def _start_at_console(self, node: str, message: str) -> bool:
        """Start etcd at the machine's console. Return False if the message asks for a step that the user cannot do."""
        env = self._env
        title = message.partition(": ")[2]
        member = next((member for member in env.cluster.members if member.name == node), None)
        if member is None or member.is_destroyed or not title.startswith("Start etcd"):
            env.transcript.count("user", "cannot perform a manual step", title)
            return False
        env.transcript.count("user", "performs a manual step", title)
        member.kill()
        member.start()
        return True

    def _perform_manual_step(self, result: Result) -> list[str]:
        if not self._start_at_console(result.error["subject"], result.error["message"]):
            self._failure = result
            return result.find_advice("abort") or ["recover", "abort", self._id]
        args = result.find_advice("resume")
        if args is None:
            raise Violation("5-no-advice", f"the error has no command to resume the recovery: {result.summary}")
        return args

    def _continue_after_failure(self, result: Result, failed_args: list[str]) -> list[str]:
        code = result.error.get("code", "none")
        self._env.transcript.count("errors", code)
        if code == "recovery.locked" and (args := result.find_advice(failed_args[1])):
            return args
        if failed_args[1] == "abort":
            raise Violation("5-advice-fails", f"the abort fails: {result.summary}")
        tries_again = self._failure is None and self._random.random() < 0.2
        self._failure = result
        args = (tries_again and result.find_advice("resume")) or result.find_advice("abort")
        if not args:
            raise Violation("5-no-advice", f"the error has no command to abort the recovery: {result.summary}")
        return args

    def _check_success(self, report: Document) -> None:
        env = self._env
        plan = self._plan
        chosen = plan["chosen"]
        served = properties.read_agreed_data(env, properties.planned_members(env, plan))
        head = properties.check_values(
            env, served, self._before, was_verified=chosen["is_recommended"], was_rebuilt=chosen["way"] == "rebuild"
        )
        if chosen["way"] == "restore":
            properties.check_wanted_data(env, plan, head, self._before)
        if chosen["way"] in NEW_CLUSTER_METHODS:
            properties.check_source(env, plan, self._args, head, self._before)
        claims = {
            f"the plan to {chosen['summary']}": chosen["loss"],
            "the report's planned loss": report["planned_loss"],
            "the report": {"revisions": report["real_loss_revisions"]},
        }
        properties.check_loss(env, claims, head, self._before)
        properties.check_revision(plan, served, head, self._before)
        if chosen["is_recommended"] and "--allow-data-loss" not in self._args:
            properties.check_best_copy(env, plan, head, self._before)
        env.ledger.accept_loss(head)
        env.ledger.wanted = head
