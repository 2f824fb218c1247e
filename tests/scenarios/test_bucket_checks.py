"""Lifecycle rules and missing permissions, on a simulated S3 server.

MinIO cannot show these cases: it has no archive storage classes, and its s3:ListBucket includes listing versions.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine
from builders.operator import OperatorHarness
from etcd_dr.config.cluster import ChangeLogSection, RetentionSection
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.retention.lifecycle import ARCHIVES, EXPIRES, UNKNOWN
from etcd_dr.domain.snapshots.hidden import HiddenObject
from etcd_dr.errors import StoreDenied
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.lifecycle import check_lifecycle
from fakes.context import fake_context
from real.peers.mock_s3 import Quirk, denies_version_deletion, rejects_requests, reports_versioning
from real.store_settings import ServedBucket

LAYOUT = ClusterLayout("etcd", "prod")
DAY = timedelta(days=1)
EXPIRATION = "<Expiration><Days>7</Days></Expiration>"
DENIES_VERSIONS = rejects_requests(lambda request: "versions" in request.query)


@pytest.fixture
def bucket(tmp_path: Path) -> Iterator[ServedBucket]:
    with ServedBucket(tmp_path / "keys") as served:
        yield served


@pytest.fixture
def cli(bucket: ServedBucket, tmp_path: Path) -> CommandLine:
    s3 = bucket.section().model_dump(mode="json", exclude_defaults=True)
    etcd = {"endpoints": [bucket.endpoint]}  # required, but never contacted
    config = {
        "clusters": [{"name": "prod", "store": "offsite", "etcd": etcd, "retention": {"keep_monthly": 12}}],
        "stores": [{"name": "offsite", "prefix": "etcd", "s3": s3}],
        "encryption": {"enabled": False},
    }
    (tmp_path / "etcd-dr.yaml").write_text(json.dumps(config))
    return CommandLine(tmp_path)


def with_rule(action: str = EXPIRATION, rule_filter: str = "<Filter/>", status: str = "Enabled") -> Quirk:
    return reports_versioning(f"<ID>old</ID><Status>{status}</Status>{rule_filter}{action}", status="Suspended")


def transition(days: int, storage_class: str) -> str:
    return f"<Transition><Days>{days}</Days><StorageClass>{storage_class}</StorageClass></Transition>"


def problem_codes(
    bucket: ServedBucket,
    behavior: Quirk,
    *,
    interval: timedelta | None = DAY,
    has_pins: bool = False,
    retention: dict[str, Any] | None = None,
    change_log: dict[str, Any] | None = None,
) -> list[str]:
    archive = Archive(bucket.open(behavior, tags={"team": "platform"}), LAYOUT, fake_context())
    section = RetentionSection(keep_monthly=12) if retention is None else RetentionSection(**retention)
    problems = check_lifecycle(
        archive, section.policy, ChangeLogSection(**(change_log or {})), interval=interval, has_pins=has_pins
    )
    return [problem.code for problem in problems]


@pytest.mark.parametrize(
    ("action", "expected"),
    [
        (EXPIRATION, [EXPIRES]),
        ("<Expiration><Days>365</Days></Expiration>", []),
        ("<Expiration><Date>2040-01-01T00:00:00Z</Date></Expiration>", [EXPIRES]),
        ("<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>", []),
        ("<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>", []),
        (transition(0, "GLACIER"), [ARCHIVES]),
        (transition(30, "STANDARD_IA") + transition(90, "DEEP_ARCHIVE"), [ARCHIVES]),
        (transition(30, "GLACIER_IR"), []),
        (transition(400, "GLACIER"), []),
        (transition(1, "GLACIER") + transition(5, "DEEP_ARCHIVE") + EXPIRATION, [EXPIRES, ARCHIVES]),
    ],
)
def test_lifecycle_actions(bucket: ServedBucket, action: str, expected: list[str]) -> None:
    assert problem_codes(bucket, with_rule(action)) == expected


@pytest.mark.parametrize(
    ("rule_filter", "matches"),
    [
        ("<Prefix>etcd/</Prefix>", True),
        ("<Prefix>logs/</Prefix>", False),
        ("<Filter><Prefix>et</Prefix></Filter>", True),
        ("<Filter><Prefix>etcd/v1/prod/snapshots/</Prefix></Filter>", True),
        ("<Filter><Prefix>etcd/v1/prod/snapshots/2026</Prefix></Filter>", True),
        ("<Filter><Prefix>etcd/v1/prod/snapshots/tmp</Prefix></Filter>", False),
        ("<Filter><Prefix>etcd/v1/prod-2/</Prefix></Filter>", False),
        ("<Filter><Prefix>etcd/v1/prod/changes/</Prefix></Filter>", False),
        ("<Filter><Tag><Key>team</Key><Value>platform</Value></Tag></Filter>", True),
        ("<Filter><Tag><Key>team</Key><Value>web</Value></Tag></Filter>", False),
        ("<Filter><And><Prefix>logs/</Prefix><Tag><Key>team</Key><Value>platform</Value></Tag></And></Filter>", False),
        ("<Filter><ObjectSizeGreaterThan>4999</ObjectSizeGreaterThan></Filter>", True),
        ("<Filter><ObjectSizeGreaterThan>5000</ObjectSizeGreaterThan></Filter>", False),
        ("<Filter><And><Prefix>etcd/</Prefix><ObjectSizeLessThan>2000</ObjectSizeLessThan></And></Filter>", True),
        ("<Filter><ObjectSizeLessThan>1000</ObjectSizeLessThan></Filter>", False),
    ],
)
def test_lifecycle_filters(bucket: ServedBucket, rule_filter: str, matches: bool) -> None:
    folder = f"{LAYOUT.snapshots}20260820T030000Z-0123456789ab/"
    bucket.objects |= {f"{folder}data": (bytes(5000), {}), f"{folder}manifest.json": (bytes(1000), {})}

    assert problem_codes(bucket, with_rule(rule_filter=rule_filter)) == ([EXPIRES] if matches else [])


@pytest.mark.parametrize(
    ("settings", "conflicts"),
    [
        ({"retention": {"keep_daily": 7}}, False),
        ({"retention": {"keep_daily": 8}}, True),
        ({"retention": {"keep_daily": 7}, "has_pins": True}, True),
        ({"retention": {"keep_daily": 3}, "interval": 7 * DAY}, True),
        ({"retention": {"keep_last": 24}, "interval": DAY / 24}, False),
        ({"retention": {"keep_last": 24}}, True),
        ({"retention": {"keep_last": 2}, "interval": None}, True),
        ({"retention": {"keep_within": "30d"}, "interval": None}, True),
        ({"retention": {"keep_weekly": 1}, "interval": None}, False),
        ({"retention": {}}, True),
        ({"retention": {"keep_daily": 3}, "change_log": {"enabled": True, "retention": "14d"}}, True),
        ({"retention": {"keep_daily": 3}, "change_log": {"enabled": True, "retention": "6d"}}, False),
    ],
)
def test_expiration_after_seven_days_is_compared_with_the_policy(
    bucket: ServedBucket, settings: dict[str, Any], conflicts: bool
) -> None:
    assert problem_codes(bucket, with_rule(), **settings) == ([EXPIRES] if conflicts else [])


@pytest.mark.parametrize(
    ("behavior", "expected"),
    [
        pytest.param(with_rule(status="Disabled"), [], id="disabled rule"),
        pytest.param(rejects_requests(lambda request: "lifecycle" in request.query), [UNKNOWN], id="access denied"),
        pytest.param(
            rejects_requests(lambda request: "lifecycle" in request.query, 501, "NotImplemented"), [], id="unsupported"
        ),
        pytest.param(reports_versioning("<Action><Delete/></Action>"), [UNKNOWN], id="Google Cloud Storage schema"),
    ],
)
def test_rules_that_are_disabled_or_unreadable(bucket: ServedBucket, behavior: Quirk, expected: list[str]) -> None:
    assert problem_codes(bucket, behavior) == expected


def test_operator_reports_a_conflicting_rule_until_it_is_removed(bucket: ServedBucket, tmp_path: Path) -> None:
    operator = OperatorHarness(tmp_path, keep_monthly=12)
    operator.scope.archive = Archive(bucket.open(with_rule()), LAYOUT, operator.context)

    operator.controller.refresh()
    operator.controller.check_health()

    assert len(operator.scope.state.report.by_code(EXPIRES)) == 1

    bucket.quirks.clear()
    operator.controller.refresh()
    operator.controller.check_health()

    assert operator.scope.state.report.by_code(EXPIRES) == ()


@pytest.mark.parametrize(("retention", "warning_count"), [(None, 1), ({"keep_within": "2d"}, 0)])
def test_config_check_compares_the_rules_of_a_copy_with_its_own_retention(
    bucket: ServedBucket, cli: CommandLine, retention: dict[str, str] | None, warning_count: int
) -> None:
    bucket.quirks.append(with_rule())
    path = cli.directory / "etcd-dr.yaml"
    config = json.loads(path.read_text())
    config["stores"].append({"name": "local", "directory": {"path": cli.store}})
    copies = [{"store": "offsite", "retention": retention}]
    config["clusters"][0] |= {"store": "local", "schedule": {"cron": "hourly"}, "copies": copies}
    path.write_text(json.dumps(config))

    warnings = cli("config", "check", "--store", "offsite", "-o", "json").document["warnings"]

    assert len(warnings) == warning_count


def test_config_check_names_the_missing_permissions(bucket: ServedBucket, cli: CommandLine) -> None:
    bucket.quirks += [
        rejects_requests(lambda request: "lifecycle" in request.query),
        DENIES_VERSIONS,
        reports_versioning(),
    ]

    lifecycle, versions = cli("config", "check", "--store", "offsite", "-o", "json").document["warnings"]

    assert "s3:GetLifecycleConfiguration" in lifecycle
    assert "s3:ListBucketVersions" in versions


@pytest.mark.parametrize(
    ("versioning", "is_versioned"),
    [(reports_versioning(), True), (rejects_requests(lambda request: "versioning" in request.query), None)],
)
def test_missing_permission_to_list_versions_is_reported(
    bucket: ServedBucket, cli: CommandLine, versioning: Quirk, is_versioned: bool | None
) -> None:
    bucket.quirks += [DENIES_VERSIONS, versioning]

    listing = cli("snapshot", "list")
    failure = cli("snapshot", "list", "-o", "json").document["hidden_check_failure"]
    undelete = cli("snapshot", "undelete", "-o", "json")

    assert listing.status == 0
    assert failure["is_versioned"] == is_versioned
    assert "s3:ListBucketVersions" in listing.out
    assert undelete.error["code"] == "store.denied"


def test_unversioned_bucket_needs_no_permission_to_list_versions(bucket: ServedBucket, cli: CommandLine) -> None:
    bucket.quirks.append(DENIES_VERSIONS)

    assert cli("snapshot", "list", "-o", "json").document["hidden_check_failure"] is None
    assert cli("snapshot", "undelete").status == 0


def test_store_that_does_not_implement_versions_hides_nothing(bucket: ServedBucket, cli: CommandLine) -> None:
    bucket.quirks.append(rejects_requests(lambda request: "versioning" in request.query))
    bucket.quirks.append(rejects_requests(lambda request: "versions" in request.query, 501, "NotImplemented"))

    assert cli("snapshot", "list", "-o", "json").document["hidden_check_failure"] is None


def test_missing_permission_to_remove_a_marker_is_reported(bucket: ServedBucket) -> None:
    now = bucket.clock.now()
    hidden = HiddenObject("etcd/data", 1, "v1", modified_at=now, hidden_at=now, marker_ids=("m1",))

    with pytest.raises(StoreDenied) as raised:
        bucket.open(denies_version_deletion).undelete(hidden)

    assert raised.value.context["action"] == "s3:DeleteObjectVersion"


def test_new_object_that_replaced_a_null_marker_is_not_deleted(bucket: ServedBucket) -> None:
    now = bucket.clock.now()
    hidden = HiddenObject("etcd/index", 1, "v1", modified_at=now, hidden_at=now, marker_ids=("null",))
    bucket.objects[hidden.key] = (b"new", {})

    bucket.open().undelete(hidden)

    assert hidden.key in bucket.objects
