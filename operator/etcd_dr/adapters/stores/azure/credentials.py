"""Selects the storage account and its credentials.

The first available source is used: the configured file, AZURE_STORAGE_CONNECTION_STRING, AZURE_STORAGE_KEY,
AZURE_STORAGE_SAS_TOKEN, and finally a Microsoft Entra identity. Variables that belong to a different account than the
configured account are ignored, because one process can use stores in several accounts.
"""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from urllib.parse import parse_qs

from azure.core.utils import parse_connection_string

from etcd_dr.adapters.stores.credential_files import CredentialFiles, extract_value, read_single_value, should_use_files
from etcd_dr.config.stores.azure import ACCOUNT_NAME, PUBLIC_CLOUD_SUFFIX, AzureSection
from etcd_dr.errors import ConfigError
from etcd_dr.ports.context import EventSink

SECRET_VARIABLES = "AZURE_STORAGE_CONNECTION_STRING, AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN"  # noqa: S105
_CONNECTION_SETTING = re.compile(
    r"(DefaultEndpointsProtocol|AccountName|AccountKey|SharedAccessSignature|EndpointSuffix"
    r"|(Blob|Queue|Table|File|Dfs|Web)(Secondary)?Endpoint)=[\w.~:/?&=%+,\[\]-]+"
    r"|[a-z]+=[\w-]+",  # Any other setting is ignored if its value cannot be an address.
    re.IGNORECASE | re.ASCII,
)
_SAS_PARAMETER = re.compile(r"[a-z-]+=[\w.~:/%+,-]*=*", re.ASCII)


@dataclass(frozen=True, slots=True)
class AccountAccess:
    """A storage account and its credentials. `source` names the origin of the credentials, for error messages."""

    account: str
    endpoint: str
    source: str
    key: str = field(default="", repr=False)
    sas_token: str = field(default="", repr=False)

    @property
    def uses_identity(self) -> bool:
        return not (self.key or self.sas_token)


def select_access(section: AzureSection, events: EventSink) -> Callable[[], AccountAccess]:
    """Return a function that provides the current credentials. Raises ConfigError if they are invalid."""
    paths = section.credential_paths
    # Variables can replace a missing file only if the settings identify the account.
    is_identified = bool(section.account or section.endpoint)
    access = None
    if not should_use_files(paths, has_environment_credentials=is_identified):
        access = _read_environment(section)
    if paths and access is None:
        variables = SECRET_VARIABLES if is_identified else f"the store's `account` and one of {SECRET_VARIABLES}"
        return CredentialFiles(paths, partial(_read_file, section), service="Azure", variables=variables).current
    selected = access or _build_access(section, source="the default Azure credential chain")
    if paths:
        events.emit(
            "store.keys_from_environment",
            level="warning",
            store=f"az://{section.container}/",
            reason=f"credential file not found ({paths[0]}), using {selected.source} from the environment",
        )
    return lambda: selected


def identity_files() -> list[Path]:
    """Return the files of the Microsoft Entra identity. The SDK caches their content."""
    variables = ("AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_FEDERATED_TOKEN_FILE")
    return [Path(path) for name in variables if (path := os.environ.get(name))]


def _read_file(section: AzureSection) -> AccountAccess:
    (path,) = section.credential_paths
    value = read_single_value(path)
    if section.account_key_file is not None:
        return _build_access(section, source=str(path), key=value)
    if section.sas_token_file is not None:
        return _build_access(section, source=str(path), sas_token=value)
    access = _parse_connection_string(section, value, source=str(path))
    if section.account_name and access.account not in ("", section.account_name):
        raise ConfigError(
            f"the connection string is for the account {access.account}, but the store is in {section.account_name}",
            subject=str(path),
            next_step="Use a connection string for the store's account, or correct `account` and `endpoint`.",
        )
    return replace(access, endpoint=section.endpoint or access.endpoint)


def _read_environment(section: AzureSection) -> AccountAccess | None:
    account = section.account_name
    if text := _variable("AZURE_STORAGE_CONNECTION_STRING"):
        access = _parse_connection_string(section, text, source="AZURE_STORAGE_CONNECTION_STRING")
        if not (account or section.endpoint) or account == access.account or section.endpoint == access.endpoint:
            return replace(access, endpoint=section.endpoint or access.endpoint)
    if account and _variable("AZURE_STORAGE_ACCOUNT") not in ("", account):
        return None
    if key := _variable("AZURE_STORAGE_KEY"):
        return _build_access(section, source="AZURE_STORAGE_KEY", key=key)
    if sas_token := _variable("AZURE_STORAGE_SAS_TOKEN"):
        return _build_access(section, source="AZURE_STORAGE_SAS_TOKEN", sas_token=sas_token)
    return None


def _variable(name: str) -> str:
    return extract_value(os.environ.get(name, ""))


def _parse_connection_string(section: AzureSection, text: str, *, source: str) -> AccountAccess:
    invalid = ConfigError(
        "invalid connection string: expected AccountName or BlobEndpoint, and AccountKey or SharedAccessSignature",
        subject=source,
        next_step="Copy the complete connection string from the Azure portal. In a shell, enclose it in single "
        "quotes, because it contains semicolons.",
    )
    settings = [setting.strip() for setting in text.rstrip(";").split(";")]
    for position, setting in enumerate(settings, start=1):
        # If a damaged BlobEndpoint were ignored, the requests would go to the public cloud.
        if not _CONNECTION_SETTING.fullmatch(setting):
            raise ConfigError(
                f"invalid connection string: setting {position} has an unknown name or an invalid value",
                subject=source,
                next_step="Copy only the connection string from the Azure portal, without a variable name or "
                "quotation marks.",
            )
    try:
        values = parse_connection_string(";".join(settings))
        protocol = values.get("defaultendpointsprotocol", "https")
        suffix = values.get("endpointsuffix", PUBLIC_CLOUD_SUFFIX)
        endpoint = values.get("blobendpoint") or f"{protocol}://{values['accountname']}.blob.{suffix}"
        location = AzureSection(container=section.container, account=values.get("accountname"), endpoint=endpoint)
    except (KeyError, ValueError):
        raise invalid from None
    key = values.get("accountkey", "")
    sas_token = values.get("sharedaccesssignature", "")
    if not (sas_token or (key and location.account_name)):
        raise invalid
    return _validate_secrets(AccountAccess(location.account_name or "", endpoint.rstrip("/"), source, key, sas_token))


def _build_access(section: AzureSection, *, source: str, key: str = "", sas_token: str = "") -> AccountAccess:
    account = section.account_name or _variable("AZURE_STORAGE_ACCOUNT")
    if not ACCOUNT_NAME.fullmatch(account):
        raise ConfigError(
            "AZURE_STORAGE_ACCOUNT is not a valid account name" if account else "the storage account is not specified",
            subject=f"az://{section.container}/",
            next_step="Set `account` in the store's settings, add ?account=NAME to the store URL, or set "
            "AZURE_STORAGE_ACCOUNT.",
        )
    endpoint = section.endpoint or f"https://{account}.blob.{PUBLIC_CLOUD_SUFFIX}"
    access = AccountAccess(account, endpoint, source, key, sas_token)
    if access.uses_identity and not endpoint.startswith("https://"):
        raise ConfigError(
            f"no key or SAS token was found for the account {account}, and an identity requires an HTTPS endpoint",
            subject=f"az://{section.container}/",
            next_step=f"Use an https:// endpoint, configure a credential file, or set {SECRET_VARIABLES}.",
        )
    return _validate_secrets(access)


def _validate_secrets(access: AccountAccess) -> AccountAccess:
    """Check the format of the key and the SAS token. A SAS URL is reduced to its token."""
    try:
        base64.b64decode(access.key, validate=True)
    except ValueError:
        raise ConfigError(
            "invalid account key: the value is not base64-encoded",
            subject=access.source,
            next_step=f"Copy the key from the Access keys page of the storage account {access.account}.",
        ) from None
    sas_token = access.sas_token.rpartition("?")[2]
    if access.sas_token and "sig" not in parse_qs(sas_token):
        raise ConfigError(
            "invalid SAS token: the signature is missing",
            subject=access.source,
            next_step="Copy the complete token. In a shell, enclose it in single quotes, because it contains "
            "ampersands.",
        )
    if not all(_SAS_PARAMETER.fullmatch(parameter) for parameter in sas_token.split("&") if parameter):
        raise ConfigError(
            "invalid SAS token: a parameter contains an unexpected character",
            subject=access.source,
            next_step="Copy only the token, without a variable name or quotation marks.",
        )
    return replace(access, sas_token=sas_token)
