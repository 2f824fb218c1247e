"""The URL format that all stores in object storage share.

Every scalar setting can also be specified as a URL query parameter, as in
`s3://bucket/prefix?region=eu-1&path_style=true`. This lets users apply a setting that an error message suggests without
creating a configuration file. Credentials in a URL are rejected, because command-line arguments are visible to every
process on the machine.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import timedelta
from difflib import get_close_matches
from pathlib import Path
from typing import ClassVar, Self
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

from etcd_dr.config.connections import suggest_ipv6_brackets
from etcd_dr.config.fields import STRAY_CHARACTERS, CorrectableValue, StoreTypeSection
from etcd_dr.domain.text import singular_or_plural


class BucketSection(StoreTypeSection):
    """Base class for the settings of a bucket or container.

    Subclasses must have the fields `call_timeout`, `object_lock_mode`, `object_lock_for` and `object_lock_legal_hold`.
    """

    kind: ClassVar[str]
    """The name of the field in `StoreSection`."""
    name_setting: ClassVar[str] = "bucket"
    """The setting that the host part of the URL specifies."""
    location_settings: ClassVar[tuple[str, ...]]
    """The settings that are needed to connect. The printed URL of a configured store includes only these settings."""
    file_only_settings: ClassVar[tuple[str, ...]] = ()
    """The settings that cannot be URL parameters."""
    credentials_advice: ClassVar[str]
    """The alternatives to credentials in a URL, for error messages."""

    @property
    def credential_paths(self) -> tuple[Path, ...]:
        """The configured credential files. If there are none, the SDK's default credential chain is used."""
        raise NotImplementedError

    @property
    def locks_objects(self) -> bool:
        settings = dict(self)
        return bool(settings["object_lock_mode"] or settings["object_lock_legal_hold"])

    @classmethod
    def url_settings(cls) -> tuple[str, ...]:
        return tuple(name for name in cls.model_fields if name not in (cls.name_setting, *cls.file_only_settings))

    @classmethod
    def parse_url(cls, text: str) -> dict[str, object]:
        if re.search(r"[^?&=/\s][\t\r\n]+[^?&=/\s]", text):  # `urlsplit` would join the two words.
            raise ValueError("invalid URL: it contains a tab or a line break")
        try:
            parts = urlsplit(text)
            parameters = parse_qsl(
                parts.query, keep_blank_values=True, strict_parsing=bool(parts.query), errors="strict"
            )
            prefix = unquote(parts.path.rstrip(STRAY_CHARACTERS), errors="strict")
        except UnicodeDecodeError as error:
            raise ValueError("invalid URL: a percent escape is not UTF-8; write a percent sign as %25") from error
        except ValueError as error:
            raise ValueError(f"invalid URL: {error}") from error
        if "@" in parts.netloc:
            raise ValueError(f"the URL must not contain credentials; use {cls.credentials_advice}")
        query = {name: value.strip(STRAY_CHARACTERS) for name, value in parameters}
        if unknown := sorted(set(query) - set(cls.url_settings())):
            raise ValueError(cls._describe_unknown_parameters(unknown))
        for parameter, value in parameters:
            if value.strip(STRAY_CHARACTERS) != query[parameter]:
                raise ValueError(f"the URL has two values for the parameter {parameter}")
        name = parts.netloc.strip(STRAY_CHARACTERS)
        if not name or parts.fragment:
            without_prefix = cls.url_example.removesuffix("/prefix")
            raise ValueError(f"invalid {cls.name_setting} URL; use {without_prefix} or {cls.url_example}")
        return {"prefix": prefix, cls.kind: {cls.name_setting: name, **query}}

    def url_with_settings(self, url: str, *, include_all: bool) -> str:
        names = self.url_settings() if include_all else self.location_settings
        values = self.model_dump(mode="json", include=set(names), exclude_unset=True, exclude_none=True)
        settings = {name: str(value).lower() if isinstance(value, bool) else value for name, value in values.items()}
        return quote(url, safe="/:") + (f"?{urlencode(settings, safe='/:')}" if settings else "")

    def with_max_timeout(self, limit: timedelta) -> Self:
        return self if dict(self)["call_timeout"] <= limit else self.model_copy(update={"call_timeout": limit})

    @classmethod
    def _describe_unknown_parameters(cls, names: Sequence[str]) -> str:
        for name in cls.file_only_settings:
            if name in names:
                return f"{name} cannot be set in a URL; set stores[].{cls.kind}.{name} in a configuration file"
        known = cls.url_settings()
        suggestions = {name: get_close_matches(name.lower().replace("-", "_"), known, 1) for name in names}
        details = ", ".join(
            f"{name[:80]} (did you mean {matches[0]}?)" if matches else name[:80]
            for name, matches in suggestions.items()
        )
        supported = "" if all(suggestions.values()) else f"; supported parameters: {', '.join(known)}"
        return f"unknown URL {singular_or_plural(len(names), 'parameter', 'parameters')}: {details}{supported}"


def validate_endpoint(text: str | None) -> str | None:
    """Return a store's endpoint URL unchanged, or raise ValueError with a suggested correction."""
    if text is None:
        return None
    if "://" not in text and not re.search(r"[@\s]", text):
        raise CorrectableValue(
            f"the URL has no scheme; use https://{text}, or http://{text} if the server does not use TLS"
        )
    if not text.startswith(("http://", "https://")) or re.search(r"[@?#]", text):
        raise CorrectableValue("invalid URL; use https://host or https://host:port")
    if corrected := suggest_ipv6_brackets(text):
        raise ValueError(f"an IPv6 address must be enclosed in brackets: {corrected}")
    return text


def validate_object_lock(mode: str | None, period: timedelta | None) -> None:
    if (mode is None) != (period is None):
        raise ValueError("object_lock_mode and object_lock_for must be specified together")
    if period is not None and (not period or period % timedelta(days=1)):
        raise ValueError("object_lock_for must be a whole number of days, such as 30d")
