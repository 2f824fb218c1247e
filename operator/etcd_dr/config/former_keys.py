"""Replaces the former keys in a configuration document with the current keys.

The keys are renamed before validation, so the model knows only the current names. Each key remembers how it was
written, so that an error can quote it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from etcd_dr.config.fields import is_keyed_by_name
from etcd_dr.config.model import Config
from etcd_dr.config.yaml_reader import Key
from etcd_dr.domain.setting_names import SectionPath, contains_former_keys, former_keys, is_list_with_former_keys


class BothNamesSet(ValueError):
    """One mapping contains a key under both its former and its current name."""

    def __init__(self, former: Key, current: Key) -> None:
        super().__init__(
            f"line {former.line}: {former.written!r} is the former name of {current.written!r}, which is also set on "
            f"line {current.line}"
        )
        self.next_step = f"Keep the settings that you want under {current.written}, and remove {former.written}."


def accepted_keys(section: Sequence[str]) -> dict[str, str]:
    """Map each key that a section accepts to its current key. The result is empty if there is no such section."""
    model = Config.section_at(section)
    return {} if model is None else {**{name: name for name in model.model_fields}, **former_keys(section)}


def is_keyed_by_entry_name(settings: Mapping[str, object], section: Sequence[str]) -> bool:
    """Return whether a list with renamed keys is written as a mapping by name, as in `clusters: {prod: {...}}`."""
    return is_list_with_former_keys(section) and is_keyed_by_name(settings, accepted_keys(section).keys())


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
        if contains_former_keys(subsection):
            rename_former_keys(value, subsection)
