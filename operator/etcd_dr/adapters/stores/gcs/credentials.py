"""Selects the Google credentials. The first available source is used:

1. `credentials_file`.
2. Anonymous access, if STORAGE_EMULATOR_HOST is set.
3. The file in GOOGLE_APPLICATION_CREDENTIALS.
4. The file of the gcloud login.
5. The metadata server (workload identity).

The files are loaded here, because the SDK would never reload them.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any

import google.auth
from google.auth import iam
from google.auth.credentials import AnonymousCredentials, Signing, with_scopes_if_required
from google.auth.exceptions import DefaultCredentialsError, GoogleAuthError
from google.oauth2 import service_account

from etcd_dr.adapters.stores.credential_files import (
    CredentialFiles,
    file_versions,
    read_text,
    should_use_files,
    strip_stray_characters,
)
from etcd_dr.config.stores.gcs import GcsSection
from etcd_dr.errors import ConfigError, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import EventSink
from etcd_dr.redaction import path_or_redacted

EMULATOR_VARIABLE = "STORAGE_EMULATOR_HOST"
_FILE_VARIABLE = "GOOGLE_APPLICATION_CREDENTIALS"
_SCOPES = ("https://www.googleapis.com/auth/cloud-platform",)  # the storage scopes do not cover signBlob


def select_credentials(section: GcsSection, request: Any, events: EventSink) -> Callable[[], Any]:
    """Return a function that returns the current credentials. Only that function makes network requests."""
    environment_file = os.environ.get(_FILE_VARIABLE)
    if should_use_files(section.credential_paths, has_environment_credentials=bool(environment_file)):
        return _watch_file(section.credential_paths[0])
    if os.environ.get(EMULATOR_VARIABLE):
        return AnonymousCredentials
    if not environment_file:
        return _default_credentials(request)
    if section.credentials_file is not None:
        events.emit(
            "store.keys_from_environment",
            level="warning",
            store=f"gs://{section.bucket}/",
            reason=f"credentials file not found ({section.credentials_file}), using {_FILE_VARIABLE}",
        )
    return _watch_file(Path(path_or_redacted(environment_file)))


def _default_credentials(request: Any) -> Callable[[], Any]:
    """Use the gcloud login from the time that its file first exists, and the metadata server until then."""
    directory = os.environ.get("CLOUDSDK_CONFIG") or os.path.expanduser("~/.config/gcloud")  # noqa: PTH111 - never raises
    login_file = Path(directory, "application_default_credentials.json")
    login: Callable[[], Any] | None = None
    machine_identity = cache(lambda: with_scopes_if_required(google.auth.default(request=request)[0], _SCOPES))

    def current() -> Any:
        nonlocal login
        if login is None and all(file_versions([login_file])):
            try:
                login = _watch_file(login_file)
            except ConfigError as error:  # A request may raise only the errors that the store translates.
                raise DefaultCredentialsError(str(error)) from None
        return machine_identity() if login is None else login()

    return current


def _watch_file(path: Path) -> Callable[[], Any]:
    return CredentialFiles([path], partial(_load_file, path), service="Google Cloud", variables=_FILE_VARIABLE).current


def _load_file(path: Path) -> Any:
    text = strip_stray_characters(read_text(path))
    try:
        # If scopes are passed here, the SDK makes a request to look up the project of a federated identity.
        credentials, _ = google.auth.load_credentials_from_dict(json.loads(text))
    except (GoogleAuthError, ValueError, TypeError, AttributeError) as error:
        reason = "is not valid JSON" if isinstance(error, json.JSONDecodeError) else "has missing or invalid fields"
        raise ConfigError(
            f"the Google Cloud credentials file {reason if text else 'is empty'}",
            subject=str(path),
            next_step=hint(
                "Specify an unmodified service account key or Workload Identity Federation configuration. To create "
                "a key, run:",
                ShellCommand("gcloud iam service-accounts keys create NEW-FILE --iam-account SERVICE-ACCOUNT"),
            ),
        ) from None  # the SDK's message can quote the key
    return with_scopes_if_required(credentials, _SCOPES)


def make_signing_credentials(credentials: Any, request: Any, *, url: str) -> Any:
    """Return credentials that sign with their private key if they have one, and otherwise with the IAM API."""
    if isinstance(credentials, Signing):
        return credentials
    if not credentials.valid:
        credentials.refresh(request)  # also reads the account's email address from the metadata server
    email = getattr(credentials, "service_account_email", None) or ""
    if "@" not in email:
        raise StoreError(
            "cannot create a signed URL because the credentials do not belong to an IAM service account",
            subject=url,
            next_step="Link the workload identity to an IAM service account, or set credentials_file. See "
            "`etcd-dr docs use-google-cloud-storage`.",
        )
    return service_account.Credentials(iam.Signer(request, credentials, email), email, token_uri="")
