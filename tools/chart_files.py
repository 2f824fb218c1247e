"""Generate the data files that the chart's templates read: `python -m tools.chart_files`.

- files/defaults.yaml repeats the default of each section, because a template cannot read values.yaml.
- files/settings.yaml lists the configuration settings that refer to files, which the chart must mount.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, get_args

import yaml

from etcd_dr.config.fields import Section
from etcd_dr.config.helm_values import CREDENTIAL_ASSIGNMENTS, DEFAULT_SECRET_KEYS
from etcd_dr.config.model import Config
from tools.chart_schema import VALUES, find_section_type

_CHART = Path(__file__).resolve().parents[1] / "charts" / "etcd-dr"
DEFAULTS = _CHART / "files" / "defaults.yaml"
SETTINGS = _CHART / "files" / "settings.yaml"
_HEADER = "# Generated from {source} by `python -m tools.chart_files`. Do not edit.\n"


class _NoAliasDumper(yaml.SafeDumper):
    def ignore_aliases(self, _data: Any) -> bool:
        return True


def defaults_text() -> str:
    values = yaml.safe_load((_CHART / "values.yaml").read_text(encoding="utf-8"))
    return _dump(dict(_sections_with_defaults(values, VALUES)), source="values.yaml")


def settings_text() -> str:
    settings = {
        "file_settings": list(_file_settings(Config, "config")),
        "credential_assignments": CREDENTIAL_ASSIGNMENTS,
        "default_secret_keys": DEFAULT_SECRET_KEYS,
    }
    return _dump(settings, source="the configuration models")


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
