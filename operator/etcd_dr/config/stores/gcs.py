"""Settings for a store in Google Cloud Storage."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import ClassVar

from etcd_dr.config.durations import PositiveDuration
from etcd_dr.config.fields import FilePath
from etcd_dr.config.stores.bucket import BucketSection


class GcsSection(BucketSection):
    """A bucket in Google Cloud Storage."""

    url_example: ClassVar[str] = "gs://bucket/prefix"
    kind: ClassVar[str] = "gcs"
    location_settings: ClassVar[tuple[str, ...]] = ("endpoint", "ca_file")
    credentials_advice: ClassVar[str] = "GOOGLE_APPLICATION_CREDENTIALS or credentials_file"

    bucket: str
    """Name of an existing bucket."""
    endpoint: str | None = None
    """URL of the JSON API. Defaults to https://storage.googleapis.com."""
    ca_file: FilePath | None = None
    """CA bundle for the endpoint's certificate."""
    credentials_file: FilePath | None = None
    """Service account key in JSON format. Reloaded when it changes."""
    call_timeout: PositiveDuration = timedelta(seconds=30)
    """Timeout for any other request (listings, small objects and deletions), including retries."""

    @property
    def credential_paths(self) -> tuple[Path, ...]:
        return () if self.credentials_file is None else (self.credentials_file,)
