"""Formats configuration errors and suggests corrections.

- If the user writes a scalar where a section is expected (`schedule: hourly`), the error suggests assigning the value
  to the first field of the section that accepts it. The suggestion is never applied automatically, because
  misinterpreting a setting such as `retention: 7d` could delete snapshots.
- If a key is unknown, this module checks whether it is misspelled, comes from another tool, or is nested at the wrong
  level.
- Messages never include a value that may be a secret.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Sequence
from difflib import get_close_matches
from pathlib import Path
from types import NoneType
from typing import cast, get_args

import yaml
from pydantic import BaseModel, ValidationError

from etcd_dr.config.fields import CONFIG_DIRECTORY, CorrectableValue, accepted_types
from etcd_dr.config.former_keys import accepted_keys, is_keyed_by_entry_name
from etcd_dr.config.helm_release import format_helm_value
from etcd_dr.config.model import Config
from etcd_dr.config.stores.argument import parse_store_url
from etcd_dr.config.stores.bucket import BucketSection
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.config.yaml_reader import Key
from etcd_dr.domain.layout import is_cluster_name
from etcd_dr.domain.validation_messages import MISSING, NOT_A_MAPPING, UNKNOWN_KEY, describe_validation_errors

_MAX_EXPLAINED_ERRORS = 50
_MAX_SHOWN_VALUE_LENGTH = 60
"""The maximum length of a configuration value that is shown in an error message.

Longer values are hidden because they could be private keys or tokens.
"""
_EXAMPLES = {
    "cron": "daily",
    "endpoints": ["https://10.0.0.1:2379"],
    "platform": "static-pod",
    "store": "NAME",
    "path": "/DIRECTORY",
}
_KEY_SYNONYMS = {
    "cacert": "ca ca_cert ca_file trusted_ca_file",
    "ca_file": "ca ca_cert cacert",
    "cert": "cert_file client_cert crt",
    "key": "key_file client_key",
    "insecure_skip_tls_verify": "insecure skip_tls_verify",
    "endpoints": "servers hosts urls members",
    "endpoint": "url host server",
    "azure": "az abs azblob azure_blob",
    "gcs": "gs gcp google",
    "store": "name",
    "container": "bucket container_name",
    "account": "account_name storage_account",
    "path_style": "s3_force_path_style use_path_style",
    "keep_within": "ttl max_age window days",
    "keep_last": "count max number",
    "cron": "schedule every interval",
    "interval": "every period",
    "time_zone": "tz zone",
}
"""Maps configuration keys to the space-separated names that other tools use for them."""


def explain_config_errors(error: ValidationError, document: object, *, as_helm_values: bool) -> tuple[list[str], int]:
    """Return messages with suggestions for the first errors, and the total number of errors."""
    errors = list(describe_validation_errors(error))
    missing = [key_path for key_path, message in errors if message == MISSING]
    empty = _find_empty_keys(error)
    messages = [
        _format_error(
            key_path, message, document, missing=missing, is_empty=key_path in empty, as_helm_value=as_helm_values
        )
        for key_path, message in errors[:_MAX_EXPLAINED_ERRORS]
    ]
    return messages, len(errors)


def _find_empty_keys(error: ValidationError) -> set[str]:
    return {
        ".".join(map(str, item["loc"]))
        for item in error.errors()
        if item["input"] is None and (item["type"].endswith("_type") or item["type"] == "literal_error")
    }


def _format_error(
    key_path: str, message: str, document: object, *, missing: Sequence[str], is_empty: bool, as_helm_value: bool
) -> str:
    parts = key_path.split(".") if key_path else []
    value, written_parts, display_parts = _locate(document, parts)
    if message == UNKNOWN_KEY and (suggestion := _suggest_key(parts, written_parts, missing)):
        message += f" ({suggestion})"
    elif message == NOT_A_MAPPING and parts:
        keys = _without_indexes(parts)
        key = written_parts[-1]
        if (section := Config.section_at(keys)) is None:
            message += f"; use {key}: {{NAME: VALUE}}"
        else:
            message += f"; {_suggest_section(section, key, value, is_optional=_is_optional(keys))}"
    elif is_empty:
        message += ", but is empty"
    location = format_helm_value(".".join(written_parts)) if as_helm_value else ".".join(display_parts)
    return f"{location}: {message}" if location else message


def _locate(document: object, parts: Sequence[str]) -> tuple[object, list[str], list[str]]:
    """Return the value at a path, the path with the keys as the user wrote them, and that path with entry names."""
    value = document
    spellings: dict[str, str] = {}
    entry_names = {}
    for position, part in enumerate(parts):
        if isinstance(value, list) and len(value) == 1 and not part.isdigit():
            value = value[0]  # A list with one entry was written in place of a section.
        if isinstance(value, dict) and part in value:
            key = Key.of(next(key for key in value if key == part))
            spellings |= {name: name.written for name in (*key.parents, key)}
            value = value[part]
        else:
            value = _get_entry(value, part, section=parts[:position])
        name = value.get("name") if part.isdigit() and isinstance(value, dict) else None
        if isinstance(name, str) and is_cluster_name(name):
            entry_names[position] = name
    written_parts = [spellings.get(part, part) for part in parts]
    return value, written_parts, [entry_names.get(position, part) for position, part in enumerate(written_parts)]


def _get_entry(entries: object, index: str, *, section: Sequence[str]) -> object:
    if not index.isdigit():
        return None
    if isinstance(entries, dict) and is_keyed_by_entry_name(entries, section):
        entries = [{"name": name, **entry} for name, entry in entries.items() if isinstance(entry, dict)]
    if not isinstance(entries, list):
        entries = [entries]  # A single entry was written in place of a list.
    return entries[int(index)] if int(index) < len(entries) else None


def _without_indexes(parts: Sequence[str]) -> list[str]:
    return [part for part in parts if not part.isdigit()]


def _suggest_key(parts: Sequence[str], written_parts: Sequence[str], missing: Sequence[str]) -> str:
    """Suggest a correction for an unknown key. A key that resembles a former name leads to the current name."""
    parents = _without_indexes(parts[:-1])
    keys = accepted_keys(parents)
    key = re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", parts[-1]).replace("-", "_").lower()
    if matches := [name for name in keys if name == key or key in _KEY_SYNONYMS.get(name, "").split()]:
        return f"did you mean {keys[matches[0]]}?"
    if parents and key in accepted_keys(parents[:-1]):
        return f"move this key up to the same level as {_without_indexes(written_parts[:-1])[-1]}"

    nested_keys = [f"{name}.{inner}" for name in keys if (inner := accepted_keys([*parents, name]).get(key))]
    if len(nested_keys) == 1:
        return f"did you mean {nested_keys[0]}?"

    if similar_keys := get_close_matches(key, keys, 1):
        return f"did you mean {keys[similar_keys[0]]}?"
    for key_path in missing:
        parent_path, _, missing_key = key_path.rpartition(".")
        if parent_path == ".".join(parts[:-1]):
            return f"did you mean {missing_key}?"
    return ""


def _is_optional(keys: Sequence[str]) -> bool:
    parent = Config.section_at(keys[:-1])
    return parent is not None and NoneType in get_args(parent.model_fields[keys[-1]].annotation)


def _suggest_section(section: type[BaseModel], key: str, value: object, *, is_optional: bool) -> str:
    """Suggest a fix for a section that was written as a scalar instead of a mapping."""
    key_prefix = "" if key.isdigit() else f"{key}: "
    if section is StoreSection and isinstance(value, str):
        return _suggest_store(key_prefix, value)
    fields = section.model_fields
    required = [name for name, field in fields.items() if field.is_required()]
    if isinstance(value, bool) and "enabled" not in fields and (is_optional or not value):
        if not value:
            return f"use {key_prefix}null" if is_optional else f"remove {key}"
        if not required:
            return f"use {key_prefix}{{}}"
    hints = []
    for name in required or fields:
        problems = _validation_errors(section, name, value)
        field_errors = [message for key_path, message in problems if key_path.split(".")[0] == name]
        if not field_errors and _is_likely_field(section, name, value):
            section_errors = [message for key_path, message in problems if not key_path]
            return "; ".join(
                [f"use {key_prefix}{_format_section(section, name, value, is_complete=not problems)}", *section_errors]
            )
        hints += [f"invalid value for {name}: {correction}" for correction in _corrections(section, name, value)]
    if hints and not isinstance(value, bool):
        return hints[0]
    name = next(iter(required or fields))
    return (
        "for example, "
        f"{key_prefix}{_format_section(section, name, _EXAMPLES.get(name, '…'), is_complete=len(required) < 2)}"
    )


def _validation_errors(section: type[BaseModel], name: str, value: object) -> list[tuple[str, str]]:
    try:
        section.model_validate({name: value}, context={CONFIG_DIRECTORY: None})
    except ValidationError as error:
        return list(describe_validation_errors(error))
    return []


def _corrections(section: type[BaseModel], name: str, value: object) -> list[str]:
    try:
        section.model_validate({name: value}, context={CONFIG_DIRECTORY: None})
    except ValidationError as error:
        causes = (item.get("ctx", {}).get("error") for item in error.errors() if item["loc"][:1] == (name,))
        return [str(cause) for cause in causes if isinstance(cause, CorrectableValue)]
    return []


def _is_likely_field(section: type[BaseModel], name: str, value: object) -> bool:
    """Return whether the user probably meant to assign `value` to the field `name`.

    The value must be valid for the field. Optional free-text fields never match, because they accept any string.
    Optional path fields match only if the value contains a slash.
    """
    field = section.model_fields[name]
    if field.is_required() or not isinstance(value, str):
        return True
    kinds = accepted_types(cast("Hashable", field.annotation)) - {NoneType}
    if kinds == {Path}:
        return "/" in value
    return kinds != {str} or bool(_validation_errors(section, name, "\0"))


def _format_section(section: type[BaseModel], name: str, value: object, *, is_complete: bool) -> str:
    """Return inline YAML for a section in which the field `name` is set to `value`.

    The value is redacted if it may be a secret.
    """
    is_disabled_by_default = "enabled" in section.model_fields and section.model_fields["enabled"].default is False
    settings = {"enabled": True, name: value} if is_disabled_by_default and name != "enabled" else {name: value}
    text = _dump_inline(settings)
    if (
        not section.model_fields[name].repr
        or len(_dump_inline(value)) > _MAX_SHOWN_VALUE_LENGTH
        or re.search(r"://[^/]*@", text)
    ):
        text = _dump_inline({**settings, name: "…"})
    return text if is_complete else f"{text[:-1]}, …}}"


class _SettingsDumper(yaml.SafeDumper):
    """Also dumps the subclasses of `str` that a configuration document contains."""


_SettingsDumper.add_multi_representer(str, lambda dumper, text: dumper.represent_str(str(text)))


def _dump_inline(value: object) -> str:
    text = yaml.dump(
        value, Dumper=_SettingsDumper, default_flow_style=True, width=10_000, allow_unicode=True, sort_keys=False
    )
    return text.removesuffix("...\n").strip()


def _suggest_store(key_prefix: str, text: str) -> str:
    try:
        store = parse_store_url(text)
    except ValueError as error:
        return str(error)
    name = "backups"
    if isinstance(store.settings, BucketSection):
        name = re.sub(r"[^a-z0-9-]", "-", getattr(store.settings, store.settings.name_setting))
    settings = {"prefix": store.prefix, store.kind: store.settings.model_dump(mode="json", exclude_unset=True)}
    return f"use {key_prefix}{_dump_inline({'name': name, **{key: value for key, value in settings.items() if value}})}"
