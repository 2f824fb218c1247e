"""Loads the configuration file, applies overrides from environment variables and validates the result.

The name of each variable contains the path of the field to override, as in `ETCD_DR_LOG__LEVEL=debug` or
`ETCD_DR_CLUSTERS__PROD__ETCD__CACERT=/pki/ca.crt`. A list entry is identified by its index or by its name, with `-` and
`.` replaced by `_`. Values are parsed as YAML.

Unknown `ETCD_DR_*` variables are rejected because they are probably typos. The exceptions are the variables that
Kubernetes injects for a Service named etcd-dr, such as `ETCD_DR_SERVICE_HOST`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

from pydantic import ValidationError

from etcd_dr.config.fields import CONFIG_DIRECTORY, EnvironmentString
from etcd_dr.config.helm_release import find_helm_release
from etcd_dr.config.helm_values import CHART_SECRETS, find_chart_values, read_chart_values
from etcd_dr.config.model import Config
from etcd_dr.config.suggestions import explain_config_errors
from etcd_dr.config.variables import RESERVED_VARIABLES
from etcd_dr.config.yaml_reader import MisleadingYaml, read_yaml
from etcd_dr.domain.text import as_utf8
from etcd_dr.errors import ConfigError

ENVIRONMENT_PREFIX = "ETCD_DR_"
_IGNORED_VARIABLE = re.compile(r"TEST_.*|SERVICE_.*|PORT|PORT_\d+_.*|.*_(SERVICE|PORT)(_.*)?")
_MAX_FILE_BYTES = 4 << 20


def load_config(path: Path, environment: Mapping[str, str]) -> Config:
    """Load a configuration file and apply the environment overrides.

    Raises a ConfigError that lists the validation errors.
    """
    try:
        with path.open("rb") as file:
            body = file.read(_MAX_FILE_BYTES + 1)  # The size of a device or a pipe is not known in advance.
        if len(body) > _MAX_FILE_BYTES:
            raise ConfigError("the file is too large to be a configuration file", subject=str(path))
        text = as_utf8(body).decode()
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "the encoding is not UTF-8; save the file as UTF-8"
        raise ConfigError(
            f"cannot read the configuration file: {reason}",
            subject=str(path),
            next_step="Check the file, or specify another file with --config or ETCD_DR_CONFIG.",
        ) from error
    release = find_helm_release(path, environment)
    subject = f"values of the Helm release {release}" if release else str(path)
    return parse_config(text, environment, subject=subject, directory=path.parent.absolute(), is_rendered=bool(release))


def parse_config(
    text: str, environment: Mapping[str, str], *, subject: str, directory: Path | None = None, is_rendered: bool = False
) -> Config:
    """Parse the text of a configuration file and apply overrides from environment variables.

    `subject` is the name used for the configuration in error messages. Relative paths are resolved against `directory`.
    If `is_rendered` is set, the chart rendered the text, and errors refer to Helm values. Raises ConfigError if the
    configuration is invalid.
    """
    try:
        document = read_yaml(text) or {}
    except ValueError as error:
        raise ConfigError(str(error), subject=subject) from error
    if not isinstance(document, dict):
        raise ConfigError(
            "the configuration must be a YAML mapping with keys such as clusters and stores", subject=subject
        )
    secrets = None
    if (values := find_chart_values(document)) is not None:
        document, secrets = read_chart_values(values, environment, file=subject)
    overrides = apply_environment(document, environment)
    try:
        return Config.model_validate(document, context={CONFIG_DIRECTORY: directory, CHART_SECRETS: secrets})
    except ValidationError as error:
        messages, total = explain_config_errors(error, document, as_helm_values=is_rendered)
        override_note = f" These environment variables override the file: {', '.join(overrides)}." if overrides else ""
        raise ConfigError(
            _describe_errors(messages, total),
            subject=subject,
            next_step=f"For a list of configuration keys, see `etcd-dr docs configuration`.{override_note}",
        ) from error


def _describe_errors(errors: Sequence[str], total: int) -> str:
    """Combine validation errors into a single-line message.

    Multiple errors are separated by semicolons. They are also numbered, because an error message can itself contain a
    semicolon.
    """
    if len(errors) == 1:
        return f"invalid configuration: {errors[0]}"
    numbered = "; ".join(f"[{number}] {error}" for number, error in enumerate(errors, start=1))
    more = f"; and {total - len(errors)} more" if total > len(errors) else ""
    return f"invalid configuration ({total} errors): {numbered}{more}"


def apply_environment(document: dict[str, Any], environment: Mapping[str, str]) -> list[str]:
    """Apply overrides from environment variables to `document`, modifying it in place.

    Returns the names of the variables that were applied. Raises ConfigError if a variable refers to an unknown
    configuration key.
    """
    overrides = []
    for name in sorted(environment, key=lambda name: [int(part) if part.isdigit() else 0 for part in name.split("__")]):
        if not name.startswith(ENVIRONMENT_PREFIX) or name in RESERVED_VARIABLES:
            continue
        path = name.removeprefix(ENVIRONMENT_PREFIX).lower().split("__")
        if path[0] in Config.model_fields:
            _assign(document, path, value=_parse_value(name, environment[name]), name=name)
            overrides.append(name)
        elif not _IGNORED_VARIABLE.fullmatch(name.removeprefix(ENVIRONMENT_PREFIX)):
            raise ConfigError(
                "the environment variable does not match any configuration key",
                subject=name,
                next_step="Separate nested keys with two underscores, as in ETCD_DR_LOG__LEVEL=debug.",
            )
    return overrides


def find_overriding_variable(environment: Mapping[str, str], path: Sequence[str]) -> str | None:
    names = [
        ENVIRONMENT_PREFIX + "__".join(map(_to_variable_segment, path[:length])).upper()
        for length in range(len(path), 0, -1)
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


def _assign(document: dict[str, Any], path: list[str], *, value: object, name: str) -> None:
    container: Any = document
    for part, next_part in pairwise(path):
        container = _descend(container, part, name=name, child_type=list if next_part == "0" else dict)
    if isinstance(container, dict):
        container[path[-1]] = value
    elif isinstance(container, list) and path[-1].isdigit() and int(path[-1]) <= len(container):
        container[int(path[-1]) : int(path[-1]) + 1] = [value]
    else:
        raise _no_such_entry_error(name)


def _descend(container: object, part: str, *, name: str, child_type: type[list[Any] | dict[str, Any]]) -> object:
    if isinstance(container, list):
        if part == str(len(container)) and (not container or not isinstance(container[0], dict)):
            container.append(child_type())
        for index, item in enumerate(container):
            if part == str(index) or (isinstance(item, dict) and _to_variable_segment(_entry_name(item)) == part):
                return item
        raise _no_such_entry_error(name)
    if not isinstance(container, dict):
        raise _no_such_entry_error(name)
    if container.get(part) is None:
        container[part] = child_type()
    return container[part]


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
