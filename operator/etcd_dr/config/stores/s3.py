"""Settings for a store in an S3-compatible bucket."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path
from typing import ClassVar, Literal, Self

from pydantic import Field, field_validator, model_validator

from etcd_dr.config.durations import Duration, PositiveDuration
from etcd_dr.config.fields import STRAY_CHARACTERS, CorrectableValue, FilePath, KeyFilePath, Text
from etcd_dr.config.stores.bucket import BucketSection, validate_endpoint, validate_object_lock

_MIB = 1 << 20
_AWS_HOST = re.compile(r"s3(?:[.-](?P<region>[a-z0-9-]+))?\.amazonaws\.com")
_VIRTUAL_HOST = re.compile(
    r"(?P<bucket>[a-z0-9][a-z0-9.-]{1,254}?)\.(?P<server>s3[.-].+|storage\.googleapis\.com"
    r"|[a-z0-9.-]+\.(?:r2\.cloudflarestorage|digitaloceanspaces"
    r"|linodeobjects|vultrobjects|your-objectstorage|aliyuncs|myqcloud)\.com|(?:localhost|\d+(?:\.\d+){3})(?=[:/]|$))"
)
"""Matches the virtual-hosted-style host names of known S3 providers, which start with the bucket name.

Other host names are not matched, because their first DNS label is not necessarily a bucket name.
"""
_BUCKET = re.compile(r"(?:[\w-]*:)?[A-Za-z0-9._-]+|arn:(?![\w-]+:s3:::)[\w.:/-]+", re.ASCII)
"""Matches bucket names, access point ARNs and Ceph RGW's `TENANT:BUCKET` form.

Bucket ARNs are excluded because botocore does not accept them.
"""


class S3Section(BucketSection):
    """An S3-compatible bucket. If no credentials are configured, the default boto3 credential chain is used
    (environment, shared files, web identity, instance role)."""

    url_example: ClassVar[str] = "s3://bucket/prefix"
    kind: ClassVar[str] = "s3"
    location_settings: ClassVar[tuple[str, ...]] = ("endpoint", "region", "path_style", "ca_file")
    file_only_settings: ClassVar[tuple[str, ...]] = ("tags",)
    credentials_advice: ClassVar[str] = "environment variables (such as AWS_ACCESS_KEY_ID) or credentials_file"

    bucket: str = Field(min_length=3, max_length=255)
    """Name of an existing bucket. For a bucket of another Ceph tenant, use TENANT:BUCKET."""
    region: str | None = None
    """Region of the bucket. Defaults to AWS_REGION, then AWS_DEFAULT_REGION, then the profile's region."""
    endpoint: str | None = None
    """URL of the S3 server. Defaults to AWS."""
    path_style: bool | None = None
    """Use path-style addressing. Enabled by default if `endpoint` is set."""
    ca_file: FilePath | None = None
    """CA bundle for the endpoint's certificate."""
    profile: str | None = None
    """Profile in the shared AWS files or in `credentials_file`."""
    credentials_file: KeyFilePath | None = None
    """File in the AWS shared credentials format, or with KEY=value lines. Reloaded when it changes."""
    access_key_file: KeyFilePath | None = None
    """File that contains only the access key ID, such as a mounted Secret. Reloaded when it changes."""
    secret_key_file: KeyFilePath | None = None
    """File that contains only the secret access key."""
    session_token_file: KeyFilePath | None = None
    """File that contains only the session token, for temporary credentials."""
    storage_class: str | None = None
    """Storage class, such as STANDARD_IA. Defaults to the bucket's storage class."""
    sse: Literal["AES256", "aws:kms", "customer"] | None = None
    """Server-side encryption, in addition to etcd-dr's own encryption."""
    sse_kms_key_id: str | None = None
    """KMS key for `aws:kms`. Defaults to the bucket's key."""
    sse_customer_key_file: KeyFilePath | None = None
    """File with the 32-byte key for `customer`, raw or base64-encoded. Objects cannot be read without this key."""
    object_lock_mode: Literal["GOVERNANCE", "COMPLIANCE"] | None = None
    """Object Lock mode for every object, which prevents deletion until the retention period ends."""
    object_lock_for: Duration | None = None
    """Object Lock retention period, in whole days."""
    object_lock_legal_hold: bool = False
    """Place a legal hold on every object, which prevents deletion until the hold is removed."""
    tags: dict[str, Text] = Field(default_factory=dict, max_length=10)
    """Object tags, for the bucket's lifecycle rules and cost allocation."""
    checksums: Literal["crc32c", "md5", "none"] = "crc32c"
    """Checksum to send with every object and part. Use `md5` or `none` if the server does not support CRC32C."""
    part_size_bytes: int = Field(default=8 * _MIB, ge=5 * _MIB, le=1 << 30)
    """Part size for multipart uploads. An upload has at most 10,000 parts, so this also limits the object size."""
    upload_threads: int = Field(default=3, ge=1, le=16)
    """Number of parts to upload concurrently. An upload keeps one additional part in memory."""
    connect_timeout: PositiveDuration = timedelta(seconds=5)
    """Timeout for establishing a connection."""
    read_timeout: PositiveDuration = timedelta(seconds=30)
    """Maximum time without a response from the server during a snapshot transfer."""
    call_timeout: PositiveDuration = timedelta(seconds=30)
    """Timeout for any other request (listings, small objects and deletions), including retries."""
    attempts: int = Field(default=5, ge=1, le=20)
    """Maximum number of attempts for a request, including the first."""

    @field_validator("bucket", "endpoint", "region", mode="before")
    @classmethod
    def _strip_stray_characters(cls, value: object) -> object:
        return value.strip(STRAY_CHARACTERS) if isinstance(value, str) else value

    @model_validator(mode="before")
    @classmethod
    def _remove_bucket_from_endpoint(cls, settings: object) -> object:
        """Remove the bucket name from the path or host name of the endpoint URL.

        The web consoles of S3 providers often show endpoint URLs that include the bucket name.
        """
        if not isinstance(settings, Mapping):
            return settings
        bucket = str(settings.get("bucket") or "").strip(STRAY_CHARACTERS)
        endpoint = str(settings.get("endpoint") or "").strip(STRAY_CHARACTERS)
        scheme, separator, address = endpoint.rstrip("/").rpartition("://")
        match = _VIRTUAL_HOST.match(address)
        if bucket and address.endswith(f"/{bucket}"):
            address = address.removesuffix(f"/{bucket}")
        elif match is not None and match["bucket"] == bucket:
            address = address.removeprefix(f"{bucket}.")
        else:
            return settings
        return {**settings, "endpoint": scheme + separator + address}

    @field_validator("bucket")
    @classmethod
    def _check_bucket_name(cls, text: str) -> str:
        if _BUCKET.fullmatch(text):
            return text
        bucket, _, prefix = re.split("://|:::", text)[-1].strip("/").partition("/")
        if not text.startswith(("s3://", "S3://", "arn:", bucket)) or not _BUCKET.fullmatch(bucket):
            raise CorrectableValue("invalid bucket name; specify only the name, such as backups")
        prefix_hint = f", and set prefix: {prefix} at the same level as s3" if prefix else ""
        raise CorrectableValue(f"must contain only the bucket name; use bucket: {bucket}{prefix_hint}")

    @field_validator("endpoint")
    @classmethod
    def _check_endpoint(cls, text: str | None) -> str | None:
        return validate_endpoint(text)

    @model_validator(mode="after")
    def _check(self) -> Self:
        validate_object_lock(self.object_lock_mode, self.object_lock_for)
        if (self.access_key_file is None) != (self.secret_key_file is None):
            raise ValueError("access_key_file and secret_key_file must be specified together")
        if self.session_token_file is not None and self.access_key_file is None:
            raise ValueError("session_token_file requires access_key_file and secret_key_file")
        if self.credentials_file is not None and self.access_key_file is not None:
            raise ValueError("credentials_file cannot be combined with access_key_file and secret_key_file")
        if (self.sse == "customer") != (self.sse_customer_key_file is not None):
            raise ValueError("sse: customer and sse_customer_key_file must be specified together")
        if self.sse_kms_key_id is not None and self.sse != "aws:kms":
            raise ValueError("sse_kms_key_id requires sse: aws:kms")
        return self

    @property
    def uses_path_style(self) -> bool:
        return self.endpoint is not None if self.path_style is None else self.path_style

    @property
    def credential_paths(self) -> tuple[Path, ...]:
        """The configured credential files. If there are none, boto3's default credential chain is used."""
        paths = (self.credentials_file, self.access_key_file, self.secret_key_file, self.session_token_file)
        return tuple(path for path in paths if path is not None)

    @classmethod
    def suggest_url(cls, scheme: str, rest: str) -> str:
        """Convert a plain HTTP URL or restic's `s3:HOST/BUCKET/PREFIX` to the etcd-dr format."""
        if scheme not in ("s3", "http", "https") or "@" in rest:
            return ""
        protocol, separator, path = (rest if scheme == "s3" else f"{scheme}:{rest}").rpartition("://")
        host, _, bucket = path.partition("?")[0].strip("/").partition("/")
        if separator and (match := _VIRTUAL_HOST.fullmatch(host)):
            host = match["server"]
            bucket = f"{match['bucket']}/{bucket}".rstrip("/")
        if not separator and not re.search(r"[.:]", host):
            return f"s3://{host or 'BUCKET'}/{bucket}".rstrip("/")
        bucket = bucket or "BUCKET/PREFIX"
        if aws := _AWS_HOST.fullmatch(host):
            return f"s3://{bucket}" + (f"?region={aws['region']}" if aws["region"] else "")
        return f"s3://{bucket}?endpoint={protocol or 'https'}://{host}"
