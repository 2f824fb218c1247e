"""What is said of snapshots that no trusted signer vouches for, and of those that vanished."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.domain.findings import Severity
from etcd_dr.domain.readiness.kit import KitResult, check_signers
from etcd_dr.domain.readiness.verdict import ReadinessFacts, ReadinessSettings, ReadinessSeverity, evaluate_readiness
from etcd_dr.domain.signatures import SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog, VanishedSnapshot
from etcd_dr.domain.snapshots.evaluation import evaluate_newest
from etcd_dr.domain.snapshots.signature_findings import count_unsigned, evaluate_signatures
from etcd_dr.domain.snapshots.snapshot import DataPresence
from etcd_dr.hints import hint_commands
from fakes.catalog import catalog_of, following, moment, signed, snapshot, trusting_catalog

FIRST, SECOND, THIRD = (snapshot(f"2026-08-20 0{hour}:00") for hour in (1, 2, 3))


def told(catalog: Catalog) -> dict[str, Severity]:
    return {each.code: each.severity for each in evaluate_signatures(catalog)}


def test_snapshots_of_earlier_releases_are_calm_and_later_ones_without_a_signature_an_alarm() -> None:
    """Signing begins with the first snapshot that was signed when it was taken, and not with a look at an old one."""
    assert told(trusting_catalog(FIRST, signed(SECOND))) == {"signature.older": Severity.INFO}
    assert told(trusting_catalog(signed(FIRST), SECOND)) == {"signature.missing": Severity.WARNING}
    looked_at = signed(FIRST, is_later=True)
    assert told(trusting_catalog(looked_at, SECOND, signed(THIRD))) == {"signature.older": Severity.INFO}


@pytest.mark.parametrize(
    ("vouching", "code", "severity"),
    [
        (
            SignatureCheck(SignatureStatus.UNTRUSTED, "SHA256:abc", "ssh-ed25519 abc"),
            "signature.untrusted",
            Severity.WARNING,
        ),
        (SignatureCheck(SignatureStatus.BROKEN), "signature.broken", Severity.CRITICAL),
    ],
)
def test_wrong_signature_is_told_whenever_its_snapshot_was_taken(
    vouching: SignatureCheck, code: str, severity: Severity
) -> None:
    """The time stands in the manifest, which is what nobody vouches for."""
    catalog = trusting_catalog(replace(FIRST, signature=vouching), signed(SECOND))

    assert told(catalog) == {code: severity}
    assert count_unsigned(catalog)[code.removeprefix("signature.")] == 1


def test_vanished_snapshot_is_the_weightiest() -> None:
    """Somebody deletes backups."""
    catalog = replace(trusting_catalog(FIRST, signed(SECOND)), vanished=(VanishedSnapshot("x", str(SECOND.id)),))

    assert next(iter(told(catalog).items())) == ("snapshot.vanished", Severity.CRITICAL)


def test_next_step_removes_no_snapshot_whose_manifest_alone_was_replaced() -> None:
    """Its data may be whole, and the manifest among the bucket's older versions."""
    vanished = (VanishedSnapshot(str(FIRST.id), str(SECOND.id)),)
    changed = replace(FIRST, signature=SignatureCheck(SignatureStatus.BROKEN))

    [replaced, _] = evaluate_signatures(replace(trusting_catalog(FIRST, signed(SECOND)), vanished=vanished))

    assert (replaced.code, "snapshot delete" in replaced.next_step) == ("snapshot.vanished", False)
    assert set(told(replace(trusting_catalog(changed, signed(SECOND)), vanished=vanished))) == {"signature.broken"}


def readiness_reasons(catalog: Catalog, **terms: bool) -> dict[str, ReadinessSeverity]:
    now = moment("2026-08-20 03:30")
    facts = ReadinessFacts(cluster="prod", now=now, catalog=catalog, read_at=now, settings=ReadinessSettings(**terms))
    return {each.code: each.severity for each in evaluate_readiness(facts).reasons if each.code.startswith("signature")}


def test_readiness_says_in_one_note_that_nobody_is_trusted_and_no_without_any_signature() -> None:
    """The first changes nothing for anybody; the second is the end of the way back."""
    assert readiness_reasons(catalog_of(FIRST), trusts_signers=False) == {"signature.not_asked": ReadinessSeverity.NOTE}
    assert readiness_reasons(trusting_catalog(FIRST)) == {"signature.none": ReadinessSeverity.BLOCKER}
    assert readiness_reasons(trusting_catalog(signed(FIRST))) == {}


def test_kit_from_before_signatures_is_told_that_it_believes_everybody() -> None:
    """It lies in a safe, and is found in a disaster."""
    assert check_signers(catalog_of(FIRST, following(SECOND, FIRST))).result is KitResult.WARNING
    assert check_signers(trusting_catalog(signed(FIRST), signed(following(SECOND, FIRST)))).result is KitResult.PASSED


def test_cluster_with_external_backups_is_not_told_to_take_a_snapshot() -> None:
    damaged = evaluate_newest(replace(SECOND, data=DataPresence.MISSING), FIRST)
    unverified = evaluate_newest(SECOND.with_records(verifications=()), FIRST)

    assert "etcd-dr snapshot save" in hint_commands(damaged.with_external_hint(is_external=False).next_step)
    assert hint_commands(damaged.with_external_hint(is_external=True).next_step) == ["etcd-dr watch"]
    assert unverified.with_external_hint(is_external=True) == unverified
