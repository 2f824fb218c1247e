"""Explains how to supply a store's credentials if the Helm values keep them in a Kubernetes Secret."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from etcd_dr.config.helm_values import CREDENTIAL_ASSIGNMENTS, ChartSecrets, StoreSecret
from etcd_dr.config.stores.bucket import BucketSection
from etcd_dr.config.stores.directory import exists
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.errors import StoreMisconfigured
from etcd_dr.hints import ROOT_SHELL, ShellCommand, hint

_CREDENTIAL_VARIABLES = {
    "s3": (
        "AWS_ACCESS_KEY_ID",
        "AWS_PROFILE",
        "AWS_CONFIG_FILE",
        "AWS_SHARED_CREDENTIALS_FILE",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    ),
    "azure": (
        "AZURE_STORAGE_CONNECTION_STRING",
        "AZURE_STORAGE_KEY",
        "AZURE_STORAGE_SAS_TOKEN",
        "AZURE_CLIENT_ID",
        "AZURE_CONFIG_DIR",
        "AZURE_TOKEN_CREDENTIALS",
    ),
    "gcs": ("GOOGLE_APPLICATION_CREDENTIALS", "CLOUDSDK_CONFIG"),
}
_LOGIN_FILES = {
    "s3": (".aws/credentials", ".aws/config"),
    "azure": (".azure/azureProfile.json",),
    "gcs": (".config/gcloud/application_default_credentials.json",),
}
"""The files that each cloud's CLI creates in the home directory when a user logs in."""


def missing_credentials_error(
    store: StoreSection, secrets: ChartSecrets, environment: Mapping[str, str]
) -> StoreMisconfigured | None:
    """Return an error if the store's credentials are in a Secret and this machine has no others.

    Returns None for a store that the Helm values do not define, such as one that is specified by URL.
    """
    secret = secrets.stores.get(store.name)
    if secret is None or not secret.name or secret.kind != store.kind or has_credentials(store, environment):
        return None
    steps = _credential_steps(store, secret, secrets)
    if secret.ca_source and dict(store.settings)["ca_file"] is None:
        steps.append(
            f"If this machine does not trust the store's CA, specify a copy of the bundle in {secret.ca_source}:"
        )
        steps.append(_override_command(store, ["ca_file"]))
    return StoreMisconfigured(
        f"the credentials of store {store.name} are in the Secret {secret.name}, not in this file",
        subject=secrets.file,
        next_step=hint(*steps, f"sudo drops variables, so on a node, set them in a root shell (`{ROOT_SHELL.text}`)."),
    )


def has_credentials(store: StoreSection, environment: Mapping[str, str]) -> bool:
    settings = store.settings
    if isinstance(settings, BucketSection) and settings.credential_paths:
        return True
    if store.s3 is not None and store.s3.profile:
        return True
    if any(environment.get(name) for name in _CREDENTIAL_VARIABLES[store.kind]):
        return True
    home = environment.get("HOME")
    return home is not None and any(exists(f"{home}/{name}") for name in _LOGIN_FILES[store.kind])


def _credential_steps(store: StoreSection, secret: StoreSecret, secrets: ChartSecrets) -> list[str | ShellCommand]:
    # A variable such as AWS_ACCESS_KEY_ID applies to every store of that type.
    if any(other.kind == secret.kind and other.name != secret.name for other in secrets.stores.values()):
        return [
            "Save the credentials on this machine, and specify their location for this store:",
            _override_command(store, secret.settings),
        ]
    assignments = [CREDENTIAL_ASSIGNMENTS[secret.kind][setting] for setting in secret.settings]
    return ["Set the credentials in the environment:", ShellCommand(f"export {' '.join(assignments)}")]


def _override_command(store: StoreSection, settings: Iterable[str]) -> ShellCommand:
    prefix = f"ETCD_DR_STORES__{store.name.replace('-', '_')}__{store.kind}"
    assignments = [f"{prefix}__{setting}=FILE".upper() for setting in settings]
    return ShellCommand(f"export {' '.join(assignments)}")
