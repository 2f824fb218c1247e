"""Azure CLI commands for hints."""

from __future__ import annotations

import shlex

from etcd_dr.adapters.stores.azure.credentials import AccountAccess
from etcd_dr.config.stores.azure import PUBLIC_CLOUD_SUFFIX

REHYDRATE_TEXT = "Rehydrate the blob. This can take an hour with high priority, or 15 hours with standard priority:"
REHYDRATE_COMMAND = "az storage blob set-tier {blob} --tier Hot --rehydrate-priority High"


def format_blob_options(access: AccountAccess, *, container: str, key: str) -> str:
    """Return the options that select a blob. They contain no credentials."""
    options = ["--account-name", access.account or "ACCOUNT", "--container-name", container, "--name", key]
    if access.endpoint != f"https://{access.account}.blob.{PUBLIC_CLOUD_SUFFIX}":
        options += ["--blob-endpoint", access.endpoint]
    if access.uses_identity:
        options += ["--auth-mode", "login"]
    return shlex.join(options)
