"""A recovery that has ended encrypts the files that it keeps, but never locks the user out of the only copy."""

from __future__ import annotations

import tarfile
from dataclasses import replace
from io import BytesIO
from pathlib import Path

import pytest

from builders.environment import ALICE
from builders.recovery import RecoveryHarness
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.keys import NO_KEYS, AvailableKeys
from etcd_dr.errors import DecryptionFailed
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome, resume_recovery
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts
from fakes.codec import FakeDecoder, decrypt
from fakes.toolset import FakeToolset

BOB = "age1bob"
PLUGIN = AvailableKeys(opaque_identities=("yubikey.txt",))


def ports_with(recovery: RecoveryHarness, *identities: str, keys: AvailableKeys | None = None) -> RecoveryPorts:
    """Return the ports of a user who has these identities. The cluster's snapshots are encrypted to ALICE."""
    ports = recovery.recovery_ports()
    assert isinstance(ports.tools, FakeToolset)
    keys = keys or AvailableKeys(frozenset(identities))
    return replace(ports, tools=replace(ports.tools, decoder=FakeDecoder(identities), available_keys=keys))


def work_directory(recovery: RecoveryHarness) -> Path:
    return recovery.directory / "state" / "recoveries" / recovery.plan.recovery_id / "work"


def kept_files(recovery: RecoveryHarness) -> list[str]:
    work = work_directory(recovery)
    return sorted(str(path.relative_to(work)) for path in work.rglob("*") if path.is_file() and path.name != ".held")


def finish_with_copy(recovery: RecoveryHarness, plan: Plan | None = None) -> Path:
    """Finish a recovery, and add the unencrypted copy of a wiped Talos node."""
    recovery.run(plan)
    copy = work_directory(recovery) / "copies" / "cp1"
    for name in ("snap/db", "wal/0.wal"):
        (copy / name).parent.mkdir(parents=True)
        (copy / name).write_text(f"secret in {name}")
    return copy


def finalize(recovery: RecoveryHarness, ports: RecoveryPorts) -> RecoveryOutcome:
    return resume_recovery(
        recovery.plan.recovery_id, ports, by="alice", read_facts=recovery.read_facts, force_unlock=True
    )


def read_archive(copy: Path, identity: str) -> dict[str, bytes]:
    with tarfile.open(fileobj=BytesIO(decrypt(copy.with_name("cp1.tar.age").read_bytes(), identity))) as archive:
        return {entry.name: archive.extractfile(entry).read() for entry in archive}


def test_only_copy_is_also_encrypted_to_the_key_that_the_user_has(recovery: RecoveryHarness) -> None:
    copy = finish_with_copy(recovery)

    outcome = finalize(recovery, ports_with(recovery, BOB))

    files = {"member/snap/db": b"secret in snap/db", "member/wal/0.wal": b"secret in wal/0.wal"}
    assert outcome.warnings == ()
    assert kept_files(recovery) == ["copies/cp1.tar.age"]
    assert read_archive(copy, BOB) == read_archive(copy, ALICE) == files


def test_retired_key_is_omitted_if_the_user_also_has_the_current_key(recovery: RecoveryHarness) -> None:
    copy = finish_with_copy(recovery)

    finalize(recovery, ports_with(recovery, ALICE, BOB))

    with pytest.raises(DecryptionFailed):
        read_archive(copy, BOB)


@pytest.mark.parametrize(("identities", "keys"), [((), NO_KEYS), ((BOB,), PLUGIN)])
def test_only_copy_stays_unencrypted_unless_a_key_of_the_user_opens_it(
    recovery: RecoveryHarness, identities: tuple[str, ...], keys: AvailableKeys
) -> None:
    finish_with_copy(recovery)

    [warning] = finalize(recovery, ports_with(recovery, *identities, keys=keys)).warnings

    assert kept_files(recovery) == ["copies/cp1/snap/db", "copies/cp1/wal/0.wal"]
    assert list(hint_commands(warning)) == [f"etcd-dr recover resume {recovery.plan.recovery_id} --identity FILE"]


def test_plugin_identity_counts_if_it_opens_the_copy(recovery: RecoveryHarness) -> None:
    finish_with_copy(recovery)

    finalize(recovery, ports_with(recovery, ALICE, keys=PLUGIN))

    assert kept_files(recovery) == ["copies/cp1.tar.age"]


def test_copy_of_a_replaced_member_needs_no_private_key(recovery: RecoveryHarness) -> None:
    finish_with_copy(recovery, recovery.join_plan("cp1"))

    finalize(recovery, ports_with(recovery))

    assert kept_files(recovery) == ["copies/cp1.tar.age"]


def test_copy_of_a_replaced_member_with_another_history_is_an_only_copy(recovery: RecoveryHarness) -> None:
    plan = recovery.join_plan("cp1")
    members = (plan.facts.members[0].replace(verdict="foreign"), *plan.facts.members[1:])
    copy = finish_with_copy(recovery, plan.replace(facts=plan.facts.replace(members=members)))

    finalize(recovery, ports_with(recovery))

    assert copy.is_dir()


def test_partly_deleted_directory_does_not_replace_its_archive(recovery: RecoveryHarness) -> None:
    copy = finish_with_copy(recovery)
    finalize(recovery, ports_with(recovery, ALICE))
    (copy / "wal").mkdir(parents=True)

    finalize(recovery, ports_with(recovery, ALICE))

    assert not copy.exists()
    assert len(read_archive(copy, ALICE)) == 2


@pytest.mark.parametrize(("identities", "name"), [((ALICE,), "source/snapshot.db.age"), ((), "source/snapshot.db")])
def test_abort_keeps_only_the_database_of_the_survivor(
    recovery: RecoveryHarness, identities: tuple[str, ...], name: str
) -> None:
    recovery.plan = recovery.rebuild_plan()
    recovery.run_until_node_fails("place_data", node="cp1")
    (work_directory(recovery) / "source" / "unverified.db").touch()

    recovery.abort(ports=ports_with(recovery, *identities))
    repeated = recovery.abort(ports=ports_with(recovery, *identities))

    assert kept_files(recovery) == [name]
    assert any(warning.endswith(str(work_directory(recovery) / name)) for warning in repeated.warnings)
