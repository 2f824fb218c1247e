"""Translates the errors of the Azure SDK to etcd-dr errors. Messages never contain a SAS signature."""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterator
from typing import NamedTuple
from urllib.parse import parse_qs

from azure.core.exceptions import AzureError, ClientAuthenticationError, DeserializationError
from urllib3.exceptions import HTTPError

from etcd_dr.adapters.connection_diagnosis import classify_tls_error
from etcd_dr.adapters.network_errors import describe_network_error
from etcd_dr.adapters.stores.azure.commands import REHYDRATE_COMMAND, REHYDRATE_TEXT, format_blob_options
from etcd_dr.adapters.stores.azure.credentials import SECRET_VARIABLES, AccountAccess
from etcd_dr.adapters.stores.errors import object_exists_error, object_replaced_error
from etcd_dr.adapters.stores.proxy_failures import find_proxy_failure
from etcd_dr.config.stores.azure import AzureSection
from etcd_dr.errors import ObjectLocked, ObjectMissing, StoreDenied, StoreError, StoreMisconfigured, StoreUnreachable
from etcd_dr.hints import ShellCommand, hint

SDK_ERRORS = (AzureError, DeserializationError, HTTPError, OSError)
DELEGATE = "request a user delegation key"
_SECRETS = re.compile(r"(?<=sig=)[^&\s]+|(?<=://)[^/\s]+(?=@)")
_MAX_REASON_LENGTH = 300


class _Explanation(NamedTuple):
    error_type: type[StoreError]
    message: str
    next_step: str
    command: str = ""


_REJECTED = _Explanation(
    StoreDenied,
    "the account {account} rejected the credentials from {source} ({reason})",
    "Check that the credentials belong to this account and have not expired or been rotated, and that this "
    "machine's clock is correct.{expiry}",
)
_DENIED = _Explanation(
    StoreDenied, "cannot {action}: access denied for the credentials from {source} ({reason})", "{grant}"
)
_NOT_BLOB_SERVICE = _Explanation(
    StoreMisconfigured,
    "cannot {action}: unexpected response from {endpoint} ({reason})",
    "Check that `endpoint` is the URL of the Blob service, and that no proxy intercepts the request (HTTPS_PROXY, "
    "NO_PROXY).",
)
_UNREACHABLE = _Explanation(
    StoreUnreachable,
    "cannot {action}: the request to {endpoint} failed ({reason})",
    "Check the account name, the endpoint, and the firewall and proxy settings (HTTPS_PROXY, NO_PROXY). Test the "
    "connection:",
    "curl -sSI {endpoint}",
)
_UNAVAILABLE = _Explanation(
    StoreUnreachable,
    "cannot {action}: the Blob service is unavailable or busy ({reason})",
    "Try again later. If the error persists, check the health and the request limits of the account {account}.",
)
_TLS_FAILED = _Explanation(
    StoreMisconfigured,
    "the TLS handshake with {endpoint} failed ({reason})",
    "Check the endpoint's scheme and host name. If the endpoint or a proxy uses a private CA, set `ca_file` to the "
    "CA bundle.",
)
_NO_TOKEN = _Explanation(
    StoreDenied,
    "no key or SAS token was found for the account {account}, and no Azure identity provided a token ({reason})",
    f"Configure a credential file, or set {SECRET_VARIABLES} for this account. For workload identity, check the pod "
    "label azure.workload.identity/use and the federated credential. On a workstation, sign in:",
    "az login",
)
_OTHER = _Explanation(
    StoreError, "cannot {action}: {reason}", "Look up the error code in the Azure Blob Storage documentation."
)
_ARCHIVED = _Explanation(
    StoreError, "the object is in the archive tier and cannot be read", REHYDRATE_TEXT, REHYDRATE_COMMAND
)
_BY_CODE = {
    "BlobNotFound": _Explanation(ObjectMissing, "the object does not exist", "Check the store URL and the prefix."),
    "ContainerNotFound": _Explanation(
        StoreMisconfigured,
        "the container {container} does not exist in the account {account}",
        "Check both names. etcd-dr does not create containers. List the existing and the recently deleted containers:",
        "az storage container list --account-name {account} --include-deleted --auth-mode login --output table",
    ),
    "AccountIsDisabled": _DENIED._replace(
        next_step="Check the status of the account {account} and of its subscription in the Azure portal."
    ),
    "AuthorizationPermissionMismatch": _DENIED,
    "AuthorizationResourceTypeMismatch": _DENIED,
    "UnauthorizedBlobOverwrite": _DENIED,
    "AuthorizationFailure": _DENIED._replace(
        next_step="Check that the network rules of the account {account} allow this machine, and that the credentials "
        "are valid for this container.{expiry}"
    ),
    "KeyBasedAuthenticationNotPermitted": _REJECTED._replace(
        next_step="Shared Key access is disabled for this account. Remove the key or SAS token, and use an identity."
    ),
    "BlobImmutableDueToPolicy": _Explanation(
        ObjectLocked,
        "the object is locked by an immutability policy",
        "The object can be deleted after the policy's retention period ends. Show the policy:",
        "az storage container immutability-policy show --account-name {account} --container-name {container}",
    ),
    "BlobImmutableDueToLegalHold": _Explanation(
        ObjectLocked, "the object is under a legal hold", "If you are authorized to do so, clear the legal hold first."
    ),
    "LeaseIdMissing": _Explanation(
        ObjectLocked, "another client holds a lease on the object", "Release or break the lease first."
    ),
    "SnapshotsPresent": _Explanation(
        ObjectLocked,
        "the object has Azure blob snapshots, which etcd-dr does not delete",
        "If you no longer need the blob snapshots, delete them in the Azure portal.",
    ),
    "BlobArchived": _ARCHIVED,
    "BlobBeingRehydrated": _ARCHIVED,
    "InvalidBlockList": _Explanation(
        StoreError,
        "cannot complete the upload: its blocks were discarded",
        "Another client wrote the same object or aborted the upload. Try again.",
    ),
}


def translate_error(
    error: Exception, access: AccountAccess, *, section: AzureSection, key: str, action: str
) -> StoreError:
    """Return the etcd-dr error for a failed request. `action` is a verb, such as "read", "create" or "delete"."""
    container = section.container
    url = f"az://{container}/{key}"
    if failure := find_proxy_failure(error):
        return failure.to_store_error(url)
    response = getattr(error, "response", None)
    status = response.status_code if response is not None else 0
    code = response.headers.get("x-ms-error-code", "") if response is not None else ""
    if code in ("BlobAlreadyExists", "ConditionNotMet"):
        return object_replaced_error(url) if action == "read" else object_exists_error(url)
    reason = describe_cause(error)
    if status and not _is_token_error(error):
        reason = f"{code}: {_summarize(str(error)).partition('. ')[0]}" if code else f"HTTP {status}"
    expiry = parse_qs(access.sas_token).get("se")
    values = {
        "account": access.account or "ACCOUNT",
        "action": {"list": "list the objects", DELEGATE: DELEGATE}.get(action, f"{action} the object"),
        "blob": format_blob_options(access, container=container, key=key),
        "container": container,
        "endpoint": access.endpoint,
        "expiry": f" The SAS token's expiry time is {expiry[0]}." if expiry else "",
        "grant": _describe_grant(access, action, locks_objects=section.locks_objects),
        "reason": reason,
        "source": access.source,
    }
    explanation = _BY_CODE.get(code) or _classify(error, status=status, code=code)
    commands = [ShellCommand(explanation.command.format_map(values))] if explanation.command else []
    return explanation.error_type(
        explanation.message.format_map(values),
        subject=url,
        next_step=hint(explanation.next_step.format_map(values), *commands),
        context={"code": code, "status": status, "action": action},
    )


def is_permanent(error: Exception) -> bool:
    """Return whether a retry cannot fix a failure to send a request."""
    if failure := find_proxy_failure(error):
        return not failure.is_transient
    return _is_token_error(error) or _is_tls_misconfigured(error)


def describe_cause(error: Exception) -> str:
    if _is_token_error(error):
        # The message has one line for each credential type. The chain stops at the first configured type that fails.
        failures = re.findall(r"^\t(\w+Credential: .+)", str(error), re.MULTILINE)
        rejections = [line for line in failures if "AADSTS" in line or "Authentication failed" in line]
        managed = [line for line in failures if line.startswith("ManagedIdentity")]
        return _summarize((rejections or managed or failures or [str(error)])[-1])
    *_, root = _causes(error)
    return _summarize(
        str(
            getattr(root, "verify_message", None)
            or getattr(root, "strerror", None)
            or describe_network_error(root)
            or root
        )
    )


def _classify(error: Exception, *, status: int, code: str) -> _Explanation:
    if _is_token_error(error):
        return _NO_TOKEN
    if not status:
        return _TLS_FAILED if _is_tls_misconfigured(error) else _UNREACHABLE
    if status in (408, 429) or status >= 500:
        return _UNAVAILABLE
    if not code or status == 404:
        return _NOT_BLOB_SERVICE
    return _REJECTED if status in (401, 403) else _OTHER


def _describe_grant(access: AccountAccess, action: str, *, locks_objects: bool) -> str:
    sets_lock = locks_objects and action in ("create", "write")
    if sets_lock and not access.uses_identity:
        return "Use a SAS token for this container with the permissions rwdl and i (set immutability policy)."
    if not access.uses_identity:
        return "Use a SAS token for this container with the permissions read, write, delete and list (rwdl)."
    if action == DELEGATE:
        return "Assign the role Storage Blob Delegator on the storage account to the identity."
    role = "Reader" if action in ("read", "list") else "Contributor"
    if sets_lock:
        role = "Owner"
    return (
        f"Assign the role Storage Blob Data {role} on the container to the identity. A new role assignment can take "
        "several minutes to apply."
    )


def _is_token_error(error: Exception) -> bool:
    # The SDK raises the same class if the Blob service rejects a request, but then sets `error_code`.
    return isinstance(error, ClientAuthenticationError) and not hasattr(error, "error_code")


def _is_tls_misconfigured(error: Exception) -> bool:
    return any(isinstance(cause, ssl.SSLError) and classify_tls_error(cause) != "handshake" for cause in _causes(error))


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and the errors that it wraps. `__context__` is not followed, because it can be unrelated."""
    while error is not None:
        yield error
        candidates = (getattr(error, "inner_exception", None), error.__cause__, *error.args)
        error = next((candidate for candidate in candidates if isinstance(candidate, BaseException)), None)


def _summarize(text: str) -> str:
    line = _SECRETS.sub("REDACTED", text.partition("\n")[0])
    return "".join(filter(str.isprintable, line))[:_MAX_REASON_LENGTH].rstrip(". ")
