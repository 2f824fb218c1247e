"""Settings for a store in Azure Blob Storage."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import ClassVar

from etcd_dr.config.durations import PositiveDuration
from etcd_dr.config.fields import FilePath
from etcd_dr.config.stores.bucket import BucketSection


class AzureSection(BucketSection):
    """A container in Azure Blob Storage."""

    url_example: ClassVar[str] = "az://container/prefix"
    kind: ClassVar[str] = "azure"
    name_setting: ClassVar[str] = "container"
    location_settings: ClassVar[tuple[str, ...]] = ("account", "endpoint", "ca_file")
    credentials_advice: ClassVar[str] = "AZURE_STORAGE_CONNECTION_STRING, account_key_file or sas_token_file"

    container: str
    """Name of an existing container."""
    account: str | None = None
    """Name of the storage account. Defaults to AZURE_STORAGE_ACCOUNT."""
    endpoint: str | None = None
    """URL of the Blob service. Defaults to https://ACCOUNT.blob.core.windows.net."""
    ca_file: FilePath | None = None
    """CA bundle for the endpoint's certificate."""
    account_key_file: FilePath | None = None
    """File that contains only the account key. Reloaded when it changes."""
    sas_token_file: FilePath | None = None
    """File that contains only a SAS token. Reloaded when it changes."""
    connection_string_file: FilePath | None = None
    """File that contains only a connection string. Reloaded when it changes."""
    call_timeout: PositiveDuration = timedelta(seconds=30)
    """Timeout for any other request (listings, small objects and deletions), including retries."""

    @property
    def credential_paths(self) -> tuple[Path, ...]:
        paths = (self.account_key_file, self.sas_token_file, self.connection_string_file)
        return tuple(path for path in paths if path is not None)
