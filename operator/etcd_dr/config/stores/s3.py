"""Settings for a store in an S3-compatible bucket.

Every scalar setting can also be specified as a URL query parameter, as in
`s3://bucket/prefix?region=eu-1&path_style=true`. This lets users apply a setting that an error message suggests without
creating a configuration file. Credentials in a URL are rejected, because command-line arguments are visible to every
process on the machine.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import timedelta
from difflib import get_close_matches
from pathlib import Path
from typing import ClassVar, Literal, Self
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

from pydantic import Field, field_validator, model_validator

from etcd_dr.config.connections import suggest_ipv6_brackets
from etcd_dr.config.durations import Duration, PositiveDuration
from etcd_dr.config.fields import STRAY_CHARACTERS, CorrectableValue, FilePath, StoreTypeSection, Text
from etcd_dr.domain.text import singular_or_plural

_MIB = 1 << 20
_AWS_HOST = re.compile(r"s3(?:[.-](?P<region>[a-z0-9-]+))?\.amazonaws\.com")
_VIRTUAL_HOST = re.compile(
    r"(?P<bucket>[a-z0-9][a-z0-9.-]+?)\.(?P<server>s3[.-].+|storage\.googleapis\.com"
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


class S3Section(StoreTypeSection):
    """An S3-compatible bucket. If no credentials are configured, the default boto3 credential chain is used
    (environment, shared files, web identity, instance role)."""

    url_example: ClassVar[str] = "s3://bucket/prefix"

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
    credentials_file: FilePath | None = None
    """File in the AWS shared credentials format, or with KEY=value lines. Reloaded when it changes."""
    access_key_file: FilePath | None = None
    """File that contains only the access key ID, such as a mounted Secret. Reloaded when it changes."""
    secret_key_file: FilePath | None = None
    """File that contains only the secret access key."""
    session_token_file: FilePath | None = None
    """File that contains only the session token, for temporary credentials."""
    storage_class: str | None = None
    """Storage class, such as STANDARD_IA. Defaults to the bucket's storage class."""
    sse: Literal["AES256", "aws:kms", "customer"] | None = None
    """Server-side encryption, in addition to etcd-dr's own encryption."""
    sse_kms_key_id: str | None = None
    """KMS key for `aws:kms`. Defaults to the bucket's key."""
    sse_customer_key_file: FilePath | None = None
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
        if text is not None and "://" not in text and not re.search(r"[@\s]", text):
            raise CorrectableValue(
                f"the URL has no scheme; use https://{text}, or http://{text} if the server does not use TLS"
            )
        if text is not None and (not text.startswith(("http://", "https://")) or "@" in text):
            raise CorrectableValue("invalid URL; use https://host or https://host:port")
        if text is not None and (corrected := suggest_ipv6_brackets(text)):
            raise ValueError(f"an IPv6 address must be enclosed in brackets: {corrected}")
        return text

    @model_validator(mode="after")
    def _check(self) -> Self:
        if (self.object_lock_mode is None) != (self.object_lock_for is None):
            raise ValueError("object_lock_mode and object_lock_for must be specified together")
        if self.object_lock_for is not None and (not self.object_lock_for or self.object_lock_for % timedelta(days=1)):
            raise ValueError("object_lock_for must be a whole number of days, such as 30d")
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
    def locks_objects(self) -> bool:
        return self.object_lock_mode is not None or self.object_lock_legal_hold

    @property
    def credential_paths(self) -> tuple[Path, ...]:
        """The configured credential files. If there are none, boto3's default credential chain is used."""
        paths = (self.credentials_file, self.access_key_file, self.secret_key_file, self.session_token_file)
        return tuple(path for path in paths if path is not None)

    @classmethod
    def parse_url(cls, text: str) -> dict[str, object]:
        try:
            parts = urlsplit(text)
            parameters = parse_qsl(parts.query, keep_blank_values=True, strict_parsing=bool(parts.query))
        except ValueError as error:
            raise ValueError(f"invalid URL: {error}") from error
        if "@" in parts.netloc:
            raise ValueError(
                "the URL must not contain credentials; use environment variables (such as AWS_ACCESS_KEY_ID) or "
                "credentials_file"
            )
        query = {name: value.strip(STRAY_CHARACTERS) for name, value in parameters}
        if unknown := sorted(set(query) - set(_URL_SETTINGS)):
            raise ValueError(_describe_unknown_parameters(unknown))
        bucket = parts.netloc.strip(STRAY_CHARACTERS)
        if not bucket or parts.fragment:
            raise ValueError("invalid bucket URL; use s3://bucket or s3://bucket/prefix")
        return {"prefix": unquote(parts.path.rstrip(STRAY_CHARACTERS)), "s3": {"bucket": bucket, **query}}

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

    def url_with_settings(self, url: str, *, include_all: bool) -> str:
        names = _URL_SETTINGS if include_all else _LOCATION_SETTINGS
        values = self.model_dump(mode="json", include=set(names), exclude_unset=True, exclude_none=True)
        settings = {name: str(value).lower() if isinstance(value, bool) else value for name, value in values.items()}
        return quote(url, safe="/:") + (f"?{urlencode(settings, safe='/:')}" if settings else "")

    def with_max_timeout(self, limit: timedelta) -> Self:
        return self if self.call_timeout <= limit else self.model_copy(update={"call_timeout": limit})


_URL_SETTINGS = tuple(name for name in S3Section.model_fields if name not in ("bucket", "tags"))
_LOCATION_SETTINGS = ("endpoint", "region", "path_style", "ca_file")
"""The names of the settings that are needed to connect to a bucket.

When etcd-dr prints the URL of a configured store, it includes only these settings.
"""


def _describe_unknown_parameters(names: Sequence[str]) -> str:
    if "tags" in names:
        return "tags cannot be set in a URL; set stores[].s3.tags in a configuration file"
    suggestions = {name: get_close_matches(name.lower().replace("-", "_"), _URL_SETTINGS, 1) for name in names}
    details = ", ".join(
        f"{name[:80]} (did you mean {matches[0]}?)" if matches else name[:80] for name, matches in suggestions.items()
    )
    supported = "" if all(suggestions.values()) else f"; supported parameters: {', '.join(_URL_SETTINGS)}"
    return f"unknown URL {singular_or_plural(len(names), 'parameter', 'parameters')}: {details}{supported}"
