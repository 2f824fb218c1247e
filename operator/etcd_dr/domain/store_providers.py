"""Advice that depends on a store's provider, which is identified by the scheme of the store's URL."""

from __future__ import annotations

import shlex

from etcd_dr.hints import ShellCommand


def delete_object_command(url: str) -> ShellCommand:
    """Return the command that deletes one object with the provider's own tool."""
    scheme, _, path = url.partition("://")
    match scheme:
        case "file":
            return ShellCommand(f"rm {shlex.quote(path)}")
        case "az":
            container, _, name = path.partition("/")
            return ShellCommand(
                f"az storage blob delete --account-name ACCOUNT --container-name {shlex.quote(container)} "
                f"--name {shlex.quote(name)}"
            )
        case "gs":
            return ShellCommand(f"gcloud storage rm {shlex.quote(url)}")
        case _:
            return ShellCommand(f"aws s3 rm {shlex.quote(url)}")


def describe_delete_permission(url: str) -> str:
    """Return the provider's name for the permission to delete objects."""
    match url.partition("://")[0]:
        case "file":
            return "write access to the directory"
        case "az":
            return "the role Storage Blob Data Contributor, or the SAS permission d"
        case "gs":
            return "storage.objects.delete"
        case _:
            return "s3:DeleteObject (with Object Lock, also s3:DeleteObjectVersion)"
