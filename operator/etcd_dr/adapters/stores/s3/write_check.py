"""Test write access to a bucket by starting a multipart upload and then aborting it.

An aborted upload leaves no object, version or delete marker behind. This matters because a test object could not be
deleted if the bucket has Object Lock or the credentials lack s3:DeleteObject. The test upload requires the same
permissions as a snapshot upload, and uses the same encryption, retention, storage class and tag settings.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from etcd_dr.adapters.stores.s3.bucket import S3Bucket, S3Parameters, S3Response, checksum_parameters
from etcd_dr.domain.text import format_size
from etcd_dr.errors import StoreError, StoreMisconfigured

_BODY = b"etcd-dr write check\n"
_NO_MULTIPART_STATUSES = (404, 405, 501)


def check_writable(bucket: S3Bucket, key: str) -> None:
    call = partial(bucket.call, key=key, retry_policy=bucket.call_policy)
    settings = bucket.creation_parameters(write_id="write-check")

    def create_upload(checksum_kind: str) -> S3Response:
        algorithm: S3Parameters = {"ChecksumAlgorithm": "CRC32C"} if checksum_kind == "crc32c" else {}
        return call("create_multipart_upload", **settings, **algorithm)

    try:
        upload_id = bucket.checksums.send(create_upload)["UploadId"]
    except StoreError as error:
        if error.context.get("status") in _NO_MULTIPART_STATUSES and error.context.get("code") != "NoSuchBucket":
            raise StoreMisconfigured(
                f"the store does not support multipart uploads, so it rejects snapshots of "
                f"{format_size(bucket.section.part_size_bytes)} or more ({error.message})",
                subject=error.subject,
                next_step="Allow multipart uploads in the store and in any proxy in front of it, or use another store.",
                context={**error.context, "is_unsupported": True},
            ) from error
        raise

    def upload_part(checksum_kind: str) -> S3Response:
        part = {"PartNumber": 1, "Body": _BODY, **checksum_parameters(_BODY, checksum_kind)}
        return call("upload_part", UploadId=upload_id, **part, **bucket.sse_c_parameters)

    try:
        bucket.checksums.send(upload_part)
    finally:
        # A snapshot can be stored without permission to abort. The sweep removes abandoned uploads.
        with suppress(StoreError):
            call("abort_multipart_upload", UploadId=upload_id)
