"""Errors that are the same for all bucket adapters."""

from __future__ import annotations

from etcd_dr.errors import ObjectExists, StoreError
from etcd_dr.hints import ShellCommand, hint


def object_exists_error(url: str) -> ObjectExists:
    return ObjectExists(
        "the object already exists and was not overwritten",
        subject=url,
        next_step="etcd-dr generates unique object keys, so this conflict is unexpected. Identify the client "
        "that wrote the object before you continue.",
    )


def object_too_large_error(url: str, *, size_bytes: int, limit_bytes: int) -> StoreError:
    return StoreError(
        f"the object is too large ({size_bytes} bytes, expected at most {limit_bytes})",
        subject=url,
        next_step="This object was not written by etcd-dr. Inspect it with your storage provider's tools.",
    )


def object_replaced_error(url: str) -> StoreError:
    return StoreError(
        "the object was replaced during the download",
        subject=url,
        next_step="Try again, and check whether another client is writing to this bucket.",
    )


def soft_deleted_error(url: str) -> StoreError:
    return StoreError(
        "the object is soft-deleted and cannot be read",
        subject=url,
        next_step=hint("Restore the deleted objects:", ShellCommand("etcd-dr snapshot undelete")),
    )
