"""Tests for the quirks of S3-compatible stores. Either the defaults work, or the error suggests a setting."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import unquote

import pytest

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.errors import ObjectExists, ObjectLocked, StoreDenied, StoreError, StoreMisconfigured
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import commit_snapshot
from etcd_dr.workflows.snapshots.retention import apply_retention
from fakes.catalog import snapshot
from fakes.context import fake_context
from real.peers import mock_s3
from real.peers.mock_s3 import Quirk, rejects_requests, reports_versioning
from real.store_settings import PART_BYTES, ServedBucket, save_snapshot, upload

pytestmark = pytest.mark.suite("integration")


@pytest.mark.parametrize(
    "quirk",
    [
        mock_s3.rejects_checksum_headers,
        mock_s3.rejects_checksums_in_part_lists,
        mock_s3.rejects_conditional_multipart,
    ],
)
def test_omits_optional_features_that_the_store_rejects(bucket: ServedBucket, quirk: Quirk) -> None:
    save_snapshot(bucket.open(quirk))

    assert bucket.objects.keys() == {"v1/data", "v1/manifest.json"}


@pytest.mark.parametrize(
    "quirks",
    [
        pytest.param([], id="condition ignored"),
        pytest.param([mock_s3.rejects_conditional_multipart], id="condition rejected"),
    ],
)
def test_multipart_upload_does_not_overwrite_if_conditions_are_unsupported(
    bucket: ServedBucket, quirks: list[Quirk]
) -> None:
    """The probe uses a single PUT, so its result does not apply to multipart uploads."""
    bucket.supports_conditional_multipart = False
    store = bucket.open(*quirks)
    pending = store.begin_upload("v1/data")
    pending.write(bytes(PART_BYTES + 1))
    store.put("v1/data", b"other writer", if_absent=True)

    with pytest.raises(ObjectExists):
        pending.commit()
    pending.abort()

    assert bucket.objects["v1/data"][0] == b"other writer"
    assert bucket.uploads == {}


@pytest.mark.parametrize("checksums", ["crc32c", "md5", "none"])
def test_every_body_is_signed_without_tls(bucket: ServedBucket, checksums: str) -> None:
    """Ceph 19 ignores CRC32C, so only the signature protects a part. The last two parts use recycled buffers."""
    store = bucket.open(checksums=checksums, upload_threads=1)
    body = b"a" * PART_BYTES + b"b" * PART_BYTES + b"c" * PART_BYTES + b"d"

    upload(store, "v1/data", body)
    store.put("v1/manifest.json", b"{}", if_absent=True)

    puts = [request for request in bucket.requests if request.method == "PUT" and request.key.startswith("v1/")]
    assert [request.headers["x-amz-content-sha256"] != "UNSIGNED-PAYLOAD" for request in puts] == [True] * 5
    assert bucket.objects["v1/data"][0] == body


def test_multipart_upload_works_with_write_only_credentials(bucket: ServedBucket) -> None:
    """These credentials cannot check whether the key exists, but the store enforces the condition."""
    upload(
        bucket.open(rejects_requests(lambda request: request.method in {"GET", "HEAD"})),
        "v1/data",
        bytes(PART_BYTES + 1),
    )

    assert bucket.objects.keys() == {"v1/data"}


def test_bucket_lock_rule_allows_new_objects_and_protects_existing_objects(bucket: ServedBucket) -> None:
    """Cloudflare R2 rejects an overwrite before it evaluates If-None-Match."""
    store = bucket.open(mock_s3.enforces_bucket_lock(bucket))

    save_snapshot(store)

    assert not store.guarantees().put_if_absent
    with pytest.raises(ObjectExists):
        store.put("v1/manifest.json", b"other writer", if_absent=True)
    with pytest.raises(ObjectLocked) as delete_failure:
        store.delete("v1/data")
    with pytest.raises(ObjectLocked) as overwrite_failure:
        store.put("v1/data", b"", if_absent=False)
    assert "r2 bucket lock list" in delete_failure.value.next_step
    assert "r2 bucket lock list" in overwrite_failure.value.next_step


def test_retention_continues_after_a_locked_snapshot(bucket: ServedBucket) -> None:
    layout = ClusterLayout(prefix="", cluster="prod")
    locked, unlocked, newest = (snapshot(f"2026-08-{day} 03:00", plain=b"x") for day in (17, 18, 19))
    archive = Archive(
        bucket.open(mock_s3.enforces_bucket_lock(bucket, prefix=layout.folder(locked.id))), layout, fake_context()
    )
    for entry in (locked, unlocked, newest):
        archive.store.put(layout.data(entry.id), b"x" * entry.manifest.stored_size_bytes, if_absent=True)
        commit_snapshot(archive, entry.manifest, entry.verifications)

    outcome = apply_retention(archive, read_catalog(archive), policy=RetentionPolicy(keep_last=1))

    assert [entry.snapshot_id for entry in outcome.locked] == [locked.id]
    assert [decision.id for decision in outcome.removed] == [unlocked.id]


RULE = (
    "<ID>old</ID><Status>{}</Status><Filter><Prefix>{}</Prefix></Filter>"
    "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>"
)


@pytest.mark.parametrize(
    ("quirks", "has_advice"),
    [
        pytest.param([reports_versioning()], True, id="no rule"),
        pytest.param([reports_versioning(RULE.format("Enabled", "logs/"))], True, id="rule for another prefix"),
        pytest.param([reports_versioning(RULE.format("Disabled", ""))], True, id="rule disabled"),
        pytest.param([reports_versioning(RULE.format("Enabled", ""))], False, id="rule expires noncurrent versions"),
        pytest.param([reports_versioning(status="Suspended")], False, id="versioning suspended"),
        pytest.param(
            [rejects_requests(lambda request: "versioning" in request.query)], False, id="versioning query denied"
        ),
        pytest.param(
            [rejects_requests(lambda request: "versioning" in request.query, 501, "NotImplemented")],
            False,
            id="versioning query not implemented",
        ),
        pytest.param(
            [rejects_requests(lambda request: "lifecycle" in request.query), reports_versioning()],
            False,
            id="lifecycle query denied",
        ),
    ],
)
def test_warns_only_if_noncurrent_versions_are_known_to_never_expire(
    bucket: ServedBucket, quirks: list[Quirk], has_advice: bool
) -> None:
    """Backblaze B2 always keeps versions, so retention frees no space.

    A false warning could lead the user to expire versions that are still needed.
    """
    advice = bucket.open(*quirks).advice()

    if has_advice:
        assert "NoncurrentVersionExpiration" in advice
    else:
        assert advice == ""


@pytest.mark.parametrize(
    "quirks",
    [
        pytest.param([], id="versions can be deleted"),
        pytest.param([mock_s3.denies_version_deletion], id="versions cannot be deleted"),
    ],
)
def test_probe_leaves_no_visible_object_in_a_versioned_bucket(bucket: ServedBucket, quirks: list[Quirk]) -> None:
    bucket.returns_version_ids = True

    bucket.open(*quirks).guarantees()

    assert bucket.objects == {}


def test_drops_a_rejected_region_only_if_it_came_from_the_environment(
    bucket: ServedBucket, monkeypatch: pytest.MonkeyPatch
) -> None:
    """EKS sets AWS_REGION in pods, even if they write to a store outside AWS."""
    monkeypatch.setenv("AWS_REGION", "eu-central-1")
    store = bucket.open(mock_s3.rejects_aws_regions)

    assert list(store.list("v1/")) == []
    save_snapshot(store)

    assert sum("/eu-central-1/" in request.headers["authorization"] for request in bucket.requests) == 1
    with pytest.raises(StoreMisconfigured, match="eu-central-1"):
        list(bucket.open(region="eu-central-1").list("v1/"))


def test_keeps_the_region_after_an_unrelated_rejection(bucket: ServedBucket, monkeypatch: pytest.MonkeyPatch) -> None:
    """A HEAD response has no body, so it does not explain the rejection."""
    monkeypatch.setenv("AWS_REGION", "eu-central-1")
    store = bucket.open(lambda request: mock_s3.MockResponse(400) if request.method == "HEAD" else None)

    with pytest.raises(StoreMisconfigured):
        store.head("v1/a")

    assert list(store.list("v1/")) == []
    assert "/eu-central-1/" in bucket.requests[-1].headers["authorization"]


def test_falls_back_to_md5_unless_crc32c_is_configured(bucket: ServedBucket) -> None:
    store = bucket.open(mock_s3.rejects_checksum_headers)

    store.put("v1/a", b"x", if_absent=False)
    store.put("v1/b", b"x", if_absent=False)
    with pytest.raises(StoreMisconfigured) as raised:
        bucket.open(checksums="crc32c").put("v1/c", b"x", if_absent=False)

    sent = [(request.key, "content-md5" in request.headers) for request in bucket.requests]
    assert sent == [("v1/a", False), ("v1/a", True), ("v1/b", True), ("v1/c", False)]
    assert bucket.events.named("store.checksums_refused")[0].fields["sent"] == "md5"
    assert "checksums: md5" in raised.value.next_step


def test_checksum_fallback_does_not_hide_an_unrelated_error(bucket: ServedBucket) -> None:
    """An unsuccessful fallback must not affect later requests either."""
    store = bucket.open(rejects_requests(lambda request: request.key == "v1/a", 400, "InvalidStorageClass"))

    with pytest.raises(StoreMisconfigured, match="InvalidStorageClass"):
        store.put("v1/a", b"x", if_absent=False)
    store.put("v1/b", b"x", if_absent=False)

    assert "x-amz-checksum-crc32c" in bucket.requests[-1].headers


@pytest.mark.parametrize("quirk", [mock_s3.lacks_upload_listing, mock_s3.lists_objects_instead_of_uploads])
def test_returns_no_uploads_if_the_store_cannot_list_them(bucket: ServedBucket, quirk: Quirk) -> None:
    assert list(bucket.open(quirk).unfinished_uploads("v1/")) == []


def test_warns_once_about_the_missing_permission_to_list_uploads(bucket: ServedBucket) -> None:
    """Retention lists the uploads on every run."""
    store = bucket.open(mock_s3.denies_upload_listing)

    assert list(store.unfinished_uploads("v1/")) == []
    assert list(store.unfinished_uploads("v1/")) == []

    (event,) = bucket.events.named("store.uploads_unseen")
    assert "s3:ListBucketMultipartUploads" in str(event.fields["next_step"])


def test_listing_uploads_fails_with_invalid_credentials(bucket: ServedBucket) -> None:
    """An empty result would suggest that no cleanup is needed."""
    bucket.quirks = [rejects_requests(lambda _: True, 403, "InvalidAccessKeyId")]

    with pytest.raises(StoreDenied):
        list(bucket.open().unfinished_uploads("v1/"))


def test_suggests_and_supports_virtual_hosted_addressing(bucket: ServedBucket, monkeypatch: pytest.MonkeyPatch) -> None:
    """Custom endpoints default to path style. The test server is also the proxy, which avoids a DNS lookup."""
    with pytest.raises(StoreMisconfigured) as raised:
        list(bucket.open(mock_s3.requires_virtual_host_style).list("v1/"))
    bucket.requests.clear()
    monkeypatch.setenv("http_proxy", bucket.endpoint)
    monkeypatch.setenv("no_proxy", "")

    save_snapshot(bucket.open(endpoint="http://store.test", path_style=False))

    assert "path_style: false" in raised.value.next_step
    assert {request.host for request in bucket.requests} == {"backups.store.test"}


def test_accepts_a_ceph_bucket_name_with_a_tenant(bucket: ServedBucket) -> None:
    """By default, botocore rejects such a name as invalid."""
    save_snapshot(bucket.open(bucket="platform:backups"))

    assert {unquote(request.path).split("/")[1] for request in bucket.requests} == {"platform:backups"}
    assert bucket.objects.keys() == {"v1/data", "v1/manifest.json"}


def test_suggests_the_encryption_setting_that_the_bucket_requires(bucket: ServedBucket, tmp_path: Path) -> None:
    """AWS returns only AccessDenied."""
    (tmp_path / "key").write_bytes(bytes(32))

    with pytest.raises(StoreError) as with_customer_key:
        save_snapshot(bucket.open(mock_s3.blocks_customer_keys, sse="customer", sse_customer_key_file=tmp_path / "key"))
    with pytest.raises(StoreError) as without_encryption:
        save_snapshot(bucket.open(mock_s3.requires_encryption_header))
    save_snapshot(bucket.open(sse="AES256"))

    assert "`sse: AES256` instead" in with_customer_key.value.next_step
    assert "Set `sse: AES256` or" in without_encryption.value.next_step
