"""Explains which service account tokens a restore cannot make valid again.

A token contains the UID of its service account, and the API server gives a recreated object a new UID.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.domain.objects.rules import SECRET_TYPE, TOKEN_TYPE
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.hints import ShellCommand, hint

_MAX_LISTED_NAMES = 5


def token_warnings(recreated: Sequence[StoredObject]) -> Iterator[str]:
    accounts = [stored for stored in recreated if stored.builtin_kind == "ServiceAccount"]
    if accounts:
        example = next((account for account in accounts if account.name != "default"), accounts[0])
        yield hint(
            f"existing tokens stop working for a recreated service account ({_format_names(accounts)}), because the "
            "account has a new UID.",
            "Restart any pods that have used the account since before the restore. Give a new token to each client "
            "outside the cluster, such as a CI job. For example:",
            ShellCommand(escape_unprintable(f"kubectl create token {example.name} -n {example.namespace}")),
        )
    secrets = [
        stored
        for stored in recreated
        if stored.builtin_kind == "Secret" and stored.body.text(SECRET_TYPE) == TOKEN_TYPE
    ]
    if secrets:
        yield (
            f"Kubernetes issues a new token for a recreated service account token Secret ({_format_names(secrets)}). "
            "Copy the new token to each client that has the old token."
        )


def _format_names(objects: Sequence[StoredObject]) -> str:
    names = ", ".join(f"{stored.namespace}/{stored.name}" for stored in objects[:_MAX_LISTED_NAMES])
    more = f" and {len(objects) - _MAX_LISTED_NAMES} more" if len(objects) > _MAX_LISTED_NAMES else ""
    return escape_unprintable(names + more)
