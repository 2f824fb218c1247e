"""The base class of stored records, and their conversion to and from JSON.

- Records are written as canonical JSON, so that their digests and signatures are reproducible.
- The `version` field is checked first, so that a record from a newer release is reported as newer and not as damaged.
- Unknown fields are ignored, so that a release can add a field without changing the version.
"""

from __future__ import annotations

import json
from collections.abc import Hashable
from functools import lru_cache
from typing import Any, ClassVar, Self, TypeVar

from pydantic import BaseModel, ConfigDict, ValidationError

from etcd_dr.domain.validation_messages import describe_validation_errors
from etcd_dr.errors import ManifestInvalid, ManifestVersionUnknown
from etcd_dr.hints import ShellCommand, hint

_FOREIGN_RECORD_HINT = (
    "If another program writes to this prefix, configure a separate prefix for etcd-dr (store.prefix)."
)


class StoredRecord(BaseModel):
    """An immutable JSON record in a store. Its keys must not change, so a renamed field needs an alias."""

    # A command uses few record types, so each schema is built on first use. pydantic does that under a lock.
    model_config = ConfigDict(
        frozen=True, extra="ignore", defer_build=True, validate_by_name=True, serialize_by_alias=True
    )

    is_trusted: ClassVar[bool] = True
    """False for the types that `if_untrusted` returns. Such a record is never signed."""

    def replace(self, **changes: Any) -> Self:
        if unknown := changes.keys() - type(self).model_fields.keys():
            raise TypeError(f"{type(self).__name__} has no field {min(unknown)}")
        return self.model_copy(update=changes)

    def if_untrusted(self) -> Self | None:
        """Return the part of the record that counts even without a required signature. By default, nothing does.

        Anyone with write access to the store can forge that part, so it may only keep a backup, raise an alarm or refuse a
        write.
        """
        return None


Record = TypeVar("Record", bound=StoredRecord)


@lru_cache(maxsize=16)
def share_if_equal(value: Hashable) -> Hashable:
    """Return a cached object that equals `value`, or `value` itself if no such object is cached.

    Consecutive manifests often contain identical lists of members and files. This validator saves memory by reusing one
    copy of each list.
    """
    return value


def canonical_json(record: BaseModel) -> bytes:
    document = record.model_dump(mode="json")
    return json.dumps(document, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


def parse_record(kind: type[Record], body: bytes, *, subject: str) -> Record:
    """Parse a version 1 record. `subject` identifies the stored object in error messages.

    Raises ManifestVersionUnknown for a newer format and ManifestInvalid for any other invalid content.
    """
    document = parse_versioned(body, subject=subject, supported_version=1)
    try:
        return kind.model_validate(document)
    except ValueError as error:
        raise invalid_record(subject, error) from error


def parse_versioned(body: bytes, *, subject: str, supported_version: int) -> dict[str, Any]:
    try:
        document = json.loads(body)
    except (ValueError, RecursionError) as error:
        raise invalid_record(subject, error) from error
    if not isinstance(document, dict) or not isinstance(document.get("version"), int):
        raise ManifestInvalid(
            "the record is not a JSON object with a version field", subject=subject, next_step=_FOREIGN_RECORD_HINT
        )
    if document["version"] != supported_version:
        raise ManifestVersionUnknown(
            f"the record has format version {document['version']}, but this release of etcd-dr supports only version "
            f"{supported_version}",
            subject=subject,
            next_step=hint(
                "Upgrade etcd-dr to the release that wrote the record, or a later one. To see the installed "
                "version, run:",
                ShellCommand("etcd-dr version"),
            ),
        )
    return document


def invalid_record(subject: str, cause: Exception) -> ManifestInvalid:
    """Build the error for an invalid record. It reports the first problem and omits the record's content."""
    reason = str(cause)[:200]
    if isinstance(cause, json.JSONDecodeError):
        reason = f"invalid JSON (line {cause.lineno}, column {cause.colno})"
    elif isinstance(cause, ValidationError):
        field, problem = next(describe_validation_errors(cause))
        reason = f"{field or 'the record'} {problem}"
    return ManifestInvalid(f"cannot parse the record: {reason}", subject=subject, next_step=_FOREIGN_RECORD_HINT)
