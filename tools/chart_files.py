"""Generate the data files that the chart's templates read: `python -m tools.chart_files`.

- files/defaults.yaml repeats the default of each section, because a template cannot read values.yaml.
- files/settings.yaml lists the configuration settings that refer to files, which the chart must mount.
- files/renamed.yaml lists the former names of values and configuration keys, and the defaults of the renamed values.
- files/crds/etcdrecoveries.yaml has a generated section, with the spec fields that set the options of a plan.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Mapping
from functools import reduce
from operator import getitem
from pathlib import Path
from typing import Any, get_args

import yaml

from etcd_dr import renamed
from etcd_dr.config.fields import Section
from etcd_dr.config.helm_values import CREDENTIAL_ASSIGNMENTS, DEFAULT_SECRET_KEYS
from etcd_dr.config.model import Config
from etcd_dr.domain.flags import FlagField, SpecField
from etcd_dr.domain.operator.recovery_fields import SPEC_OPTIONS
from tools.chart_schema import VALUES, find_section_type
from tools.chart_values_page import values_text

_CHART = Path(__file__).resolve().parents[1] / "charts" / "etcd-dr"
DEFAULTS = _CHART / "files" / "defaults.yaml"
SETTINGS = _CHART / "files" / "settings.yaml"
RENAMED = _CHART / "files" / "renamed.yaml"
RECOVERY_CRD = _CHART / "files" / "crds" / "etcdrecoveries.yaml"
_SPEC_INDENT = " " * 16
_SPEC_START = f"{_SPEC_INDENT}# Generated from etcd_dr/domain/recovery/options.py by `python -m tools.chart_files`.\n"
_SPEC_END = f"{_SPEC_INDENT}# End of the generated fields.\n"
_MAX_SPEC_ITEMS = 16
_HEADER = "# Generated from {source} by `python -m tools.chart_files`. Do not edit.\n"


class _NoAliasDumper(yaml.SafeDumper):
    def ignore_aliases(self, _data: Any) -> bool:
        return True


def defaults_text() -> str:
    values = yaml.safe_load(values_text())
    return _dump(dict(_sections_with_defaults(values, VALUES)), source="values.yaml")


def settings_text() -> str:
    settings = {
        "file_settings": list(_file_settings(Config, "config")),
        "credential_assignments": CREDENTIAL_ASSIGNMENTS,
        "default_secret_keys": DEFAULT_SECRET_KEYS,
    }
    return _dump(settings, source="the configuration models")


def renamed_text() -> str:
    values = list(_renamed_keys(renamed.HELM_VALUES, root=""))
    defaults = yaml.safe_load(values_text())
    for entry in values:
        section = reduce(getitem, filter(None, entry["section"].split(".")), defaults)
        entry["default"] = section[entry["current"]]
    config = list(_renamed_keys(renamed.SETTINGS, root="config"))
    return _dump({"values": values, "config": config}, source="etcd_dr/renamed.py and values.yaml")


def recovery_crd_text() -> str:
    text = RECOVERY_CRD.read_text(encoding="utf-8")
    before = text[: text.index(_SPEC_START)]
    after = text[text.index(_SPEC_END) :]
    properties = {field.name: _spec_schema(field, option) for field, option in SPEC_OPTIONS.items()}
    generated = yaml.dump(properties, sort_keys=False, width=90)
    return before + _SPEC_START + textwrap.indent(generated, _SPEC_INDENT) + after


def _spec_schema(field: SpecField, option: FlagField) -> dict[str, Any]:
    description = field.description or option.flag.help
    if option.is_switch:
        return {"type": "boolean", "description": description}
    if option.is_repeatable:
        items = {"type": "string", "minLength": 1, "maxLength": field.max_length}
        return {"type": "array", "description": description, "maxItems": _MAX_SPEC_ITEMS, "items": items}
    if option.value_type is int:
        return {"type": "integer", "format": "int64", "description": description, "minimum": 0}
    return {"type": "string", "description": description, "maxLength": field.max_length}


def _renamed_keys(table: Mapping[str, Mapping[str, str]], *, root: str) -> Iterator[dict[str, Any]]:
    """Yield one entry for each former name, parents first."""
    for path in sorted(table):
        section = f"{root}.{path}".replace("[]", "").strip(".")
        for former, current in table[path].items():
            yield {"section": section, "former": former, "current": current}


def _dump(document: Mapping[str, Any], *, source: str) -> str:
    return _HEADER.format(source=source) + yaml.dump(document, Dumper=_NoAliasDumper, sort_keys=False, width=120)


def _sections_with_defaults(
    values: Mapping[str, Any], schema: Mapping[str, Any], prefix: str = ""
) -> Iterator[tuple[str, Any]]:
    """Yield the path and default value of each section in the chart's values, parents first.

    Free-form mappings and lists yield an empty value, so that users can clear their defaults with null. `resources` is
    skipped because it is optional.
    """
    for name, value in values.items():
        nested = schema["properties"].get(name, {})
        if "properties" in nested and name != "resources":
            yield f"{prefix}{name}", value
            yield from _sections_with_defaults(value, nested, f"{prefix}{name}.")
        elif isinstance(value, dict | list) and name != "resources":
            yield f"{prefix}{name}", type(value)()


def _file_settings(section: type[Section], path: str) -> Iterator[str]:
    """Yield the dotted path, without list indexes, of each setting that refers to a local file or directory."""
    for name, field in section.model_fields.items():
        if subsection := find_section_type(field.annotation):
            yield from _file_settings(subsection, f"{path}.{name}")
        elif _is_file(field.annotation):
            yield f"{path}.{name}"


def _is_file(annotation: object) -> bool:
    return annotation is Path or any(map(_is_file, get_args(annotation)))


if __name__ == "__main__":
    DEFAULTS.write_text(defaults_text(), encoding="utf-8")
    SETTINGS.write_text(settings_text(), encoding="utf-8")
    RENAMED.write_text(renamed_text(), encoding="utf-8")
    RECOVERY_CRD.write_text(recovery_crd_text(), encoding="utf-8")
