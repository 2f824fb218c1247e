"""The contract for reading lifecycle rules, for MinIO and the mock S3 server.

MinIO has no archive storage classes, so transitions are tested only on the mock, in scenarios/test_bucket_checks.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from contract.buckets import OBJECT_TAGS, Bucket, LifecycleRule, MockBucket, RealBucket
from etcd_dr.domain.retention.lifecycle_action import LifecycleAction

RULE = {"ID": "expire", "Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 7}}
ACTION = LifecycleAction(rule_id="expire", after_days=7)
NONCURRENT_RULE = {
    "ID": "noncurrent",
    "Status": "Enabled",
    "Filter": {"Prefix": ""},
    "NoncurrentVersionExpiration": {"NoncurrentDays": 7},
}
MATCHING_TAG = {"Key": "team", "Value": OBJECT_TAGS["team"]}
OTHER_TAG = {"Key": "temporary", "Value": "yes"}


@pytest.fixture(params=["mock", pytest.param("minio", marks=pytest.mark.suite("integration"))])
def bucket(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Bucket]:
    if request.param == "mock":
        bucket = MockBucket(tmp_path)
    else:
        bucket = RealBucket(request.getfixturevalue("minio_server"), tmp_path)
    yield bucket
    bucket.close()


def test_new_bucket_has_no_lifecycle_actions(bucket: Bucket) -> None:
    assert bucket.store.lifecycle_actions() == ()


@pytest.mark.parametrize(
    ("rule_filter", "expected"),
    [
        pytest.param({}, ACTION, id="empty filter"),
        pytest.param({"Prefix": "etcd/"}, replace(ACTION, prefix="etcd/"), id="prefix"),
        pytest.param({"Tag": MATCHING_TAG}, ACTION, id="tag"),
        pytest.param(
            {"And": {"Prefix": "etcd/", "Tags": [MATCHING_TAG]}}, replace(ACTION, prefix="etcd/"), id="prefix and tag"
        ),
        pytest.param(
            {"And": {"Prefix": "etcd/", "ObjectSizeGreaterThan": 10, "ObjectSizeLessThan": 99}},
            replace(ACTION, prefix="etcd/", larger_than_bytes=10, smaller_than_bytes=99),
            id="prefix and size range",
        ),
    ],
)
def test_reports_an_expiration_with_its_filter(
    bucket: Bucket, rule_filter: dict[str, object], expected: LifecycleAction
) -> None:
    bucket.set_lifecycle_rules(RULE | {"Filter": rule_filter})

    assert bucket.store.lifecycle_actions() == (expected,)


def test_reports_expirations_by_age_and_by_date(bucket: Bucket) -> None:
    bucket.set_lifecycle_rules(RULE, RULE | {"ID": "final", "Expiration": {"Date": "2099-01-01T00:00:00Z"}})

    by_age, by_date = bucket.store.lifecycle_actions()

    assert by_age == ACTION
    assert by_date == LifecycleAction(rule_id="final", from_date=datetime(2099, 1, 1, tzinfo=UTC))


@pytest.mark.parametrize(
    "rule",
    [
        pytest.param(RULE | {"Status": "Disabled"}, id="disabled"),
        pytest.param(RULE | {"Filter": {"Tag": OTHER_TAG}}, id="other tag"),
        pytest.param(RULE | {"Filter": {"And": {"Tags": [MATCHING_TAG, OTHER_TAG]}}}, id="one of two tags matches"),
        pytest.param(RULE | {"Expiration": {"ExpiredObjectDeleteMarker": True}}, id="delete markers only"),
        pytest.param(NONCURRENT_RULE, id="noncurrent versions only"),
    ],
)
def test_omits_a_rule_that_cannot_expire_a_snapshot(bucket: Bucket, rule: LifecycleRule) -> None:
    bucket.set_lifecycle_rules(rule)

    assert bucket.store.lifecycle_actions() == ()


def test_recommends_expiring_noncurrent_versions_until_a_rule_exists(bucket: Bucket) -> None:
    bucket.set_versioning("Enabled")
    assert "NoncurrentVersionExpiration" in bucket.store.advice()

    bucket.set_lifecycle_rules(NONCURRENT_RULE)

    assert bucket.store.advice() == ""


@pytest.mark.parametrize(
    "rule",
    [
        pytest.param(NONCURRENT_RULE | {"Status": "Disabled"}, id="disabled"),
        pytest.param(NONCURRENT_RULE | {"Filter": {"Prefix": "logs/"}}, id="other prefix"),
        pytest.param(RULE, id="current versions only"),
    ],
)
def test_unrelated_rule_does_not_suppress_the_recommendation(bucket: Bucket, rule: LifecycleRule) -> None:
    bucket.set_versioning("Enabled")

    bucket.set_lifecycle_rules(rule)

    assert "NoncurrentVersionExpiration" in bucket.store.advice()
