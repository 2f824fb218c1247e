"""What is said of snapshots that no trusted signer vouches for, and of those that vanished."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.domain.findings import Severity
from etcd_dr.domain.readiness.kit import KitResult, signer_check
from etcd_dr.domain.readiness.verdict import ReadinessFacts, ReadinessTerms, Weight, judge_readiness
from etcd_dr.domain.signatures import Standing, Vouching
from etcd_dr.domain.snapshots.catalogue import Catalogue, VanishedSnapshot
from etcd_dr.domain.snapshots.judgement import judge_newest
from etcd_dr.domain.snapshots.signature_findings import count_unsigned, judge_signatures
from etcd_dr.domain.snapshots.snapshot import DataPresence
from etcd_dr.hints import hint_commands
from fakes.catalogue import catalogue_of, following, moment, signed, snapshot, trusting_catalogue

FIRST, SECOND, THIRD = (snapshot(f"2026-08-20 0{hour}:00") for hour in (1, 2, 3))


def told(catalogue: Catalogue) -> dict[str, Severity]:
    return {each.code: each.severity for each in judge_signatures(catalogue)}


def test_snapshots_of_earlier_releases_are_calm_and_later_ones_without_a_signature_an_alarm() -> None:
    """Signing begins with the first snapshot that was signed when it was taken, and not with a look at an old one."""
    assert told(trusting_catalogue(FIRST, signed(SECOND))) == {"signature.older": Severity.INFO}
    assert told(trusting_catalogue(signed(FIRST), SECOND)) == {"signature.missing": Severity.WARNING}
    looked_at = signed(FIRST, is_later=True)
    assert told(trusting_catalogue(looked_at, SECOND, signed(THIRD))) == {"signature.older": Severity.INFO}


@pytest.mark.parametrize(
    ("vouching", "code", "severity"),
    [
        (Vouching(Standing.UNTRUSTED, "SHA256:abc", "ssh-ed25519 abc"), "signature.untrusted", Severity.WARNING),
        (Vouching(Standing.BROKEN), "signature.broken", Severity.CRITICAL),
    ],
)
def test_wrong_signature_is_told_whenever_its_snapshot_was_taken(
    vouching: Vouching, code: str, severity: Severity
) -> None:
    """The time stands in the manifest, which is what nobody vouches for."""
    catalogue = trusting_catalogue(replace(FIRST, vouching=vouching), signed(SECOND))

    assert told(catalogue) == {code: severity}
    assert count_unsigned(catalogue)[code.removeprefix("signature.")] == 1


def test_vanished_snapshot_is_the_weightiest() -> None:
    """Somebody deletes backups."""
    catalogue = replace(trusting_catalogue(FIRST, signed(SECOND)), vanished=(VanishedSnapshot("x", str(SECOND.id)),))

    assert next(iter(told(catalogue).items())) == ("snapshot.vanished", Severity.CRITICAL)


def test_next_step_removes_no_snapshot_whose_manifest_alone_was_replaced() -> None:
    """Its data may be whole, and the manifest among the bucket's older versions."""
    vanished = (VanishedSnapshot(str(FIRST.id), str(SECOND.id)),)
    changed = replace(FIRST, vouching=Vouching(Standing.BROKEN))

    [replaced, _] = judge_signatures(replace(trusting_catalogue(FIRST, signed(SECOND)), vanished=vanished))

    assert (replaced.code, "snapshot delete" in replaced.next_step) == ("snapshot.vanished", False)
    assert set(told(replace(trusting_catalogue(changed, signed(SECOND)), vanished=vanished))) == {"signature.broken"}


def readiness_reasons(catalogue: Catalogue, **terms: bool) -> dict[str, Weight]:
    now = moment("2026-08-20 03:30")
    facts = ReadinessFacts(cluster="prod", now=now, catalogue=catalogue, read_at=now, terms=ReadinessTerms(**terms))
    return {each.code: each.weight for each in judge_readiness(facts).reasons if each.code.startswith("signature")}


def test_readiness_says_in_one_note_that_nobody_is_trusted_and_no_without_any_signature() -> None:
    """The first changes nothing for anybody; the second is the end of the way back."""
    assert readiness_reasons(catalogue_of(FIRST), trusts_signers=False) == {"signature.not_asked": Weight.NOTE}
    assert readiness_reasons(trusting_catalogue(FIRST)) == {"signature.none": Weight.OBSTACLE}
    assert readiness_reasons(trusting_catalogue(signed(FIRST))) == {}


def test_kit_from_before_signatures_is_told_that_it_believes_everybody() -> None:
    """It lies in a safe, and is found in a disaster."""
    assert signer_check(catalogue_of(FIRST, following(SECOND, FIRST))).result is KitResult.WARNING
    assert signer_check(trusting_catalogue(signed(FIRST), signed(following(SECOND, FIRST)))).result is KitResult.PASSED


def test_cluster_with_external_backups_is_not_told_to_take_a_snapshot() -> None:
    damaged = judge_newest(replace(SECOND, data=DataPresence.MISSING), FIRST)
    unverified = judge_newest(SECOND.with_records(proofs=()), FIRST)

    assert "etcd-dr snapshot save" in hint_commands(damaged.where_watched(is_watched=False).next_step)
    assert hint_commands(damaged.where_watched(is_watched=True).next_step) == ["etcd-dr watch"]
    assert unverified.where_watched(is_watched=True) == unverified
