"""Base classes and field types for configuration sections.

- YAML booleans such as `yes` are not accepted as numbers.
- A section whose keys are all commented out is treated as empty.
- A single string or mapping is accepted in place of a list.
- A relative path is resolved against the configuration file's directory, unless it exists only in the working
  directory.
- Error messages identify the key but omit the value, which may be a secret.
"""

from __future__ import annotations

import os
import re
from collections.abc import Hashable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from datetime import timedelta
from functools import cache
from pathlib import Path
from types import NoneType, UnionType
from typing import Annotated, Any, ClassVar, Self, Union, cast, get_args, get_origin
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    ValidationError,
    ValidationInfo,
    field_validator,
)

from etcd_dr.domain.layout import is_cluster_name
from etcd_dr.domain.numbers import has_stray_underscore, may_mean_thousands
from etcd_dr.domain.text import join_host_port
from etcd_dr.domain.validation_messages import describe_validation_errors
from etcd_dr.redaction import REDACTED, is_key_instead_of_path, path_or_redacted

_VARIABLE_OR_URL = re.compile(r"\$(\{\w+\}|\(\w+\)|[A-Z_]{2,})|^[a-z]+://")
CONFIG_DIRECTORY = "directory"
Count = Annotated[int, Field(ge=0)]
_SIZE = re.compile(r"(\d+(?:\.\d+)?) ?([KMG])i?B?", re.IGNORECASE | re.ASCII)
_LISTEN_HOST = re.compile(r"[^][/\s]*|\[[^][/\s]+\]")
_LIST_SEPARATOR = re.compile(r"[,;\n]|:(?=/(?!/))")
"""Matches list separators in an environment variable, as in `/opt/a,/opt/b` or `/opt/a:/opt/b`."""
STRAY_CHARACTERS = " \t\r\n\v\f\u00a0\u200b\ufeff\"'`\u2018\u2019\u201c\u201d\u201e"
"""Whitespace and quotation marks that may accidentally surround a value.

They typically come from Windows line endings, environment files or pasted text.
"""


class CorrectableValue(ValueError):
    """An invalid value. The message shows what to write instead."""


def _check_cluster_name(text: str) -> str:
    if not is_cluster_name(text):
        raise ValueError(
            "a cluster name must consist of 1 to 63 lowercase letters, digits, '.', '_' or '-', and must start and "
            "end with a letter or digit"
        )
    return text


def check_time_zone(text: str) -> str:
    text = text.strip()
    try:
        ZoneInfo(text)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:  # A region such as `Europe` is a directory.
        normalized = text.casefold().replace(" ", "_")
        matches = [
            zone
            for zone in available_timezones()
            if normalized in (zone.casefold(), zone.casefold().rpartition("/")[2])
        ]
        # The Etc zones have inverted signs (Etc/GMT+1 is UTC-1), so they would be misleading suggestions.
        matches = [zone for zone in matches if not zone.startswith("Etc/")]
        suggestion = f"; use {min(matches, key=len)}" if matches else "; use a name such as UTC or Europe/Berlin"
        error_type = CorrectableValue if matches else ValueError
        raise error_type(f"unknown time zone {text!r}{suggestion}") from error
    return text


class EnvironmentString(str):
    """A string that was read from an environment variable.

    If the string is a relative path, it is always resolved against the working directory.
    """

    __slots__ = ()


def _parse_path(value: object, info: ValidationInfo) -> object:
    if not isinstance(value, str):
        return value
    is_from_file = not isinstance(value, EnvironmentString)
    value = value.strip()
    if is_key_instead_of_path(value):  # As with a missing file, only the commands that need the file fail.
        return Path(REDACTED)
    if not value or "\0" in value:
        raise ValueError("must be a file path")
    if info.context is not None and _VARIABLE_OR_URL.search(value):
        raise CorrectableValue("must be a literal file path; variables are not expanded and URLs are not supported")
    try:
        path = Path(value).expanduser()
    except RuntimeError as error:
        raise ValueError("cannot expand ~ in the path: unknown home directory") from error
    directory = (info.context or {}).get(CONFIG_DIRECTORY)
    if directory is None or path.is_absolute() or not is_from_file:
        return path
    config_relative_path = directory / path
    return path if path.exists() and not config_relative_path.exists() else config_relative_path


def _parse_key_path(value: object, info: ValidationInfo) -> object:
    if isinstance(value, str) and path_or_redacted(value.strip()) == REDACTED:
        context = info.context or {}
        exists = os.path.lexists(Path(context.get(CONFIG_DIRECTORY) or "", value.strip()))
        has_own_error = "\0" in value or (info.context is not None and _VARIABLE_OR_URL.search(value))
        if not (exists or has_own_error):
            return Path(REDACTED)
    return _parse_path(value, info)


def _normalize_prefix(text: str) -> str:
    parts = text.strip("/").split("/")
    if text.strip("/") and any(part in ("", ".", "..") for part in parts):
        raise ValueError("must not contain empty, '.' or '..' path segments")
    return text.strip("/")


def _reject_boolean(value: object) -> object:
    if isinstance(value, bool):
        # pydantic does not convert a TypeError to a validation error.
        raise ValueError("must be a number; YAML reads yes, no, on and off as booleans")  # noqa: TRY004
    return value


def _reject_misleading_number(value: object, *, is_integer: bool = False) -> object:
    text = value.strip() if isinstance(value, str) else ""
    if has_stray_underscore(text):
        raise ValueError("must be a number; an underscore can only separate thousands")
    if is_integer and may_mean_thousands(text):
        raise CorrectableValue(f"the number {text} is ambiguous; use {text.replace('.', '')} or {text[:-4]}")
    return value


def _require_string(value: object) -> object:
    if isinstance(value, bool | int | float):
        raise ValueError(  # noqa: TRY004 - pydantic does not convert a TypeError to a validation error.
            "must be a string; quote the value, because YAML reads it as a number or a boolean"
        )
    return value


def _normalize_listen_address(value: object) -> object:
    """Normalize a listen address to `host:port`.

    The wildcard forms `:9379` and `*:9379` become `[::]:9379`, which listens on both IPv4 and IPv6.
    """
    host, colon, port = str(value).strip().rpartition(":")
    is_port = port.isascii() and port.isdecimal() and len(port) <= 5 and int(port) <= 65535
    if not colon or not _LISTEN_HOST.fullmatch(host) or host == ":" or not is_port:  # `::1` has no port
        example = port if is_port and host != ":" else "9379"
        raise CorrectableValue(
            f'invalid listen address; use 127.0.0.1:{example}, or "[::]:{example}" to listen on all interfaces'
        )
    host = host.strip("[]")
    return join_host_port("::" if host in ("", "*") else host, port)


ListenAddress = Annotated[str, BeforeValidator(_normalize_listen_address)]
Text = Annotated[str, BeforeValidator(_require_string)]
"""A string type for mapping values and list items. It rejects values that YAML parsed as another type.

Ordinary fields do not need this type, because `Section` already checks them.
"""
Number = Annotated[float, BeforeValidator(_reject_boolean), BeforeValidator(_reject_misleading_number)]
"""A number type for mapping values and list items. It rejects YAML booleans.

Ordinary fields do not need this type, because `Section` already checks them.
"""
ClusterName = Annotated[str, AfterValidator(_check_cluster_name)]
TimeZoneName = Annotated[str, AfterValidator(check_time_zone)]
Prefix = Annotated[str, AfterValidator(_normalize_prefix)]
FilePath = Annotated[Path, BeforeValidator(_parse_path)]
KeyFilePath = Annotated[Path, BeforeValidator(_parse_key_path)]
"""The path of a file with a key or another secret. A value that does not look like a path is discarded."""


class Section(BaseModel):
    """Base class for configuration sections, which are immutable and reject unknown keys.

    If a section is the default value of a field, create it with `model_construct`. The regular constructor runs
    validation, which would make pydantic build the section's schema at import time.
    """

    # A validation error appears in debug tracebacks, and its input can be a secret.
    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True, hide_input_in_errors=True)

    @classmethod
    def section_at(cls, keys: Sequence[str]) -> type[Section] | None:
        """Return the class of a nested section, or None if the keys do not lead to a section."""
        if not keys:
            return cls
        field = cls.model_fields.get(keys[0])
        section = next(_sections_in(field.annotation), None) if field is not None else None
        return section.section_at(keys[1:]) if section is not None else None

    @field_validator("*", mode="before")
    @classmethod
    def _normalize_value(cls, value: object, info: ValidationInfo) -> object:
        """Expand shorthand field values, and reject values that YAML parsed as the wrong type.

        Subclass validators run first, so they can split a string into a list before this check.
        """
        kinds = accepted_types(cast("Hashable", cls.model_fields[info.field_name or ""].annotation))
        if value is None:
            return {} if NoneType not in kinds and any(map(_is_section, kinds)) else None
        if isinstance(value, list) and len(value) == 1 and not kinds & {tuple, dict}:
            value = value[0]  # Accept a one-element list in place of a single value.
        if isinstance(value, bool | int | float):
            if kinds <= {str, NoneType} and info.field_name not in ("cron", "listen"):
                return _require_string(value)
            return _reject_boolean(value) if kinds & {int, float} and bool not in kinds else value
        if kinds & {int, float} and str not in kinds:
            _reject_misleading_number(value, is_integer=float not in kinds)
        if isinstance(value, str) and "bytes" in (info.field_name or "") and (size := _SIZE.fullmatch(value.strip())):
            count = int(float(size[1]) * 1024 ** " KMG".index(size[2].upper()))
            raise CorrectableValue(f"must be an integer number of bytes; use {count}")
        if tuple not in kinds or not isinstance(value, str | Mapping):
            return value
        if isinstance(value, Mapping) and "name" not in value:
            return _to_named_entries(value, cls.model_fields[info.field_name or ""].annotation)
        return _to_tuple(value)


def _is_section(kind: object) -> bool:
    return isinstance(kind, type) and issubclass(kind, Section)


def _sections_in(annotation: object) -> Iterator[type[Section]]:
    if _is_section(annotation):
        yield cast("type[Section]", annotation)
    for inner in get_args(annotation):
        yield from _sections_in(inner)


def is_keyed_by_name(value: Mapping[Any, object], keys: AbstractSet[str]) -> bool:
    """Return whether a mapping in place of a list contains entries by name, instead of the `keys` of one entry.

    If a key could be either the name of an entry or the name of a field, its meaning is inferred from the keys nested
    under it. For example, `stores: {s3: {bucket: ...}}` is one unnamed store, while `clusters: {etcd: {store: ...}}` is
    a cluster named etcd.
    """
    if "name" in value:
        return False
    return keys.isdisjoint(value) or all(
        isinstance(entry, Mapping) and entry.keys() <= keys for entry in value.values()
    )


def _to_named_entries(value: Mapping[object, object], annotation: object) -> object:
    """Convert a mapping keyed by name, such as `clusters: {prod: {...}}`, to a tuple of named entries."""
    section = next(_sections_in(annotation), None)
    keys = set(section.model_fields) if section is not None else set()
    if "name" not in keys:
        return (value,) if keys & value.keys() else value
    if not is_keyed_by_name(value, keys):
        return (value,)
    if not all(isinstance(entry, Mapping) for entry in value.values()):
        return value
    return tuple({"name": name, **cast("Mapping[str, object]", entry)} for name, entry in value.items())


def _to_tuple(value: str | Mapping[object, object]) -> tuple[object, ...]:
    if isinstance(value, EnvironmentString):
        return tuple(EnvironmentString(part.strip()) for part in _LIST_SEPARATOR.split(value) if part.strip())
    return (value,) if value else ()


@cache
def accepted_types(annotation: Hashable) -> frozenset[object]:
    """Return the types that an annotation accepts, with unions flattened and type arguments removed."""
    origin = get_origin(annotation)
    if origin is Annotated:
        return accepted_types(get_args(annotation)[0])
    if origin in (Union, UnionType):
        return frozenset().union(*map(accepted_types, get_args(annotation)))
    return frozenset({origin or annotation})


def format_field_errors(error: ValidationError) -> Iterator[str]:
    """Yield the key path and message of each validation error. Values are omitted because they may be secrets."""
    for key_path, message in describe_validation_errors(error):
        yield f"{key_path}: {message}" if key_path else message


class StoreTypeSection(Section):
    """Base class for the settings of a store type.

    `url_example` must start with the URL scheme of the store type.
    """

    url_example: ClassVar[str]

    @classmethod
    def parse_url(cls, text: str) -> dict[str, object]:
        """Return the `StoreSection` fields for a URL, or raise ValueError if the URL is invalid."""
        raise NotImplementedError

    @classmethod
    def suggest_url(cls, scheme: str, rest: str) -> str:  # noqa: ARG003 - Used by subclasses.
        """Convert another tool's URL to the etcd-dr format, or return an empty string if it is not recognized."""
        return ""

    def url_with_settings(self, url: str, *, include_all: bool) -> str:
        """Add the store's connection settings to `url`.

        If `include_all` is true, also add all other user-specified settings.
        """
        return url

    def with_max_timeout(self, limit: timedelta) -> Self:
        """Return a copy that caps the timeout for listings and small-object requests at `limit`."""
        return self
