"""Checks the one source of key versions against the true history of generated clusters."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from pathlib import Path

import pytest

from builders.generated_history import CONFIG_MAPS, NAMES, ConfigMapClient, GeneratedHistory, State
from etcd_dr import boltdb
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.errors import KeyNotFound, NoUsableMember, RevisionAmbiguous, SnapshotAmbiguous, SnapshotNotFound
from etcd_dr.ports.etcd import DatabaseHistory
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.history.cluster import ClusterHistory
from etcd_dr.workflows.history.sources import ClusterSource, MemberSource
from etcd_dr.workflows.history.stored import StoredHistory
from etcd_dr.workflows.keys.search import RangeSearch
from etcd_dr.workflows.objects.find import ClusterChoice
from etcd_dr.workflows.objects.search import ObjectSearch
from fakes.objects import etcd_entry


class Searches:
    """Searches a generated cluster and its store. `live` is None if the cluster is lost."""

    def __init__(self, cluster: GeneratedHistory, live: DatabaseHistory | None, stack: ExitStack) -> None:
        self.env = cluster.env
        self.live = live
        self.warnings: list[str] = []
        self._stack = stack
        store = StoredHistory(self.env.catalog, read_change_log(self.env.archive), self.env.ports, warn=lambda _: None)
        self._store = stack.enter_context(closing(store))

    def keys(self, key_range: KeyRange) -> RangeSearch:
        source = self.live and ClusterSource.of(ConfigMapClient(self.live), key_range, now=self.env.clock.now())
        return RangeSearch(key_range, self._history(source), self._stack, self.env.scratch, self.env.context)

    def keys_at(self, revision: int, name: str | None = None) -> State:
        key_range = KeyRange(key_of(name), is_single_key=True) if name else CONFIG_MAPS
        return {version.key: version.value for version in self.keys(key_range).at_revision(revision).keys}

    def objects_at(self, revision: int, name: str | None = None) -> State:
        source = self.live and MemberSource(name="etcd", until=self.live.revision, versions=self.live)
        selection = ObjectSelector(names=(("cm", name),)) if name else ObjectSelector(kinds=("cm",))
        lookup = ObjectSearch(self._history(source), ClusterChoice()).at_revision(selection, revision)
        return {key_of(stored.name): stored.encoded() for stored in lookup.matches.objects}

    def _history(self, primary: ClusterSource | MemberSource | None) -> ClusterHistory:
        self.warnings.clear()
        open_primary = (lambda: nullcontext(primary)) if primary else None
        return ClusterHistory(open_primary, lambda: self._store, self.warnings.append)


@contextmanager
def open_searches(cluster: GeneratedHistory, *, is_running: bool = True) -> Iterator[Searches]:
    with ExitStack() as stack:
        live = stack.enter_context(boltdb.open_versions(cluster.env.database.to_bytes())) if is_running else None
        yield Searches(cluster, live, stack)


def key_of(name: str) -> bytes:
    return etcd_entry(f"ConfigMap/{name}")[0]


def select(state: State, name: str | None) -> State:
    return {key: value for key, value in state.items() if name is None or key == key_of(name)}


def check_revision(
    cluster: GeneratedHistory, searches: Searches, read: Callable[..., State], revision: int, name: str | None
) -> None:
    true_states = [select(state, name) for state in cluster.states[revision]]
    is_live = searches.live is not None and searches.live.compact_revision <= revision <= searches.live.revision
    try:
        state = read(revision, name)
    except RevisionAmbiguous:
        assert len(true_states) > 1
        return
    except (SnapshotNotFound, NoUsableMember):
        assert not is_live
        assert revision not in cluster.backed_up or len(true_states) > 1
        return
    assert state in true_states


@pytest.mark.parametrize("seed", range(8))
def test_every_result_is_a_true_state_and_every_backed_up_revision_is_found(tmp_path: Path, seed: int) -> None:
    cluster = GeneratedHistory(tmp_path, seed)

    with open_searches(cluster, is_running=seed % 3 != 2) as searches:
        for revision in cluster.states:
            name = NAMES[revision % len(NAMES)] if revision % 3 else None
            check_revision(cluster, searches, searches.keys_at, revision, name)
            check_revision(cluster, searches, searches.objects_at, revision, name)

        with suppress(KeyNotFound):
            past = searches.keys(CONFIG_MAPS).before_deletion()
            assert {version.key: version.value for version in past.keys} in cluster.states[past.revision]

        for entry in searches.keys(KeyRange(key_of("a"), is_single_key=True)).history().entries:
            if entry.is_exact:
                key, revision, value, *_ = entry.version
                assert value in [state.get(key) for state in cluster.states[revision]]


@pytest.mark.parametrize("is_recorded", [True, False], ids=["with a change log", "without a change log"])
@pytest.mark.parametrize("read", [Searches.keys_at, Searches.objects_at])
def test_restored_version_is_not_mistaken_for_the_version_at_a_discarded_revision(
    tmp_path: Path, read: Callable[..., State], is_recorded: bool
) -> None:
    """After a restore with a revision bump, the key looks as if it had not changed since the snapshot."""
    cluster = GeneratedHistory(tmp_path, seed=0, steps=0)
    restored = cluster.put("a")
    cluster.take_snapshot(start_recording=is_recorded)
    discarded = cluster.put("a")
    cluster.restore(0, with_bump=True)

    with open_searches(cluster) as searches:
        if is_recorded:
            assert [read(searches, discarded, "a")] == cluster.states[discarded]
        else:
            with pytest.raises(SnapshotAmbiguous) as raised:
                read(searches, discarded, "a")
            assert f"--at-revision {restored}." in raised.value.next_step
            assert [read(searches, restored, "a")] == cluster.states[restored]
