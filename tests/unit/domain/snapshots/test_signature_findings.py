"""Findings about snapshots that have no trusted signature or that have vanished from the store."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.readiness import readiness_facts
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.findings.evaluation import evaluate_readiness
from etcd_dr.domain.readiness.kit import check_signers
from etcd_dr.domain.readiness.verdict import ReadinessSettings
from etcd_dr.domain.signatures import SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog, VanishedSnapshot
from etcd_dr.domain.snapshots.evaluation import evaluate_newest, with_external_hint
from etcd_dr.domain.snapshots.signature_findings import count_unsigned, evaluate_signatures
from etcd_dr.domain.snapshots.snapshot import DataPresence
from etcd_dr.hints import hint_commands
from fakes.catalog import catalog_of, signature_checked_catalog, signed, snapshot, utc_time, with_predecessor

FIRST, SECOND, THIRD = (snapshot(f"2026-08-20 0{hour}:00") for hour in (1, 2, 3))


def severities_by_code(catalog: Catalog) -> dict[str, Severity]:
    return {finding.code: finding.severity for finding in evaluate_signatures(catalog)}


def test_warns_only_about_unsigned_snapshots_taken_after_signing_was_enabled() -> None:
    """Signing starts with the first snapshot that was signed at creation. Signing an old snapshot does not count."""
    assert severities_by_code(signature_checked_catalog(FIRST, signed(SECOND))) == {"signature.older": Severity.INFO}
    assert severities_by_code(signature_checked_catalog(signed(FIRST), SECOND)) == {
        "signature.missing": Severity.WARNING
    }
    signed_later = signed(FIRST, is_attested=True)
    assert severities_by_code(signature_checked_catalog(signed_later, SECOND, signed(THIRD))) == {
        "signature.older": Severity.INFO
    }


@pytest.mark.parametrize(
    ("signature", "code", "severity"),
    [
        (
            SignatureCheck(SignatureStatus.UNTRUSTED, "SHA256:abc", "ssh-ed25519 abc"),
            "signature.untrusted",
            Severity.WARNING,
        ),
        (SignatureCheck(SignatureStatus.BROKEN), "signature.broken", Severity.CRITICAL),
    ],
)
def test_reports_a_bad_signature_regardless_of_the_snapshot_time(
    signature: SignatureCheck, code: str, severity: Severity
) -> None:
    """The time comes from the manifest, which cannot be trusted."""
    catalog = signature_checked_catalog(replace(FIRST, signature=signature), signed(SECOND))

    assert severities_by_code(catalog) == {code: severity}
    assert count_unsigned(catalog)[code.removeprefix("signature.")] == 1


def test_vanished_snapshot_is_critical_and_listed_first() -> None:
    catalog = replace(
        signature_checked_catalog(FIRST, signed(SECOND)), vanished=(VanishedSnapshot("x", str(SECOND.id)),)
    )

    assert next(iter(severities_by_code(catalog).items())) == ("snapshot.vanished", Severity.CRITICAL)


def test_does_not_suggest_deleting_a_snapshot_whose_manifest_was_replaced() -> None:
    """The data may be intact, and the bucket may have an older version of the manifest."""
    vanished = (VanishedSnapshot(str(FIRST.id), str(SECOND.id)),)
    tampered = replace(FIRST, signature=SignatureCheck(SignatureStatus.BROKEN))

    [replaced, _] = evaluate_signatures(replace(signature_checked_catalog(FIRST, signed(SECOND)), vanished=vanished))

    assert replaced.code == "snapshot.vanished"
    assert "snapshot delete" not in replaced.next_step
    assert set(severities_by_code(replace(signature_checked_catalog(tampered, signed(SECOND)), vanished=vanished))) == {
        "signature.broken"
    }


def readiness_reasons(catalog: Catalog, **settings: bool) -> dict[str, Severity]:
    now = utc_time("2026-08-20 03:30")
    facts = readiness_facts(catalog, now=now, settings=ReadinessSettings(**settings))
    return {
        finding.code: finding.severity
        for finding in evaluate_readiness(facts).reasons
        if finding.code.startswith("signature")
    }


def test_missing_signatures_block_readiness_only_if_signers_are_configured() -> None:
    assert readiness_reasons(catalog_of(FIRST)) == {"signature.not_asked": Severity.INFO}
    assert readiness_reasons(signature_checked_catalog(FIRST)) == {"signature.none": Severity.CRITICAL}
    assert readiness_reasons(signature_checked_catalog(signed(FIRST))) == {}


def test_warns_if_a_kit_has_no_trusted_signers_for_a_signed_store() -> None:
    """A kit that predates signing may stay unused until a disaster."""
    assert check_signers(catalog_of(FIRST, with_predecessor(SECOND, FIRST))).severity is Severity.WARNING
    assert (
        check_signers(signature_checked_catalog(signed(FIRST), signed(with_predecessor(SECOND, FIRST)))).severity
        is Severity.OK
    )


def test_does_not_suggest_taking_a_snapshot_if_backups_are_external() -> None:
    damaged = evaluate_newest(replace(SECOND, data=DataPresence.MISSING), FIRST)
    unverified = evaluate_newest(SECOND.with_records(verifications=()), FIRST)

    assert "etcd-dr snapshot save" in hint_commands(with_external_hint(damaged, is_external=False).next_step)
    assert hint_commands(with_external_hint(damaged, is_external=True).next_step) == [
        "etcd-dr snapshot verify-external"
    ]
    assert with_external_hint(unverified, is_external=True) == unverified
