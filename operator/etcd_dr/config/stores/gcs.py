"""Settings for a store in Google Cloud Storage."""

from __future__ import annotations

import re
from datetime import timedelta
from pathlib import Path
from typing import ClassVar, Literal, Self

from pydantic import Field, field_validator, model_validator

from etcd_dr.config.durations import Duration, PositiveDuration
from etcd_dr.config.fields import STRAY_CHARACTERS, CorrectableValue, FilePath, KeyFilePath
from etcd_dr.config.stores.bucket import BucketSection, validate_endpoint, validate_object_lock

_MIB = 1 << 20
_BUCKET = re.compile(r"[a-z0-9][a-z0-9._-]{1,220}[a-z0-9]")
_WEB_URL = re.compile(
    r"//(?:(?:(?P<bucket>[a-z0-9._-]+)\.)?storage\.googleapis\.com|storage\.cloud\.google\.com"
    r"|console\.cloud\.google\.com/storage/browser)(?P<path>/[^;]*|$)"
)


class GcsSection(BucketSection):
    """A bucket in Google Cloud Storage. If no credentials are configured, Application Default Credentials are used
    (GOOGLE_APPLICATION_CREDENTIALS, the gcloud login, workload identity)."""

    url_example: ClassVar[str] = "gs://bucket/prefix"
    kind: ClassVar[str] = "gcs"
    location_settings: ClassVar[tuple[str, ...]] = ("endpoint", "ca_file")
    credentials_advice: ClassVar[str] = "GOOGLE_APPLICATION_CREDENTIALS or credentials_file"

    bucket: str
    """Name of an existing bucket."""
    endpoint: str | None = None
    """URL of the JSON API. Defaults to STORAGE_EMULATOR_HOST, then https://storage.googleapis.com."""
    ca_file: FilePath | None = None
    """CA bundle to trust in addition to the system's CAs, for a private endpoint or a proxy."""
    credentials_file: KeyFilePath | None = None
    """Service account key or Workload Identity Federation configuration, in JSON format. Reloaded when it changes."""
    object_lock_mode: Literal["GOVERNANCE", "COMPLIANCE"] | None = None
    """Set an unlocked (GOVERNANCE) or locked (COMPLIANCE) retention on every object. The bucket must have object
    retention and Object Versioning enabled."""
    object_lock_for: Duration | None = None
    """Retention period for `object_lock_mode`, in whole days."""
    object_lock_legal_hold: bool = False
    """Place a temporary hold on every object, which prevents deletion until the hold is removed."""
    part_size_bytes: int = Field(default=16 * _MIB, ge=_MIB // 4, le=1 << 30, multiple_of=_MIB // 4)
    """Size of each request of an upload, as a multiple of 256 KiB. An upload keeps up to three parts in memory."""
    connect_timeout: PositiveDuration = timedelta(seconds=5)
    """Timeout for establishing a connection."""
    read_timeout: PositiveDuration = timedelta(seconds=30)
    """Maximum time without a response from the server during a snapshot transfer."""
    retry_timeout: PositiveDuration = timedelta(seconds=45)
    """Maximum time to retry a failed request during a snapshot transfer."""
    call_timeout: PositiveDuration = timedelta(seconds=30)
    """Timeout for any other request (listings, small objects and deletions), including retries."""

    @field_validator("bucket", "endpoint", mode="before")
    @classmethod
    def _strip_stray_characters(cls, value: object) -> object:
        return value.strip(STRAY_CHARACTERS) if isinstance(value, str) else value

    @field_validator("credentials_file", mode="before")
    @classmethod
    def _reject_inline_key(cls, value: object) -> object:
        if isinstance(value, str) and value.lstrip(STRAY_CHARACTERS).startswith("{"):
            raise ValueError("must be the path of a file, not the key itself")
        return value

    @field_validator("bucket")
    @classmethod
    def _check_bucket_name(cls, text: str) -> str:
        if _BUCKET.fullmatch(text):
            return text
        bucket, _, prefix = text.removeprefix("gs://").strip("/").partition("/")
        if not _BUCKET.fullmatch(bucket):
            raise CorrectableValue(
                "invalid bucket name; use at least 3 lowercase letters, digits, hyphens, underscores or dots, and "
                "start and end with a letter or digit"
            )
        prefix_hint = f", and set prefix: {prefix} at the same level as gcs" if prefix else ""
        raise CorrectableValue(f"must contain only the bucket name; use bucket: {bucket}{prefix_hint}")

    @field_validator("endpoint")
    @classmethod
    def _check_endpoint(cls, text: str | None) -> str | None:
        # The Go SDK expects the API's path in the endpoint, but the Python SDK appends it.
        return validate_endpoint(text and text.rstrip("/").removesuffix("/storage/v1"))

    @model_validator(mode="after")
    def _check(self) -> Self:
        validate_object_lock(self.object_lock_mode, self.object_lock_for)
        return self

    @property
    def credential_paths(self) -> tuple[Path, ...]:
        return () if self.credentials_file is None else (self.credentials_file,)

    @classmethod
    def suggest_url(cls, scheme: str, rest: str) -> str:
        """Convert `gcs://BUCKET/PREFIX`, restic's `gs:BUCKET:/PREFIX` or a bucket's web URL to the etcd-dr format."""
        location = rest.partition("?")[0]  # the query of a signed URL is a secret
        if "@" in location:
            return ""
        if scheme in ("gs", "gcs"):
            path = re.sub(r"^([^/:]+):/?", r"\1/", location)
        elif scheme in ("http", "https") and (match := _WEB_URL.match(location)):
            path = (match["bucket"] or "") + match["path"]
        else:
            return ""
        return f"gs://{path.strip('/') or 'BUCKET/PREFIX'}"
