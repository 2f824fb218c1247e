"""Applies `ETCD_DR_*` environment variables to the settings of the configuration file.

The name of each variable contains the path of the field to override, as in `ETCD_DR_LOG__LEVEL=debug` or
`ETCD_DR_CLUSTERS__PROD__ETCD__CACERT=/pki/ca.crt`. A list entry is identified by its index or by its name, with `-` and
`.` replaced by `_`. Values are parsed as YAML.

Unknown `ETCD_DR_*` variables are rejected because they are probably typos. The exceptions are the variables that
Kubernetes injects for a Service named etcd-dr, such as `ETCD_DR_SERVICE_HOST`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from etcd_dr.config.fields import EnvironmentString
from etcd_dr.config.former_keys import (
    BothNamesSet,
    accepted_keys,
    is_keyed_by_entry_name,
    rename_former_keys,
)
from etcd_dr.config.variables import RESERVED_VARIABLES, same_setting_error
from etcd_dr.config.yaml_reader import Key, MisleadingYaml, read_yaml
from etcd_dr.domain.setting_names import former_keys, path_spellings
from etcd_dr.errors import ConfigError

ENVIRONMENT_PREFIX = "ETCD_DR_"
_IGNORED_VARIABLE = re.compile(r"TEST_.*|SERVICE_.*|PORT|PORT_\d+_.*|.*_(SERVICE|PORT)(_.*)?")


@dataclass
class _Override:
    """An environment variable, and the setting that it refers to."""

    variable: str
    path: list[str] = field(default_factory=list)
    """The current keys that lead to the setting, and the index of each list entry on the way."""
    keys: list[Key] = field(default_factory=list)
    """The keys in `path`, without the list entries."""
    is_at_entry: bool = False
    """Whether the last part of `path` is a list entry."""

    def add_key(self, part: str) -> Key:
        key = Key(former_keys(self.keys).get(part, part), written=part, parents=tuple(self.keys))
        self.path.append(key)
        self.keys.append(key)
        self.is_at_entry = False
        return key

    def add_entry(self, name_or_index: str) -> None:
        self.path.append(name_or_index)
        self.is_at_entry = True

    def conflicts_with(self, other: _Override) -> bool:
        return self.path == other.path and [key.written for key in self.keys] != [key.written for key in other.keys]


def apply_environment(document: dict[str, Any], environment: Mapping[str, str]) -> list[str]:
    """Apply overrides from environment variables to `document`, modifying it in place.

    Returns the names of the variables that were applied. Raises ConfigError if a variable refers to an unknown
    configuration key, or if two variables set one setting under its former and its current name.
    """
    overrides: list[_Override] = []
    for name in sorted(environment, key=lambda name: [int(part) if part.isdigit() else 0 for part in name.split("__")]):
        if not name.startswith(ENVIRONMENT_PREFIX) or name in RESERVED_VARIABLES:
            continue
        path = name.removeprefix(ENVIRONMENT_PREFIX).lower().split("__")
        if path[0] in accepted_keys(()):
            override = _assign(document, path, value=_parse_value(name, environment[name]), name=name)
            if other := next(filter(override.conflicts_with, overrides), None):
                raise same_setting_error(other.variable, name)
            overrides.append(override)
        elif not _IGNORED_VARIABLE.fullmatch(name.removeprefix(ENVIRONMENT_PREFIX)):
            raise ConfigError(
                "the environment variable does not match any configuration key",
                subject=name,
                next_step="Separate nested keys with two underscores, as in ETCD_DR_LOG__LEVEL=debug.",
            )
    return [override.variable for override in overrides]


def find_overriding_variable(environment: Mapping[str, str], path: Sequence[str]) -> str | None:
    names = [
        ENVIRONMENT_PREFIX + "__".join(map(_to_variable_segment, spelling)).upper()
        for length in range(len(path), 0, -1)
        for spelling in path_spellings(path[:length])
    ]
    return next((name for name in names if name in environment and name not in RESERVED_VARIABLES), None)


def _parse_value(name: str, text: str) -> object:
    text = text.strip()
    if text.startswith(("*", "@", "%")):  # A cron expression, whose quotes the shell has removed.
        return text
    try:
        value = read_yaml(text)
    except MisleadingYaml as error:
        raise ConfigError(str(error), subject=name) from error
    except ValueError as error:
        raise ConfigError("the value is not valid YAML", subject=name) from error
    if isinstance(value, bool | int | float):
        # Keep the text, because a value such as 123 can also be a name. The field's type decides how it is parsed.
        # Trailing comments are stripped, as in YAML.
        return EnvironmentString(text.partition(" #")[0].strip())
    return EnvironmentString(value) if isinstance(value, str) else value


def _assign(document: dict[str, Any], parts: list[str], *, value: object, name: str) -> _Override:
    override = _Override(name)
    container: Any = document
    for part, next_part in pairwise(parts):
        child_type: type[Any] = list if next_part == "0" else dict
        if isinstance(container, list):
            container = container[_find_entry(container, part, override, child_type=child_type)]
            continue
        key = _find_key(container, part, override)
        if container.get(key) is None:
            container[key] = child_type()
        container = container[key]

    last = parts[-1]
    if isinstance(container, list) and last.isdigit() and int(last) <= len(container):
        override.add_entry(last)
        container[int(last) : int(last) + 1] = [value]
    else:
        key = _find_key(container, last, override)
        _replace_item(container, key, value)
    try:
        rename_former_keys(document)  # The value can be a mapping.
    except BothNamesSet as error:
        raise ConfigError(str(error), subject=name, next_step=error.next_step) from error
    return override


def _replace_item(mapping: dict[str, Any], key: Key, value: object) -> None:
    """Set an item without changing its position. Unlike an assignment, this also replaces an equal key."""
    items = {(key if other == key else other): item for other, item in mapping.items()}
    mapping.clear()
    mapping.update(items | {key: value})


def _find_key(container: object, part: str, override: _Override) -> Key:
    """Return the key that the next part of a variable's name refers to in a mapping, and add it to `override`."""
    if not isinstance(container, dict):
        raise _no_such_entry_error(override.variable)
    if not override.is_at_entry and is_keyed_by_entry_name(container, override.keys):
        override.add_entry(part)
        return Key(part)
    return override.add_key(part)


def _find_entry(entries: list[Any], part: str, override: _Override, *, child_type: type[Any]) -> int:
    """Return the index of the entry that the next part of a variable's name refers to, and add it to `override`."""
    if part == str(len(entries)) and (not entries or not isinstance(entries[0], dict)):
        entries.append(child_type())
    for index, entry in enumerate(entries):
        if part == str(index) or (isinstance(entry, dict) and _to_variable_segment(_entry_name(entry)) == part):
            override.add_entry(str(index))
            return index
    raise _no_such_entry_error(override.variable)


def _entry_name(entry: Mapping[str, object]) -> object:
    return entry.get("name", entry.get("store"))  # An entry of `copies` has the name of its store.


def _to_variable_segment(item_name: object) -> str:
    return re.sub(r"[-.]", "_", str(item_name))


def _no_such_entry_error(name: str) -> ConfigError:
    return ConfigError(
        "the environment variable refers to a configuration entry that does not exist",
        subject=name,
        next_step="Refer to a list entry by its name or its index in the configuration file.",
    )
