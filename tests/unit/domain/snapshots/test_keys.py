"""The decryption keys that stored snapshots require, so that users do not discard an old key too early."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.domain.snapshots.keys import AvailableKeys, needed_keys
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from fakes.catalog import control_plane_files_facts, snapshot, with_manifest


def encrypted(*recipients: str) -> tuple[StageFacts, ...]:
    return (StageFacts(name="zstd"), StageFacts(name="age", parameters={"recipients": recipients}))


def snapshots_encrypted_to(*recipient_lists: list[str]) -> tuple[Snapshot, ...]:
    """Return one hourly snapshot per list of recipients. An empty list produces an unencrypted snapshot."""
    return tuple(
        snapshot(f"2026-08-20 {hour:02}:00", stages=encrypted(*recipients) if recipients else ())
        for hour, recipients in enumerate(recipient_lists)
    )


def identities(*recipients: str, unidentified_files: tuple[str, ...] = ()) -> AvailableKeys:
    return AvailableKeys(frozenset(recipients), unidentified_files)


def configured_recipients(*recipients: str) -> AvailableKeys:
    return AvailableKeys(next_recipients=frozenset(recipients))


@pytest.mark.parametrize(
    ("recipient_lists", "keys"),
    [
        pytest.param([["old"], ["new"]], identities("old", "new"), id="both keys are available"),
        pytest.param([["old", "backup"], ["new", "backup"]], identities("backup"), id="backup key is available"),
        pytest.param([["old", "backup"], ["new", "backup"]], identities(), id="backup key is kept elsewhere"),
        pytest.param([[], ["new"]], identities("new"), id="older snapshot is unencrypted"),
        pytest.param([[], []], identities("new"), id="all snapshots are unencrypted"),
        pytest.param([["only"]], identities(), id="no identities and a single recipient"),
        pytest.param([["old", "backup"]], configured_recipients("new", "backup"), id="new recipients overlap"),
    ],
)
def test_needs_no_additional_key(recipient_lists: list[list[str]], keys: AvailableKeys) -> None:
    assert needed_keys(snapshots_encrypted_to(*recipient_lists), keys) == ()


def test_reports_an_old_key_that_is_not_available() -> None:
    [needed] = needed_keys(snapshots_encrypted_to(["old"], ["old"], ["new"]), identities("new"))

    assert needed.recipients == ("old",)
    assert needed.snapshot_count == 2
    assert needed.total == 3
    assert needed.is_available is False
    assert "2026-08-20 01:00" in needed.summary


def test_availability_is_unknown_without_identities() -> None:
    [needed] = needed_keys(snapshots_encrypted_to(["old"], ["new"]), identities())

    assert needed.recipients == ("old",)
    assert needed.snapshot_count == 1
    assert needed.total == 2
    assert needed.is_available is None


def test_reports_the_old_key_as_soon_as_the_configured_recipients_change() -> None:
    [needed] = needed_keys(snapshots_encrypted_to(["old"], ["old"]), configured_recipients("new"))

    assert needed.recipients == ("old",)
    assert needed.snapshot_count == 2
    assert needed.total == 2
    assert needed.is_available is None
    assert "encryption.recipients" in needed.summary


def test_availability_is_unknown_if_an_identity_file_has_no_known_recipient() -> None:
    [needed] = needed_keys(snapshots_encrypted_to(["old"], ["new"]), identities("new", unidentified_files=("/stick",)))

    assert needed.recipients == ("old",)
    assert needed.snapshot_count == 1
    assert needed.total == 2
    assert needed.is_available is None
    assert "/stick" in needed.summary


def test_reports_the_fewest_keys_that_cover_all_snapshots() -> None:
    needed = needed_keys(snapshots_encrypted_to(["old", "bob"], ["old"], ["eve"], ["new"]), identities("new"))

    assert [(key.recipients, key.snapshot_count) for key in needed] == [(("old",), 2), (("eve",), 1)]
    assert all(key.is_available is False for key in needed)
    assert all(key.total == 4 for key in needed)


def test_old_keys_are_needed_after_encryption_is_disabled() -> None:
    """The break-glass kit must still list them."""
    [needed] = needed_keys(snapshots_encrypted_to(["old"], []), in_use=frozenset())

    assert needed.recipients == ("old",)


def test_control_plane_files_need_their_key_and_a_snapshot_without_data_needs_none() -> None:
    lost, newest = snapshots_encrypted_to(["older"], ["new"])
    newest = with_manifest(newest, control_plane_files=control_plane_files_facts(stages=encrypted("old")))

    [needed] = needed_keys((replace(lost, data=DataPresence.MISSING), newest), identities("new"))

    assert needed.recipients == ("old",)
    assert needed_keys((newest,)) == ()
