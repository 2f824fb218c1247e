"""Compares `keys restore` and `keys undo` with `etcdctl get --rev` after random histories and concurrent writes.

The entire key space is compared, including leases and the revisions of keys that must not be written. To run more
seeds, set ETCD_DR_TEST_KEY_SEEDS to their number.
"""

from __future__ import annotations

import itertools
import os
import random
import threading
from base64 import b64decode
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from builders.command_line import CommandLine, CommandResult
from etcd_dr.adapters.etcd.keys import GrpcKeyClient
from etcd_dr.domain.keys.plan import ConditionalWrite
from etcd_dr.domain.keys.ranges import escape_bytes
from real.etcd_command_line import etcdctl_environment
from real.peers.local_cluster import LocalCluster
from real.random_keys import RandomHistory, StoredKey, get_all_keys
from real.recording_harness import LiveRecordingHarness

pytestmark = pytest.mark.suite("snapshots")

KeySpace = dict[bytes, StoredKey]
Changes = dict[bytes, bytes | None]
"""The new value of each key. None is a deletion."""

SEEDS = range(int(os.environ.get("ETCD_DR_TEST_KEY_SEEDS", "1")))
MODES = ((), ("--overwrite",), ("--prune",), ("--overwrite", "--prune"))
PREFIX_ENDS = {b"/app/": b"/app0", b"\x00\xfe\xff": b"\x00\xff", b"k\n\\": b"k\n]"}
COPY_PREFIX = b"/copy\xff"


@dataclass
class RestoreCase:
    """The arguments of a restore, and the state of the cluster that it selects."""

    arguments: list[str]
    past: KeySpace
    prefix: bytes
    destination: bytes

    def expected_writes(self, current: KeySpace) -> Changes:
        wanted = {
            self.destination + key.removeprefix(self.prefix): stored
            for key, stored in self.past.items()
            if key.startswith(self.prefix)
        }
        writes: Changes = {key: wanted[key].value for key in wanted.keys() - current.keys()}
        if "--overwrite" in self.arguments:
            shared = wanted.keys() & current.keys()
            writes |= {key: wanted[key].value for key in shared if wanted[key].value != current[key].value}
        if "--prune" in self.arguments:
            writes |= {key: None for key in current.keys() - wanted.keys() if key.startswith(self.destination)}
        leased = {key for key, stored in (*wanted.items(), *current.items()) if stored.lease}
        return {key: writes[key] for key in sorted(writes.keys() - leased)}


class ConcurrentWriter:
    """Changes some of the planned keys during a restore, and makes some transactions lose their response.

    Each change is tied to a key's transaction, so the outcome depends on the seed and not on thread timing.
    """

    def __init__(self, history: RandomHistory, generator: random.Random, writes: Changes, current: KeySpace) -> None:
        self._history = history
        self._after_plan: Changes = {}
        self._before_write: Changes = {}
        self._after_write: Changes = {}
        self._lost_responses = {key for key in writes if generator.random() < 0.1}
        for key in generator.sample(list(writes), len(writes) // 3):
            timing = generator.choice([self._after_plan, self._before_write, self._after_write])
            is_deletion_visible = writes[key] is not None and (key in current or timing is self._after_write)
            timing[key] = None if is_deletion_visible and generator.random() < 0.4 else generator.randbytes(16)
        self.conflicts = self._after_plan | self._before_write
        self.later_changes = dict(self._after_write)

    @contextmanager
    def running(self) -> Iterator[None]:
        real_commit = GrpcKeyClient.commit
        lock = threading.Lock()

        def commit(client: GrpcKeyClient, writes: Sequence[ConditionalWrite]) -> int | None:
            keys = {write.key for write in writes}
            with lock:
                self._change(self._after_plan, set(self._after_plan))
                self._change(self._before_write, keys)
                revision = real_commit(client, writes)
                if revision and keys & self._after_write.keys():
                    self._change(self._after_write, keys)
                elif keys & self._lost_responses:
                    revision = real_commit(client, writes)
                return revision

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(GrpcKeyClient, "commit", commit)
            yield

    def _change(self, pending: Changes, keys: set[bytes]) -> None:
        for key in sorted(keys & pending.keys()):
            self._history.set(key, pending.pop(key))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("source", ["history", "snapshot", "change-log"])
def test_restore_and_undo_match_etcd_at_the_source_revision(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path, source: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Random keys have slashes anywhere, so --yes would stop for a prefix that looks like a mistyped directory.
    monkeypatch.setattr("etcd_dr.cli.keys.plan_checks._find_sibling_key", lambda _plan: None)
    generator = random.Random(f"{source} {seed}")
    cluster = fresh_cluster(size=1, flags=(f"--max-txn-ops={generator.choice([4, 9])}", "--max-request-bytes=7000"))
    harness = LiveRecordingHarness(cluster, tmp_path)
    with ExitStack() as stack:
        gateway = stack.enter_context(cluster.members[0].gateway(timeout_seconds=60))
        histories = [RandomHistory(gateway, generator, prefix, end) for prefix, end in PREFIX_ENDS.items()]
        for history in histories:
            history.write(20)
        if source == "change-log":
            stack.enter_context(harness.start_operator())
            harness.wait_until_recording()

        for mode, is_concurrent in itertools.product(MODES, (False, True)):
            history = generator.choice(histories)
            case = write_history(harness, history, generator, source)
            case.arguments += mode
            if generator.random() < 0.2:
                case.destination = COPY_PREFIX
                case.arguments += ["--to-prefix", escape_bytes(COPY_PREFIX)]
            check_restore_and_undo(harness, history, generator, case, is_concurrent=is_concurrent)


def write_history(
    harness: LiveRecordingHarness, history: RandomHistory, generator: random.Random, source: str
) -> RestoreCase:
    """Write before and after a target revision, and compact etcd so that the target must be read from `source`."""
    first_revision = history.write(40)
    target = history.set(history.prefix + b"last-%d" % first_revision, b"created just before the target")
    past = get_all_keys(harness.cluster, target)
    selectors = [["--at-revision", str(target)]]
    if source == "snapshot":
        selectors = [["--from", "latest"], ["--from", "latest", *selectors[0]]]
    selector = generator.choice([*selectors, ["--before-deletion"]])

    if source == "snapshot":
        if "--at-revision" in selector:
            history.write(10)
        run(harness, "snapshot", "save")
    if "--before-deletion" in selector:
        history.delete_range(history.prefix, history.end)
    last_revision = history.write(25, with_deletions="--before-deletion" not in selector)
    if source == "change-log":
        harness.wait_until_stored(last_revision)
    history.compact(target - generator.choice([0, 1, 10]) if source == "history" else last_revision)
    arguments = ["--prefix", escape_bytes(history.prefix), "--escaped", *selector]
    return RestoreCase(arguments, past, history.prefix, history.prefix)


def check_restore_and_undo(
    harness: LiveRecordingHarness,
    history: RandomHistory,
    generator: random.Random,
    case: RestoreCase,
    *,
    is_concurrent: bool,
) -> None:
    before = get_all_keys(harness.cluster)
    writes = case.expected_writes(before)
    other = ConcurrentWriter(history, generator, writes if is_concurrent else {}, before)
    concurrent_changes = other.conflicts | other.later_changes

    with other.running():
        report = run(
            harness, "keys", "restore", *case.arguments, "--yes", status=1 if concurrent_changes else 0
        ).document

    restored = get_all_keys(harness.cluster)
    assert_only_changes(before, restored, writes | concurrent_changes)
    if not writes:
        return
    outcomes = dict.fromkeys(writes, "written")
    outcomes |= dict.fromkeys(other.conflicts, "conflict") | dict.fromkeys(other.later_changes, "mismatch")
    assert {b64decode(item["key"]): item["outcome"] for item in report["keys"] if item["outcome"]} == outcomes

    if not concurrent_changes:
        run(harness, "keys", "restore", *case.arguments, "--yes")
        assert get_all_keys(harness.cluster) == restored, "a repeated restore must not write anything"

    old_values = {key: before[key].value if key in before else None for key in writes}
    has_conflicts = any(value != old_values[key] for key, value in other.later_changes.items())
    run(harness, "keys", "undo", report["undo"]["id"], "--yes", status=1 if has_conflicts else 0)

    reverted = {key: value for key, value in old_values.items() if key not in concurrent_changes}
    assert_only_changes(restored, get_all_keys(harness.cluster), reverted)


def assert_only_changes(before: KeySpace, after: KeySpace, changes: Changes) -> None:
    assert {key: after[key].value if key in after else None for key in changes} == changes
    assert not any(after[key].lease for key in changes.keys() & after.keys())
    untouched = {key: stored for key, stored in before.items() if key not in changes}
    assert {key: stored for key, stored in after.items() if key not in changes} == untouched


def run(harness: LiveRecordingHarness, *arguments: str, status: int = 0) -> CommandResult:
    cli = CommandLine(harness.directory, etcdctl_environment(harness.cluster))
    store = ("--store", cli.store, "--cluster", "prod")
    encryption = ("--recipient", harness.snapshots.recipient, "--identity", harness.snapshots.identity_file)
    result = cli(*arguments, *store, *encryption, "--command-timeout=60s", "--dial-timeout=60s", "-o", "json")
    print("etcd-dr", *arguments)  # pytest shows the commands if the test fails.
    assert result.status == status, result.err + result.out
    return result
