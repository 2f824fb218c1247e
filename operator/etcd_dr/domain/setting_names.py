"""Looks up the former names of configuration keys in `renamed.SETTINGS`.

A section is identified by its current keys, without the names or indexes of list entries: `("clusters", "change_log")`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import product

from etcd_dr.renamed import SETTINGS

SectionPath = tuple[str, ...]


def _parse_section_path(text: str) -> SectionPath:
    return tuple(text.replace("[]", "").split(".")) if text else ()


_CURRENT_KEYS = {_parse_section_path(path): keys for path, keys in SETTINGS.items()}
_LISTS = {_parse_section_path(path.rpartition("[]")[0]) for path in SETTINGS if "[]" in path}


def former_keys(section: Sequence[str]) -> Mapping[str, str]:
    """Map each former key of a section to its current key."""
    return _CURRENT_KEYS.get(tuple(section), {})


def contains_former_keys(section: Sequence[str]) -> bool:
    """Return whether a section, or a section inside it, has a renamed key."""
    return any(path[: len(section)] == tuple(section) for path in _CURRENT_KEYS)


def is_list_with_former_keys(section: Sequence[str]) -> bool:
    return tuple(section) in _LISTS


def former_path(path: Sequence[str], *, section: SectionPath = ()) -> tuple[str, ...]:
    """Return a path such as `("clusters", "prod", "change_log")` with the former keys, which the JSON output uses.

    The path starts at a key of `section`.
    """
    return tuple(names[-1] for names in _names_along(path, section))


def path_spellings(path: Sequence[str]) -> Iterator[tuple[str, ...]]:
    """Yield a path such as `("clusters", "prod", "change_log")` with every combination of current and former keys."""
    return product(*_names_along(path, ()))


def _names_along(path: Sequence[str], section: SectionPath) -> Iterator[tuple[str, ...]]:
    """Yield each part of a path, followed by its former name if it has one."""
    is_entry = False
    for part in path:
        if is_entry:
            yield (part,)
            is_entry = False
            continue
        yield (part, *(former for former, current in former_keys(section).items() if current == part))
        section = (*section, part)
        is_entry = section in _LISTS
