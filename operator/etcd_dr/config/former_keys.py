"""Translates between the former and the current configuration keys, as listed in `renamed.SETTINGS`.

The loader renames the keys before validation, so the model knows only the current names. Each key remembers how it was
written, so that an error can quote it.

A section is identified by its current keys, without the names or indexes of list entries: `("clusters", "change_log")`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from typing import Any

from etcd_dr.config.fields import is_keyed_by_name
from etcd_dr.config.model import Config
from etcd_dr.config.yaml_reader import Key
from etcd_dr.renamed import SETTINGS

SectionPath = tuple[str, ...]


def _parse_section_path(text: str) -> SectionPath:
    return tuple(text.replace("[]", "").split(".")) if text else ()


_CURRENT_KEYS = {_parse_section_path(path): keys for path, keys in SETTINGS.items()}
_LISTS = {_parse_section_path(path.rpartition("[]")[0]) for path in SETTINGS if "[]" in path}


class BothNamesSet(ValueError):
    """One mapping contains a key under both its former and its current name."""

    def __init__(self, former: Key, current: Key) -> None:
        super().__init__(
            f"line {former.line}: {former.written!r} is the former name of {current.written!r}, which is also set on "
            f"line {current.line}"
        )
        self.next_step = f"Keep the settings that you want under {current.written}, and remove {former.written}."


def former_keys(section: Sequence[str]) -> Mapping[str, str]:
    """Map each former key of a section to its current key."""
    return _CURRENT_KEYS.get(tuple(section), {})


def accepted_keys(section: Sequence[str]) -> dict[str, str]:
    """Map each key that a section accepts to its current key. The result is empty if there is no such section."""
    model = Config.section_at(section)
    return {} if model is None else {**{name: name for name in model.model_fields}, **former_keys(section)}


def is_keyed_by_entry_name(settings: Mapping[str, object], section: Sequence[str]) -> bool:
    """Return whether a list with renamed keys is written as a mapping by name, as in `clusters: {prod: {...}}`."""
    return tuple(section) in _LISTS and is_keyed_by_name(settings, accepted_keys(section).keys())


def rename_former_keys(settings: object, section: SectionPath = ()) -> None:
    """Replace each former key in `settings` with the current key, in place. Raises BothNamesSet."""
    if isinstance(settings, list):
        for entry in settings:
            rename_former_keys(entry, section)
    elif isinstance(settings, dict) and is_keyed_by_entry_name(settings, section):
        for entry in settings.values():
            if isinstance(entry, dict):
                _rename_in_section(entry, section)
    elif isinstance(settings, dict):
        _rename_in_section(settings, section)


def _rename_in_section(settings: dict[Any, Any], section: SectionPath) -> None:
    keys = {key: Key.of(key) for key in settings if isinstance(key, str)}
    for former, current in former_keys(section).items():
        if former in keys and current in keys:
            raise BothNamesSet(keys[former], keys[current])
        if former in keys:
            settings[keys[former].renamed_to(current)] = settings.pop(former)
    for key, value in settings.items():
        subsection = (*section, key)
        if any(path[: len(subsection)] == subsection for path in _CURRENT_KEYS):
            rename_former_keys(value, subsection)


def former_path(path: Sequence[str]) -> tuple[str, ...]:
    """Return a path such as `("clusters", "prod", "change_log")` with the former keys, which the JSON output uses."""
    return tuple(names[-1] for names in _names_along(path))


def path_spellings(path: Sequence[str]) -> Iterator[tuple[str, ...]]:
    """Yield a path such as `("clusters", "prod", "change_log")` with every combination of current and former keys."""
    return product(*_names_along(path))


def _names_along(path: Sequence[str]) -> Iterator[tuple[str, ...]]:
    """Yield each part of a path, followed by its former name if it has one."""
    section: SectionPath = ()
    is_entry = False
    for part in path:
        if is_entry:
            yield (part,)
            is_entry = False
            continue
        yield (part, *(former for former, current in former_keys(section).items() if current == part))
        section = (*section, part)
        is_entry = section in _LISTS
