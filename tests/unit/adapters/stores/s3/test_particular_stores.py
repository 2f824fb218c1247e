"""Stores with habits of their own: it works with the defaults, or the message names the setting that helps."""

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
from real.peers import particular_s3 as habits
from real.peers.particular_s3 import Habit, keeps_versions, refuses
from real.store_settings import PART_BYTES, ServedBucket, save_snapshot, upload

pytestmark = pytest.mark.slow

LEFT_OUT = [habits.refuses_checksum_headers, habits.refuses_checksums_in_part_lists, habits.refuses_conditions_on_parts]


@pytest.mark.parametrize("habit", LEFT_OUT)
def test_what_the_store_refuses_is_left_out_where_it_was_not_configured(bucket: ServedBucket, habit: Habit) -> None:
    save_snapshot(bucket.open(habit))

    assert bucket.objects.keys() == {"v1/data", "v1/manifest.json"}


@pytest.mark.parametrize("more", [[], [habits.refuses_conditions_on_parts]])
def test_parts_replace_nothing_where_only_whole_objects_are_guarded(bucket: ServedBucket, more: list[Habit]) -> None:
    """The probe puts a whole object, so its answer does not count for parts."""
    bucket.heeds_conditions_on_parts = False
    store = bucket.open(*more)
    pending = store.begin_upload("v1/data")
    pending.write(bytes(PART_BYTES + 1))
    store.put("v1/data", b"another's", if_absent=True)

    with pytest.raises(ObjectExists):
        pending.commit()
    pending.abort()

    assert (bucket.objects["v1/data"][0], bucket.uploads) == (b"another's", {})


@pytest.mark.parametrize("checksums", ["crc32c", "md5", "none"])
def test_every_body_is_signed_without_tls(bucket: ServedBucket, checksums: str) -> None:
    """Ceph 19 ignores CRC32C, so only the signature protects a part. The last two parts use recycled buffers."""
    store = bucket.open(checksums=checksums, upload_threads=1)
    body = b"a" * PART_BYTES + b"b" * PART_BYTES + b"c" * PART_BYTES + b"d"

    upload(store, "v1/data", body)
    store.put("v1/manifest.json", b"{}", if_absent=True)

    puts = [asked for asked in bucket.requests if asked.method == "PUT" and asked.key.startswith("v1/")]
    assert [asked.headers["x-amz-content-sha256"] != "UNSIGNED-PAYLOAD" for asked in puts] == [True] * 5
    assert bucket.objects["v1/data"][0] == body


def test_credentials_that_only_write_can_upload_in_parts(bucket: ServedBucket) -> None:
    """They may not look whether the name is taken; the store heeds the condition."""
    upload(bucket.open(refuses(lambda asked: asked.method in {"GET", "HEAD"})), "v1/data", bytes(PART_BYTES + 1))

    assert bucket.objects.keys() == {"v1/data"}


def test_lock_rule_of_the_bucket_lets_new_objects_pass_and_keeps_old_ones(bucket: ServedBucket) -> None:
    """Cloudflare R2 refuses what would replace an object before it looks at If-None-Match."""
    store = bucket.open(habits.locks_by_rule(bucket))

    save_snapshot(store)

    assert not store.guarantees().put_if_absent
    with pytest.raises(ObjectExists):
        store.put("v1/manifest.json", b"another's", if_absent=True)
    for change in (lambda: store.delete("v1/data"), lambda: store.put("v1/data", b"", if_absent=False)):
        with pytest.raises(ObjectLocked) as raised:
            change()
        assert "r2 bucket lock list" in raised.value.next_step


def test_retention_goes_on_behind_what_a_lock_rule_keeps(bucket: ServedBucket) -> None:
    layout = ClusterLayout(prefix="", cluster="prod")
    locked, free, newest = (snapshot(f"2026-08-{day} 03:00", plain=b"x") for day in (17, 18, 19))
    archive = Archive(
        bucket.open(habits.locks_by_rule(bucket, prefix=layout.folder(locked.id))), layout, fake_context()
    )
    for made in (locked, free, newest):
        archive.store.put(layout.data(made.id), b"x" * made.manifest.stored_size_bytes, if_absent=True)
        commit_snapshot(archive, made.manifest, made.verifications)

    outcome = apply_retention(archive, read_catalog(archive), policy=RetentionPolicy(keep_last=1))

    assert [spared.snapshot_id for spared in outcome.locked] == [locked.id]
    assert [decision.id for decision in outcome.removed] == [free.id]


RULE = (
    "<ID>old</ID><Status>{}</Status><Filter><Prefix>{}</Prefix></Filter>"
    "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>"
)


@pytest.mark.parametrize(
    ("its", "is_told"),
    [
        pytest.param([keeps_versions()], True, id="no rule"),
        pytest.param([keeps_versions(RULE.format("Enabled", "logs/"))], True, id="rule for another prefix"),
        pytest.param([keeps_versions(RULE.format("Disabled", ""))], True, id="rule that is off"),
        pytest.param([keeps_versions(RULE.format("Enabled", ""))], False, id="rule that ends them"),
        pytest.param([keeps_versions(status="Suspended")], False, id="suspended"),
        pytest.param([refuses(lambda asked: "versioning" in asked.query)], False, id="may not be asked"),
        pytest.param(
            [refuses(lambda asked: "versioning" in asked.query, 501, "NotImplemented")], False, id="cannot be asked"
        ),
        pytest.param(
            [refuses(lambda asked: "lifecycle" in asked.query), keeps_versions()], False, id="rules may not be seen"
        ),
    ],
)
def test_only_versions_that_nothing_ends_are_told(bucket: ServedBucket, its: list[Habit], is_told: bool) -> None:
    """Backblaze B2 keeps them always, so retention frees nothing. A wrong warning ends versions that somebody wants."""
    advice = bucket.open(*its).advice()

    assert "NoncurrentVersionExpiration" in advice if is_told else advice == ""


@pytest.mark.parametrize("more", [[], [habits.deletes_no_versions]])
def test_probe_leaves_nothing_to_be_seen_in_a_bucket_with_versions(bucket: ServedBucket, more: list[Habit]) -> None:
    bucket.names_versions = True

    bucket.open(*more).guarantees()

    assert bucket.objects == {}


def test_region_of_the_environment_is_left_where_the_store_has_none_such(
    bucket: ServedBucket, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A pod of EKS has AWS_REGION, whatever store it writes to. One that was configured is named instead."""
    monkeypatch.setenv("AWS_REGION", "eu-central-1")
    store = bucket.open(habits.knows_no_region_of_aws)

    assert list(store.list("v1/")) == []
    save_snapshot(store)

    assert sum("/eu-central-1/" in asked.headers["authorization"] for asked in bucket.requests) == 1
    with pytest.raises(StoreMisconfigured, match="eu-central-1"):
        list(bucket.open(region="eu-central-1").list("v1/"))


def test_region_stays_where_the_refusal_was_for_more(bucket: ServedBucket, monkeypatch: pytest.MonkeyPatch) -> None:
    """HEAD is refused without a reason; all that follows must not be signed for another region."""
    monkeypatch.setenv("AWS_REGION", "eu-central-1")
    store = bucket.open(lambda asked: habits.Answer(400) if asked.method == "HEAD" else None)

    with pytest.raises(StoreMisconfigured):
        store.head("v1/a")

    assert list(store.list("v1/")) == []
    assert "/eu-central-1/" in bucket.requests[-1].headers["authorization"]


def test_store_without_crc32c_gets_md5_from_then_on_unless_it_was_configured(bucket: ServedBucket) -> None:
    store = bucket.open(habits.refuses_checksum_headers)

    store.put("v1/a", b"x", if_absent=False)
    store.put("v1/b", b"x", if_absent=False)
    with pytest.raises(StoreMisconfigured) as raised:
        bucket.open(checksums="crc32c").put("v1/c", b"x", if_absent=False)

    sent = [(asked.key, "content-md5" in asked.headers) for asked in bucket.requests]
    assert sent == [("v1/a", False), ("v1/a", True), ("v1/b", True), ("v1/c", False)]
    assert bucket.events.of("store.checksums_refused")[0].fields["sent"] == "md5"
    assert "checksums: md5" in raised.value.next_step


def test_refusal_for_another_reason_is_told_as_it_was(bucket: ServedBucket) -> None:
    """Trying other checksums must not hide the first answer, nor be remembered."""
    store = bucket.open(refuses(lambda asked: asked.key == "v1/a", 400, "InvalidStorageClass"))

    with pytest.raises(StoreMisconfigured, match="InvalidStorageClass"):
        store.put("v1/a", b"x", if_absent=False)
    store.put("v1/b", b"x", if_absent=False)

    assert "x-amz-checksum-crc32c" in bucket.requests[-1].headers


@pytest.mark.parametrize("habit", [habits.has_no_list_of_uploads, habits.answers_with_objects])
def test_uploads_that_cannot_be_listed_hold_up_no_deletion(bucket: ServedBucket, habit: Habit) -> None:
    assert list(bucket.open(habit).unfinished_uploads("v1/")) == []


def test_missing_right_to_list_uploads_is_said_once_and_unknown_keys_are_an_error(bucket: ServedBucket) -> None:
    """Retention asks every time. Whoever has no access at all must not believe that everything is tidy."""
    store = bucket.open(habits.denies_list_of_uploads)

    assert [*store.unfinished_uploads("v1/"), *store.unfinished_uploads("v1/")] == []

    (said,) = bucket.events.of("store.uploads_unseen")
    assert "s3:ListBucketMultipartUploads" in str(said.fields["next_step"])
    bucket.habits = [refuses(lambda _: True, 403, "InvalidAccessKeyId")]
    with pytest.raises(StoreDenied):
        list(bucket.open().unfinished_uploads("v1/"))


def test_bucket_goes_into_the_host_where_that_is_said(bucket: ServedBucket, monkeypatch: pytest.MonkeyPatch) -> None:
    """An endpoint of one's own gets it in the path otherwise. The server is the proxy too, so no name is looked up."""
    with pytest.raises(StoreMisconfigured) as raised:
        list(bucket.open(habits.wants_bucket_in_host).list("v1/"))
    bucket.requests.clear()
    monkeypatch.setenv("http_proxy", bucket.endpoint)
    monkeypatch.setenv("no_proxy", "")

    save_snapshot(bucket.open(endpoint="http://store.test", path_style=False))

    assert "path_style: false" in raised.value.next_step
    assert {asked.host for asked in bucket.requests} == {"backups.store.test"}


def test_bucket_of_another_tenant_is_called_as_ceph_calls_it(bucket: ServedBucket) -> None:
    """botocore takes its name for a mistake."""
    save_snapshot(bucket.open(bucket="platform:backups"))

    assert {unquote(asked.path).split("/")[1] for asked in bucket.requests} == {"platform:backups"}
    assert bucket.objects.keys() == {"v1/data", "v1/manifest.json"}


def test_encryption_that_the_bucket_wants_otherwise_is_named(bucket: ServedBucket, tmp_path: Path) -> None:
    """AWS says nothing but AccessDenied; with the setting it works."""
    (tmp_path / "key").write_bytes(bytes(32))

    with pytest.raises(StoreError) as own_key:
        save_snapshot(bucket.open(habits.blocks_customer_keys, sse="customer", sse_customer_key_file=tmp_path / "key"))
    with pytest.raises(StoreError) as none:
        save_snapshot(bucket.open(habits.wants_encryption_header))
    save_snapshot(bucket.open(sse="AES256"))

    assert "`sse: AES256` instead" in own_key.value.next_step
    assert "Set `sse: AES256` or" in none.value.next_step
