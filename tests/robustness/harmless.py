"""Plays events that lose nothing, and checks that they raise no alarm and do not complicate a restore."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable
from datetime import timedelta
from itertools import count
from pathlib import Path
from random import Random

from robustness.cluster import Cluster, Member
from robustness.environment import Environment, create_config
from robustness.ledger import expected_data
from robustness.manual_restore import download_snapshot, restore_with_etcdutl
from robustness.program import Program
from robustness.properties import read_agreed_data
from robustness.transcript import Violation
from robustness.workload import Workload

_LOSS_CODES = ("data.older_than_snapshot", "cluster.began_anew")
_MONTH = timedelta(days=35)
_MONTHS = 4
_BUMP = ("--bump-revision=1000000000", "--mark-compacted")


class HarmlessLife:
    """A cluster whose clock starts in the past, so that it reaches the present after its months of pruning."""

    def __init__(self, env: Environment, random: Random) -> None:
        self._env = env
        self._random = random
        self._members = env.cluster.members
        self._workload = Workload(env.ledger, self._members, random)
        self._ports = count(4010)

    def play(self, events: list[str]) -> None:
        env = self._env
        env.program.clock_offset = -events.count("months of pruning") * _MONTHS * _MONTH
        self._write_and_save()
        for event in events:
            env.transcript.count("harmless events", event)
            HARMLESS_EVENTS[event](self)
            self._check_no_loss_is_reported()
            self._write_and_save()
            self._check_no_loss_is_reported()
        if "clone" in events:
            self.save_clone()
        for member in self._members:
            _wipe(member)
        result = env.program.run("restore", "--yes")
        if result.status != 0:
            raise Violation("9-restore-refused", result.summary)
        if read_agreed_data(env, self._members).data != expected_data(self._workload.head):
            raise Violation("9-old-data", "the restore did not return the newest data")

    def grow(self) -> None:
        self._env.cluster.add_member(next(self._ports), peers=self._members)
        self._update_config()

    def shrink(self) -> None:
        if len(self._members) == 1:
            self.grow()
        member = self._members.pop(0)
        self._env.cluster.remove_member(member, through=self._members[0])
        shutil.rmtree(member.directory)
        self._update_config()

    def replace_every_member(self) -> None:
        for _ in range(len(self._members)):
            self.grow()
            self.shrink()

    def restore_manually(self) -> None:
        self._restore_with_etcdutl(self._members, *self._random.choice([(), (), _BUMP]))
        self.stay_quiet()

    def stay_quiet(self) -> None:
        """List the alarms as health checks do. Each call adds a Raft entry, but no revision."""
        for _ in range(self._random.choice([60, 200])):
            self._members[0].call("maintenance/alarm", {"action": "GET"})

    def save_with_wrong_clock(self) -> None:
        error = timedelta(minutes=self._random.choice([-3000, -3, 3, 3000]))
        self._env.program.clock_offset += error
        self._write_and_save()
        self._env.program.clock_offset -= error

    def save_clone(self) -> None:
        env = self._env
        directory = Path(tempfile.mkdtemp(prefix="clone-", dir=env.directory))
        clone = Cluster(
            ["m1"],
            directory / "nodes",
            etcd=env.settings.etcd,
            address=self._members[0].address,
            first_port=next(self._ports),
        )
        try:
            self._restore_with_etcdutl(clone.members, *self._random.choice([(), _BUMP]))
            Workload(env.ledger, clone.members, self._random, is_foreign=True).write(5)
            config = create_config(directory, clone, env.stores, env.settings)
            program = Program(directory, config, env.transcript, timeout=env.program.timeout)
            program.clock_offset = env.program.clock_offset
            _save(program)
        finally:
            clone.kill()
        self._prune()

    def run_for_months(self) -> None:
        for _ in range(_MONTHS):
            self._env.program.clock_offset += _MONTH
            self._workload.compact()
            self._write_and_save()
            self._prune()
        kept = self._env.program.run("snapshot", "list").document["snapshots"]
        if len(kept) != 1:
            raise Violation("9-store-grows", f"retention still keeps {len(kept)} snapshots")

    def _prune(self) -> None:
        self._env.program.run("snapshot", "prune", "--keep-last", "1", "--yes")

    def _restore_with_etcdutl(self, members: list[Member], *flags: str) -> None:
        snapshot = download_snapshot(self._env)
        for member in members:
            _wipe(member)
        restore_with_etcdutl(self._env, snapshot, members, *flags)

    def _update_config(self) -> None:
        env = self._env
        env.program.configure(create_config(env.directory, env.cluster, env.stores, env.settings))

    def _write_and_save(self) -> None:
        self._workload.write(self._random.randint(4, 12))
        _save(self._env.program)

    def _check_no_loss_is_reported(self) -> None:
        result = self._env.program.run("status")
        if not result.out or any(code in result.out for code in _LOSS_CODES):
            raise Violation("9-false-alarm", f"`status` fails or reports a loss: {result.summary}")


def _wipe(member: Member) -> None:
    member.kill()
    shutil.rmtree(member.data_dir, ignore_errors=True)


def _save(program: Program) -> None:
    if (result := program.save_snapshot()).status != 0:
        raise Violation("9-no-backup", result.summary)


HARMLESS_EVENTS: dict[str, Callable[[HarmlessLife], None]] = {
    "grow": HarmlessLife.grow,
    "shrink": HarmlessLife.shrink,
    "replace every member": HarmlessLife.replace_every_member,
    "quiet period": HarmlessLife.stay_quiet,
    "manual restore": HarmlessLife.restore_manually,
    "wrong clock": HarmlessLife.save_with_wrong_clock,
    "clone": HarmlessLife.save_clone,
    "months of pruning": HarmlessLife.run_for_months,
}
