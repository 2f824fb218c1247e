"""Translates the errors of the SDK and its HTTP libraries to etcd-dr errors."""

from __future__ import annotations

import re
import shlex
import ssl
from http.client import HTTPException
from typing import NamedTuple

from google.api_core.exceptions import GoogleAPICallError, GoogleAPIError
from google.auth.exceptions import DefaultCredentialsError, GoogleAuthError
from google.cloud.storage.exceptions import DataCorruption, InvalidResponse
from requests import RequestException, Response
from urllib3.exceptions import HTTPError, NewConnectionError

from etcd_dr.adapters.network_errors import describe_network_error
from etcd_dr.adapters.stores.errors import object_exists_error
from etcd_dr.adapters.stores.proxy_failures import find_proxy_failure
from etcd_dr.errors import (
    ObjectLocked,
    ObjectMissing,
    StoreDenied,
    StoreError,
    StoreFull,
    StoreMisconfigured,
    StoreUnreachable,
)
from etcd_dr.hints import ShellCommand, hint

_NETWORK_ERRORS = (OSError, HTTPError, HTTPException)
LIBRARY_ERRORS = (GoogleAPIError, GoogleAuthError, InvalidResponse, DataCorruption, ValueError, *_NETWORK_ERRORS)
_MAX_REASON_LENGTH = 400
_URL_SECRETS = re.compile(r"(?<=//)\S+@|\?\S+")
"""Matches a proxy's password, and the query string, in which the ID of an upload acts as a credential."""
_ORIGIN = re.compile(r"https?://[^/]+")
_PERMISSION = re.compile(r"\bstorage\.(?:objects|buckets)\.\w+")
_ACCOUNT_DISABLED = re.compile(r"accountDisabled|billing account")
_LOCKED = re.compile(r"retentionPolicyNotMet|objectUnderActiveHold|is under active|is subject to .*retention")
_HANDSHAKE_FAILURE = re.compile(r"CERTIFICATE|VERSION|HANDSHAKE_FAILURE")
"""Matches the OpenSSL errors that a retry cannot fix."""
_MANUAL = "See `etcd-dr docs use-google-cloud-storage`."


class GcsFailure(NamedTuple):
    error_type: type[StoreError]
    message: str
    next_step: str


def translate_error(error: BaseException, *, bucket: str, key: str, endpoint: str) -> StoreError:
    """Convert an SDK error. HTTP 404 becomes ObjectMissing, so the caller must check that the bucket exists."""
    url = f"gs://{bucket}/{key}"
    if proxy_failure := find_proxy_failure(error):
        return proxy_failure.to_store_error(url)
    causes = _causes(error)
    response = next(
        (cause.response for cause in causes if isinstance(cause, GoogleAPICallError | InvalidResponse)), None
    )
    context: dict[str, str | int] = {}
    if response is None:
        failure = _classify_exception(causes, endpoint)
    elif response.status_code == 412 and "constraints/" not in response.text:  # organization policies also use 412
        return object_exists_error(url)
    else:
        failure = _classify_response(response, bucket)
        context["status"] = response.status_code
        if permission := _PERMISSION.search(response.text):
            context["action"] = permission[0]
    return failure.error_type(failure.message, subject=url, next_step=failure.next_step, context=context)


def missing_bucket_error(bucket: str, *, url: str, endpoint: str) -> StoreMisconfigured:
    return StoreMisconfigured(
        f"the bucket {bucket} does not exist at {endpoint}",
        subject=url,
        next_step=hint(
            "Check the bucket name and the endpoint. etcd-dr does not create buckets. To list your buckets, run:",
            ShellCommand("gcloud storage ls"),
        ),
    )


def is_connect_error(error: BaseException) -> bool:
    """Return whether the connection was refused, or the host could not be resolved or routed to."""
    return find_proxy_failure(error) is not None or any(
        isinstance(cause, NewConnectionError) for cause in _causes(error)
    )


def _causes(error: BaseException) -> list[BaseException]:
    """Return the error and the errors that it wraps, outermost first."""
    wrapped = error.__cause__ or next((value for value in error.args if isinstance(value, BaseException)), None)
    return [error, *_causes(wrapped)] if wrapped else [error]


def _sanitize(text: object) -> str:
    line = " ".join(_URL_SECRETS.sub("", str(text)).split())
    return "".join(filter(str.isprintable, line[:_MAX_REASON_LENGTH]))


def _classify_response(response: Response, bucket: str) -> GcsFailure:
    status = response.status_code
    try:
        detail = response.json()["error"]["message"]
    except (ValueError, LookupError, TypeError):
        detail = response.text or response.reason
    reason = f"HTTP {status}: {_sanitize(detail)}"
    match status:
        case 401:
            return _authentication_failure(reason)
        case 403 if _LOCKED.search(response.text):
            next_step = "Wait until the retention period ends, or ask the bucket's administrator to release the hold."
            return GcsFailure(ObjectLocked, f"the object is locked ({reason})", next_step)
        case 403 if "quotaExceeded" in response.text:
            next_step = "Check the project's quotas in the Google Cloud console."
            return GcsFailure(StoreFull, f"a quota is exceeded ({reason})", next_step)
        case 403:
            next_step = hint(
                "Grant roles/storage.objectUser on the bucket, or roles/storage.objectViewer for read-only access. On "
                "a VM, also check its access scopes. To show the granted roles, run:",
                ShellCommand(f"gcloud storage buckets get-iam-policy gs://{bucket}"),
            )
            if "storage.objects.setRetention" in response.text:
                next_step = "To let etcd-dr lock new objects, grant roles/storage.objectAdmin on the bucket."
            elif _ACCOUNT_DISABLED.search(response.text):
                next_step = "Check the project's status and its billing account in the Google Cloud console."
            return GcsFailure(StoreDenied, f"access denied ({reason})", next_step)
        case 404 | 410 if "/upload/" in response.url:
            return GcsFailure(StoreError, f"the store discarded the upload ({reason})", "Run the command again.")
        case 404:
            next_step = hint("It may have been deleted. List the snapshots:", ShellCommand("etcd-dr snapshot list"))
            return GcsFailure(ObjectMissing, "the object does not exist", next_step)
        case 407:
            return _proxy_failure(reason)
        case 408 | 429 | 500 | 502 | 503 | 504:
            next_step = "Try again later. If the error persists, check https://status.cloud.google.com and your proxy."
            return GcsFailure(StoreUnreachable, f"the store is unavailable ({reason})", next_step)
        case _:
            next_step = f"Check the bucket's settings, and that the endpoint serves the JSON API. {_MANUAL}"
            return GcsFailure(StoreMisconfigured, f"the store rejected the request ({reason})", next_step)


def _classify_exception(causes: list[BaseException], endpoint: str) -> GcsFailure:
    root = causes[-1]
    if any(isinstance(cause, DefaultCredentialsError) for cause in causes):
        next_step = hint(
            "Set credentials_file or GOOGLE_APPLICATION_CREDENTIALS to the path of a service account key, or enable "
            "workload identity for the pod. On a workstation, log in:",
            ShellCommand("gcloud auth application-default login"),
        )
        return GcsFailure(StoreDenied, "no usable Google Cloud credentials were found", next_step)
    if isinstance(root, GoogleAuthError):
        reason = _sanitize(root.args[0] if root.args else root)  # the other arguments can contain tokens
        if "signBlob" in reason:
            next_step = (
                "Enable the IAM Service Account Credentials API, and grant the service account "
                f"roles/iam.serviceAccountTokenCreator on itself. {_MANUAL}"
            )
            return GcsFailure(StoreDenied, f"cannot create a signed URL ({reason})", next_step)
        if root.retryable:
            return GcsFailure(StoreUnreachable, f"the token service is unavailable ({reason})", "Try again later.")
        return _authentication_failure(reason)
    if isinstance(root, DataCorruption):
        next_step = "Try again from another node to rule out network, proxy or memory problems."
        return GcsFailure(StoreError, "the checksum of the uploaded object does not match the data", next_step)
    if isinstance(root, ssl.SSLError) or not isinstance(root, ValueError):
        return _classify_network_error(causes, endpoint)
    next_step = f"Check the proxy settings, and that {endpoint} serves the Cloud Storage JSON API."
    return GcsFailure(StoreMisconfigured, f"the request failed ({_sanitize(root)})", next_step)


def _classify_network_error(causes: list[BaseException], endpoint: str) -> GcsFailure:
    root = causes[-1]
    reason = _sanitize(
        getattr(root, "verify_message", None) or getattr(root, "strerror", None) or describe_network_error(root) or root
    )
    for cause in causes:  # the request may have been for the token service
        if isinstance(cause, RequestException) and (origin := _ORIGIN.match(getattr(cause.request, "url", ""))):
            endpoint = origin[0]
    curl = ShellCommand(f"curl -sv -m 20 {shlex.quote(endpoint)} -o /dev/null")
    if isinstance(root, ssl.SSLError) and _HANDSHAKE_FAILURE.search(str(root)):
        next_step = hint(
            "If the endpoint or a proxy uses a private CA, set ca_file to its CA bundle (ca_file=/PATH in a store "
            "URL). Also check the scheme and the port. To test the endpoint, run:",
            curl,
        )
        return GcsFailure(StoreMisconfigured, f"the TLS connection to {endpoint} failed ({reason})", next_step)
    next_step = hint(
        "Check DNS, the firewall and the proxy settings (HTTPS_PROXY, NO_PROXY). If the store responds slowly, "
        "increase call_timeout and read_timeout. To test the connection, run:",
        curl,
    )
    return GcsFailure(StoreUnreachable, f"the connection to {endpoint} failed ({reason})", next_step)


def _authentication_failure(reason: str) -> GcsFailure:
    return GcsFailure(
        StoreDenied,
        f"cannot authenticate to Google Cloud ({reason})",
        "Check that the key, login or workload identity binding is still valid, and that this machine's clock is "
        f"correct. {_MANUAL}",
    )


def _proxy_failure(reason: str) -> GcsFailure:
    return GcsFailure(
        StoreMisconfigured,
        f"the proxy rejected the request ({reason})",
        "Allow the endpoint and oauth2.googleapis.com on the proxy, or add them to NO_PROXY. If the proxy requires "
        "authentication, set HTTPS_PROXY to a URL such as http://user:password@proxy:3128.",
    )
