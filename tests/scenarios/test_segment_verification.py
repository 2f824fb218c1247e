"""Verification of change log segments that no other store can replace."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.errors import StoreFull
from fakes.leadership import FakeLeadership
from fakes.signers import SigningUser, make_signatures
from scenarios.copied_cluster import running_cluster
from scenarios.operator_with_copies import OperatorWithCopies

RECORDING = ChangeLogSection(enabled=True)
DAMAGED = ("copy.damaged", "main")
TINY_FRACTION = 1e-12  # The rotation never reaches a segment.


@pytest.fixture(params=["unsigned", "signed"])
def operator(tmp_path: Path, request: pytest.FixtureRequest) -> OperatorWithCopies:
    operator = OperatorWithCopies(tmp_path)
    if request.param == "signed":
        owner = SigningUser(tmp_path, "owner")
        for store in operator.stores.values():
            store.signatures = owner.signatures(trusting=[owner])
    operator.restart(change_log=RECORDING)
    operator.back_up()
    return operator


def record_garbage(operator: OperatorWithCopies) -> str:
    key = operator.record_segment().key(operator.layout)
    operator.stores["main"].add_object(key, b"garbage")
    return key


def record_damaged_payload(operator: OperatorWithCopies) -> None:
    operator.stores["main"].flip_bit(operator.record_segment().key(operator.layout), offset=-1)


def test_overwritten_segment_is_reported_until_it_is_deleted(operator: OperatorWithCopies) -> None:
    key = record_garbage(operator)

    operator.verify()
    assert DAMAGED in operator.store_findings()

    operator.stores["main"].delete(key)
    operator.verify()
    assert DAMAGED not in operator.store_findings()


def test_segment_is_verified_even_if_the_store_is_too_full_for_results(operator: OperatorWithCopies) -> None:
    record_damaged_payload(operator)
    operator.stores["main"].fail("put", StoreFull("quota exceeded"), times=100)

    operator.verify()

    assert DAMAGED in operator.store_findings()


def test_first_verification_after_a_restart_finds_the_damage_again(operator: OperatorWithCopies) -> None:
    record_damaged_payload(operator)
    operator.verify()
    operator.restart(change_log=RECORDING)
    operator.scope.verified_fraction = TINY_FRACTION
    operator.read_stores()

    operator.verify()

    assert DAMAGED in operator.store_findings()


def test_entire_log_is_verified_once_per_period_of_leadership(operator: OperatorWithCopies) -> None:
    operator.scope.verified_fraction = TINY_FRACTION
    operator.verify()
    record_damaged_payload(operator)
    operator.verify()
    assert DAMAGED not in operator.store_findings()

    leadership = operator.scope.leadership
    operator.scope.leadership = FakeLeadership(term=None)
    operator.copy()
    operator.scope.leadership = leadership
    operator.verify()

    assert DAMAGED in operator.store_findings()


@pytest.mark.parametrize("operator", ["signed"], indirect=True)
def test_header_with_an_invalid_signature_is_reported_in_the_next_run(operator: OperatorWithCopies) -> None:
    operator.scope.verified_fraction = TINY_FRACTION
    operator.verify()
    key = operator.record_segment().key(operator.layout)
    store = operator.stores["main"]
    store.add_object(key, store.body(key).replace(b"prod", b"edited", 1))

    operator.verify()

    assert DAMAGED in operator.store_findings()


@pytest.mark.parametrize("operator", ["signed"], indirect=True)
@pytest.mark.parametrize("has_old_key", [False, True])
def test_segment_from_before_the_current_signing_key_is_not_damage(
    operator: OperatorWithCopies, tmp_path: Path, has_old_key: bool
) -> None:
    store = operator.stores["main"]
    current = store.signatures
    store.signatures = make_signatures(tmp_path, signing=SigningUser(tmp_path, "old") if has_old_key else None)
    operator.record_segment()
    store.signatures = current

    operator.verify()

    assert DAMAGED not in operator.store_findings()


def test_verify_command_reports_an_overwritten_segment_if_signatures_are_required(tmp_path: Path) -> None:
    owner = SigningUser(tmp_path, "owner")
    with running_cluster(tmp_path) as cluster:
        cluster.config["trust"] = {"signers": [owner.public_key_line], "signing_key": str(owner.key_file)}
        cluster.save()
        segment = tmp_path / "main" / cluster.record_change()
        segment.write_bytes(b"garbage")

        result = cluster.snapshot("verify", "--all", "--level", "stored")

    assert result.status == 1
    assert segment.name in result.out
