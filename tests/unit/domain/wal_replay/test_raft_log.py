"""The Raft log that is reconstructed from intact and damaged WAL files."""

from __future__ import annotations

from random import Random

import pytest

from etcd_dr.domain.wal_replay.raft_log import RaftLog
from etcd_dr.domain.write_ahead_log import WalUnreadable
from fakes.raft_wal import RaftWal, read_log


def section_ranges(log: RaftLog) -> list[tuple[int, int]]:
    return [(section.start_index, section.last_index) for section in log.layout(since_index=0).sections]


def test_files_form_one_section() -> None:
    wal = RaftWal()
    wal.append(5)
    wal.start_file()
    wal.append(5)
    wal.commit(8)

    position = wal.read().position(applied_index=6)

    assert section_ranges(wal.read()) == [(0, 10)]
    assert (position.last_index, position.commit_index, position.pending_writes, position.problem) == (10, 8, 4, "")


def test_entries_of_a_later_term_replace_the_end_of_the_log() -> None:
    wal = RaftWal()
    wal.append(9)
    wal.append(2, term=3, first=5)

    [section] = wal.read().layout().sections

    assert [section.term_at(index) for index in (4, 5, 6, 7)] == [2, 3, 3, None]


def test_damage_in_the_middle_splits_the_log_but_leaves_its_end_known() -> None:
    wal = RaftWal()
    wal.append(10)
    wal.erase(4)

    assert section_ranges(wal.read()) == [(0, 3), (5, 10)]
    assert not wal.read().position(applied_index=0).problem


def test_damaged_last_entry_is_a_problem() -> None:
    wal = RaftWal()
    wal.append(10)
    wal.erase(10)

    position = wal.read().position(applied_index=0)

    assert position.last_index == 9
    assert position.problem


def test_missing_file_is_a_gap() -> None:
    wal = RaftWal()
    for _ in range(2):
        wal.append(5)
        wal.start_file()
    wal.append(5)
    del wal.files[1]

    assert section_ranges(wal.read()) == [(0, 5), (10, 15)]


def test_snapshot_from_the_leader_starts_a_section() -> None:
    wal = RaftWal()
    wal.append(5)
    wal.snapshot(50, term=3)
    wal.append(2, term=3)

    assert section_ranges(wal.read()) == [(0, 5), (50, 52)]


def test_snapshot_from_the_leader_replaces_uncommitted_entries_in_a_later_file() -> None:
    wal = RaftWal()
    wal.append(10)
    wal.start_file()
    wal.append(5)
    wal.snapshot(8, term=3)

    position = wal.read().position(applied_index=8)

    assert (position.last_index, position.last_term, position.pending_writes) == (8, 3, 0)


def test_log_of_a_restored_member_does_not_continue_an_empty_database() -> None:
    wal = RaftWal()
    wal.append(3, term=1, is_conf_change=True)
    wal.snapshot(3, term=1)
    wal.append(4)

    assert section_ranges(wal.read()) == [(3, 7)]


def test_file_may_grow_but_not_change_between_two_reads() -> None:
    wal = RaftWal()
    for _ in range(3):  # The log keeps only two files in memory.
        wal.append(2)
        wal.commit(wal.last_index)
        wal.start_file()
    contents = wal.contents()
    log = read_log(contents)
    [section] = log.layout(since_index=0).sections
    first = wal.files[0].name

    contents[first] += b"more"
    assert [entry.data for entry in log.entries(section, after=0, up_to=6)] == list(wal.log.values())

    contents[first] = contents[first].replace(b"/key/1", b"/key/7")
    with pytest.raises(WalUnreadable):
        list(log.entries(section, after=0, up_to=6))


def test_unreadable_file_is_a_problem() -> None:
    def fail(name: str) -> bytes:
        raise WalUnreadable("input/output error")

    assert "input/output error" in RaftLog(RaftWal().contents(), fail).position(applied_index=0).problem


def random_wal(random: Random) -> tuple[RaftWal, list[dict[int, bytes]]]:
    """Return the WAL of a follower, and every version of its log."""
    wal = RaftWal()
    term = 2
    wal.append(2)
    versions = [dict(wal.log)]
    for event in random.choices(["append", "commit", "elect", "snapshot", "lag", "cut"], [8, 5, 4, 1, 1, 2], k=25):
        if event == "append":
            wal.append(random.randint(1, 4), term=term)
        elif event == "commit":
            wal.commit(random.randint(wal.commit_index, wal.last_index))
        elif event == "elect":
            term += 1
            wal.append(random.randint(1, 4), term=term, first=random.randint(wal.commit_index, wal.last_index) + 1)
        elif event == "snapshot" and wal.commit_index:
            wal.snapshot(wal.commit_index, term=wal.terms[wal.commit_index])
        elif event == "lag":
            term += 1
            wal.snapshot(wal.commit_index + random.randint(1, 12), term=term)
        elif event == "cut":
            wal.append(1, term=term)
            wal.start_file()
        versions.append(dict(wal.log))
    return wal, versions


def damage(contents: dict[str, bytes], random: Random) -> None:
    name = random.choice(sorted(contents))
    raw = contents[name]
    start = random.randrange(len(raw) + 1)
    count = random.choice([1, 8, 60, 200])
    replacement = random.choice([bytes(count), random.randbytes(count)])
    overwritten = raw[:start] + replacement + raw[start + count :]
    contents[name] = random.choice([overwritten, overwritten, overwritten, raw[:start], b""])
    if random.random() < 0.1 and len(contents) > 1:
        del contents[name]


@pytest.mark.parametrize("seed", range(4))
def test_intact_random_log_is_read_exactly(seed: int) -> None:
    for number in range(100):
        wal, _ = random_wal(Random(f"{seed}/{number}"))
        log = wal.read()

        position = log.position(applied_index=0)
        section = log.layout(since_index=0).sections[-1]
        entries = {entry.index: entry.data for entry in log.entries(section, after=0, up_to=wal.last_index)}

        assert (position.last_index, position.problem) == (wal.last_index, ""), number
        assert section.commit_index == wal.commit_index, number
        assert entries == {index: data for index, data in wal.log.items() if index > section.start_index}, number


@pytest.mark.parametrize("seed", range(4))
def test_damaged_random_log_has_no_gap_and_commits_no_replaced_entry(seed: int) -> None:
    for number in range(500):
        random = Random(f"{seed}/{number}")
        wal, versions = random_wal(random)
        contents = wal.contents()
        for _ in range(random.randint(1, 3)):
            damage(contents, random)
        log = read_log(contents)

        log.position(applied_index=0)
        for section in log.layout(since_index=0).sections:
            entries = {entry.index: entry.data for entry in log.entries(section, after=0, up_to=section.last_index)}
            committed = {index: data for index, data in entries.items() if index <= section.commit_index}

            assert list(entries) == list(range(section.start_index + 1, section.last_index + 1)), number
            assert any(entries.items() <= version.items() for version in versions), number
            assert committed.items() <= wal.log.items(), number
            assert section.commit_index <= max(wal.commit_index, section.start_index), number
