"""What is told of mistakes in the configuration: each with its place, and the key or the line that was probably meant.

- A section that was shortened (`schedule: hourly`, `changes: true`) is answered in full. Its fields are tried one by one, or those alone
  that it cannot do without: the line has the first that takes the value. Nothing is read so by itself, because `retention: 7d` decides
  what is deleted.
- A key that is not known may be spelled as elsewhere, be another tool's, or stand too high or too deep.
- A value that may be a secret is never repeated.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterator, Sequence
from difflib import get_close_matches
from pathlib import Path
from types import NoneType
from typing import Any, cast, get_args

import yaml
from pydantic import BaseModel, ValidationError

from etcd_dr.config.fields import DIRECTORY, CorrectableValue, kinds_of
from etcd_dr.config.model import Config
from etcd_dr.config.stores import StoreSection, parse_store_url
from etcd_dr.domain.layout import is_cluster_name
from etcd_dr.domain.validation_messages import MISSING, NO_MAPPING, UNKNOWN_KEY, mistakes

_LONGEST_REPEATED = 60
"""Keys and tokens are longer, and a mistake must not show them."""
_EXAMPLES = {
    "cron": "daily",
    "endpoints": ["https://10.0.0.1:2379"],
    "platform": "static-pod",
    "store": "NAME",
    "path": "/DIRECTORY",
}
_OTHER_NAMES = {
    "cacert": "ca ca_cert ca_file trusted_ca_file",
    "ca_file": "ca ca_cert cacert",
    "cert": "cert_file client_cert crt",
    "key": "key_file client_key",
    "insecure_skip_tls_verify": "insecure skip_tls_verify",
    "endpoints": "servers hosts urls members",
    "endpoint": "url host server",
    "path_style": "s3_force_path_style use_path_style",
    "keep_within": "ttl max_age window days",
    "keep_last": "count max number",
    "cron": "schedule every interval",
    "interval": "every period",
    "time_zone": "tz zone",
}
"""What other tools call a key, by ours."""


def told_mistakes(error: ValidationError, document: object) -> list[str]:
    """Return one line for each mistake in the document."""
    found = list(mistakes(error))
    missing = [place for place, mistake in found if mistake == MISSING]
    empty = _empty_places(error)
    return [_placed(place, mistake, document, missing=missing, is_empty=place in empty) for place, mistake in found]


def _empty_places(error: ValidationError) -> set[str]:
    """Return the paths of the known keys that require a value and have none."""
    return {
        ".".join(map(str, item["loc"]))
        for item in error.errors()
        if item["input"] is None and (item["type"].endswith("_type") or item["type"] == "literal_error")
    }


def _placed(place: str, mistake: str, document: object, *, missing: Sequence[str], is_empty: bool) -> str:
    """Return a mistake with its place, entries of lists by their names."""
    parts = place.split(".") if place else []
    named = []
    for part in parts:
        document = _entry(document, part)
        name = document.get("name") if part.isdigit() and isinstance(document, dict) else None
        named.append(name if isinstance(name, str) and is_cluster_name(name) else part)
    if mistake == UNKNOWN_KEY and (meant := _meant_key(parts, missing)):
        mistake += f" ({meant})"
    elif mistake == NO_MAPPING and parts:
        section, is_optional = _section_at(parts)
        line = f"use {parts[-1]}: {{NAME: VALUE}}"
        mistake += f"; {line if section is None else _in_full(section, parts[-1], document, is_optional=is_optional)}"
    elif is_empty:
        mistake += ", but is empty"
    return f"{'.'.join(named)}: {mistake}" if named else mistake


def _entry(document: object, part: str) -> object:
    if isinstance(document, list) and part.isdigit() and int(part) < len(document):
        return document[int(part)]
    if part == "0" and not isinstance(document, list) and not (isinstance(document, dict) and part in document):
        return document  # one entry stands where a list belongs
    return document.get(part) if isinstance(document, dict) else None


def _meant_key(parts: Sequence[str], missing: Sequence[str]) -> str:
    """Return which key was probably meant; empty where none is near. One that is `missing` beside it may be."""
    section, _ = _section_at(parts[:-1])
    if section is None:
        return ""
    key = re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", parts[-1]).replace("-", "_").lower()
    known = section.model_fields
    if own := [name for name in known if name == key or key in _OTHER_NAMES.get(name, "").split()]:
        return f"did you mean {own[0]}?"
    holders = [part for part in parts[:-1] if not part.isdigit()]
    outer, _ = _section_at(holders[:-1])
    if holders and outer is not None and key in outer.model_fields:
        return f"move this key up to the same level as {holders[-1]}"
    below = [name for name in known if (inner := _section_at([*parts[:-1], name])[0]) and key in inner.model_fields]
    meant = [
        *(f"{name}.{key}" for name in below if len(below) == 1),
        *get_close_matches(key, known, 1),
        *(place.rpartition(".")[2] for place in missing if place.rpartition(".")[0] == ".".join(parts[:-1])),
    ]
    return f"did you mean {meant[0]}?" if meant else ""


def _section_at(path: Sequence[str]) -> tuple[type[BaseModel] | None, bool]:
    """Return the section that belongs at a place, and whether there may be none."""
    section: type[BaseModel] = Config
    is_optional = False
    for part in path:
        if part.isdigit():
            continue
        field = section.model_fields.get(part)
        found = next(_sections_in(field.annotation), None) if field is not None else None
        if field is None or found is None:
            return None, False
        section = found
        is_optional = NoneType in get_args(field.annotation)
    return section, is_optional


def _sections_in(annotation: Any) -> Iterator[type[BaseModel]]:
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        yield annotation
    for inner in get_args(annotation):
        yield from _sections_in(inner)


def _in_full(section: type[BaseModel], key: str, value: object, *, is_optional: bool) -> str:
    """Return what to write for `key: value` where a section belongs. `is_optional`: there may be none, as with `null`."""
    begin = "" if key.isdigit() else f"{key}: "
    if section is StoreSection and isinstance(value, str):
        return _store(begin, value)
    fields = section.model_fields
    required = [name for name, field in fields.items() if field.is_required()]
    if isinstance(value, bool) and "enabled" not in fields and (is_optional or not value):
        if not value:
            return f"use {begin}null" if is_optional else f"remove {key}"
        if not required:
            return f"use {begin}{{}}"
    hints = []
    for name in required or fields:
        problems = _problems(section, name, value)
        own = [mistake for place, mistake in problems if place.split(".")[0] == name]
        if not own and _is_meant(section, name, value):
            also = [mistake for place, mistake in problems if not place]
            return "; ".join([f"use {begin}{_line(section, name, value, is_whole=not problems)}", *also])
        hints += [f"invalid value for {name}: {correction}" for correction in _corrections(section, name, value)]
    if hints and not isinstance(value, bool):
        return hints[0]
    name = next(iter(required or fields))
    return f"for example, {begin}{_line(section, name, _EXAMPLES.get(name, '…'), is_whole=len(required) < 2)}"


def _problems(section: type[BaseModel], name: str, value: object) -> list[tuple[str, str]]:
    try:
        section.model_validate({name: value}, context={DIRECTORY: None})
    except ValidationError as error:
        return list(mistakes(error))
    return []


def _corrections(section: type[BaseModel], name: str, value: object) -> list[str]:
    """Return the errors for this value of a field that show what to write instead."""
    try:
        section.model_validate({name: value}, context={DIRECTORY: None})
    except ValidationError as error:
        causes = (item.get("ctx", {}).get("error") for item in error.errors() if item["loc"][:1] == (name,))
        return [str(cause) for cause in causes if isinstance(cause, CorrectableValue)]
    return []


def _is_meant(section: type[BaseModel], name: str, value: object) -> bool:
    """Whether a field that takes the value is likely to be the one: a free text takes anything, and a path has a slash."""
    field = section.model_fields[name]
    if field.is_required() or not isinstance(value, str):
        return True
    kinds = kinds_of(cast("Hashable", field.annotation)) - {NoneType}
    return "/" in value if kinds == {Path} else kinds != {str} or bool(_problems(section, name, "\0"))


def _line(section: type[BaseModel], name: str, value: object, *, is_whole: bool) -> str:
    """Return a section of this field as YAML has it, without what may be a secret."""
    is_off = "enabled" in section.model_fields and section.model_fields["enabled"].default is False
    told = {"enabled": True, name: value} if is_off and name != "enabled" else {name: value}
    text = _flow(told)
    if not section.model_fields[name].repr or len(_flow(value)) > _LONGEST_REPEATED or re.search(r"://[^/]*@", text):
        text = _flow({**told, name: "…"})
    return text if is_whole else f"{text[:-1]}, …}}"


def _flow(value: object) -> str:
    text = yaml.safe_dump(value, default_flow_style=True, width=10_000, allow_unicode=True, sort_keys=False)
    return text.removesuffix("...\n").strip()


def _store(begin: str, text: str) -> str:
    """Return the section of a store that is named as on the command line."""
    try:
        store = parse_store_url(text)
    except ValueError as error:
        return str(error)
    name = re.sub(r"[^a-z0-9-]", "-", store.s3.bucket) if store.s3 is not None else "backups"
    settings = {"prefix": store.prefix, store.kind: store.settings.model_dump(mode="json", exclude_unset=True)}
    return f"use {begin}{_flow({'name': name, **{key: each for key, each in settings.items() if each}})}"
