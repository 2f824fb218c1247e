"""Settings for a store in Azure Blob Storage."""

from __future__ import annotations

import re
from datetime import timedelta
from pathlib import Path
from typing import ClassVar, Literal, Self
from urllib.parse import unquote, urlsplit

from pydantic import Field, field_validator, model_validator

from etcd_dr.config.durations import Duration, PositiveDuration
from etcd_dr.config.fields import STRAY_CHARACTERS, FilePath, KeyFilePath
from etcd_dr.config.stores.bucket import BucketSection, validate_endpoint, validate_object_lock

PUBLIC_CLOUD_SUFFIX = "core.windows.net"
ACCOUNT_NAME = re.compile(r"[a-z0-9]{3,24}")
_CONTAINER_NAME = re.compile(r"(?=.{3,63}$)[a-z0-9]+(-[a-z0-9]+)*")
_AZURE_HOST = re.compile(
    r"(?P<account>[a-z0-9]{3,24})(-[a-z0-9]+)*(\.\w+)?\.(?P<service>blob|dfs)\.(core\.[a-z.]+|storage\.azure\.net)"
)
_SECRET = re.compile(r"\b(sig|AccountKey)=", re.IGNORECASE)
_MIB = 1 << 20


def account_in_endpoint(endpoint: str) -> str | None:
    """Return the account name from an Azure host name or an emulator's path, or None for a custom domain."""
    parts = urlsplit(endpoint)
    if match := _AZURE_HOST.fullmatch(parts.hostname or ""):
        return match["account"]
    path = parts.path.strip("/")
    return path if ACCOUNT_NAME.fullmatch(path) else None


class AzureSection(BucketSection):
    """A container in Azure Blob Storage. If no credential file is configured, etcd-dr uses the AZURE_STORAGE_*
    variables, and then the default Azure credential chain (workload identity, managed identity, Azure CLI)."""

    url_example: ClassVar[str] = "az://container/prefix"
    kind: ClassVar[str] = "azure"
    name_setting: ClassVar[str] = "container"
    location_settings: ClassVar[tuple[str, ...]] = ("account", "endpoint", "ca_file")
    credentials_advice: ClassVar[str] = "AZURE_STORAGE_CONNECTION_STRING, account_key_file or sas_token_file"

    container: str
    """Name of an existing container."""
    account: str | None = None
    """Name of the storage account. Defaults to the account in `endpoint` or in the connection string, then to
    AZURE_STORAGE_ACCOUNT."""
    endpoint: str | None = None
    """URL of the Blob service. Defaults to `https://ACCOUNT.blob.core.windows.net`."""
    ca_file: FilePath | None = None
    """CA bundle for the endpoint's certificate."""
    account_key_file: KeyFilePath | None = None
    """File that contains only the account key. Reloaded when it changes."""
    sas_token_file: KeyFilePath | None = None
    """File that contains only a SAS token. Reloaded when it changes."""
    connection_string_file: KeyFilePath | None = None
    """File that contains only a connection string. Reloaded when it changes."""
    object_lock_mode: Literal["GOVERNANCE", "COMPLIANCE"] | None = None
    """Set an unlocked (GOVERNANCE) or locked (COMPLIANCE) immutability policy on every blob. The container must
    support version-level immutability."""
    object_lock_for: Duration | None = None
    """Retention period for `object_lock_mode`, in whole days."""
    object_lock_legal_hold: bool = False
    """Place a legal hold on every blob, which prevents deletion until the hold is removed."""
    block_size_bytes: int = Field(default=4 * _MIB, ge=64 * 1024, le=64 * _MIB)
    """Amount of data that one request uploads or downloads. A blob has at most 50,000 blocks."""
    transfer_threads: int = Field(default=4, ge=1, le=16)
    """Number of blocks to upload or download concurrently."""
    connect_timeout: PositiveDuration = timedelta(seconds=5)
    """Timeout for establishing a connection."""
    read_timeout: PositiveDuration = timedelta(seconds=30)
    """Maximum time without a response from the server during a snapshot transfer."""
    call_timeout: PositiveDuration = timedelta(seconds=30)
    """Timeout for any other request (listings, small objects and deletions), including retries."""
    attempts: int = Field(default=5, ge=1, le=20)
    """Maximum number of attempts for a request, including the first."""

    @field_validator("container", "account", "endpoint", mode="before")
    @classmethod
    def _strip_stray_characters(cls, value: object) -> object:
        return value.strip(STRAY_CHARACTERS) if isinstance(value, str) else value

    @field_validator("account_key_file", "sas_token_file", "connection_string_file", mode="before")
    @classmethod
    def _reject_inline_secret(cls, value: object) -> object:
        if isinstance(value, str) and (_SECRET.search(value) or value.endswith("==")):
            raise ValueError("must be the path of a file, not the secret itself")
        return value

    @field_validator("container")
    @classmethod
    def _check_container(cls, text: str) -> str:
        if not _CONTAINER_NAME.fullmatch(text):
            raise ValueError(
                "invalid container name; use 3 to 63 lowercase letters, digits and single hyphens, and specify the "
                "account and the prefix separately"
            )
        return text

    @field_validator("account")
    @classmethod
    def _check_account(cls, text: str | None) -> str | None:
        if text is not None and not ACCOUNT_NAME.fullmatch(text):
            raise ValueError("invalid storage account name; use 3 to 24 lowercase letters and digits")
        return text

    @field_validator("endpoint")
    @classmethod
    def _check_endpoint(cls, text: str | None) -> str | None:
        if text is None:
            return None
        if re.search(r"[?;=#]", text):
            raise ValueError(f"must not contain parameters or credentials; use {cls.credentials_advice}")
        validate_endpoint(text)
        parts = urlsplit(text)
        if not parts.hostname or parts.port == 0:
            raise ValueError("invalid URL; use https://host or https://host:port")
        match = _AZURE_HOST.fullmatch(parts.hostname)
        if match and (parts.path.strip("/") or match["service"] == "dfs"):
            host = parts.netloc.replace(".dfs.", ".blob.")
            raise ValueError(f"must be the URL of the Blob service, without a container; use https://{host}")
        return text.rstrip("/")

    @model_validator(mode="after")
    def _check(self) -> Self:
        validate_object_lock(self.object_lock_mode, self.object_lock_for)
        if len(self.credential_paths) > 1:
            raise ValueError("specify only one of account_key_file, sas_token_file and connection_string_file")
        match = _AZURE_HOST.fullmatch(urlsplit(self.endpoint or "").hostname or "")
        if match and self.account not in (None, match["account"]):
            raise ValueError(f"account is {self.account}, but endpoint belongs to the account {match['account']}")
        return self

    @property
    def account_name(self) -> str | None:
        """The account that `account` or `endpoint` specifies."""
        return self.account or account_in_endpoint(self.endpoint or "")

    @property
    def credential_paths(self) -> tuple[Path, ...]:
        paths = (self.account_key_file, self.sas_token_file, self.connection_string_file)
        return tuple(path for path in paths if path is not None)

    @classmethod
    def parse_url(cls, text: str) -> dict[str, object]:
        if _SECRET.search(unquote(text)):
            raise ValueError(f"the URL must not contain credentials; use {cls.credentials_advice}")
        return super().parse_url(text)

    @classmethod
    def suggest_url(cls, scheme: str, rest: str) -> str:
        """Convert a container's HTTP URL or restic's `azure:CONTAINER:/PREFIX` to the etcd-dr format."""
        location = rest.partition("?")[0].strip("/")
        if "@" in location or _SECRET.search(unquote(location)):
            return ""
        host, _, path = location.partition("/")
        if match := _AZURE_HOST.fullmatch(host):
            host = host.replace(".dfs.", ".blob.")
            is_default = host == f"{match['account']}.blob.{PUBLIC_CLOUD_SUFFIX}"
            setting = f"account={match['account']}" if is_default else f"endpoint=https://{host}"
            return f"az://{path or 'CONTAINER/PREFIX'}?{setting}"
        if scheme in ("az", "azure", "azblob"):
            path = re.sub(":/*", "/", location, count=1).rstrip("/")
            return f"az://{path or 'CONTAINER/PREFIX'}?account=ACCOUNT"
        return ""
