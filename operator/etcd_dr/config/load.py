"""Loads the configuration file, applies overrides from environment variables and validates the result."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from pydantic import ValidationError

from etcd_dr.config.fields import CONFIG_DIRECTORY
from etcd_dr.config.former_keys import BothNamesSet, rename_former_keys
from etcd_dr.config.helm_release import find_helm_release
from etcd_dr.config.helm_values import CHART_SECRETS, find_chart_values, read_chart_values
from etcd_dr.config.model import SIGNING_SECRET_VARIABLE, Config
from etcd_dr.config.overrides import apply_environment
from etcd_dr.config.suggestions import explain_config_errors
from etcd_dr.config.yaml_reader import read_yaml
from etcd_dr.domain.text import as_utf8
from etcd_dr.errors import ConfigError
from etcd_dr.input_files import read_input_file

_MAX_FILE_BYTES = 4 << 20


def load_config(path: Path, environment: Mapping[str, str]) -> Config:
    """Load a configuration file and apply the environment overrides.

    Raises a ConfigError that lists the validation errors.
    """
    try:
        body = read_input_file(path, limit_bytes=_MAX_FILE_BYTES + 1)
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
    values = find_chart_values(document)
    try:
        rename_former_keys(document if values is None else values["config"])
    except BothNamesSet as error:
        raise ConfigError(str(error), subject=subject, next_step=error.next_step) from error
    secrets = None
    if values is not None:
        document, secrets = read_chart_values(values, environment, file=subject)
    overrides = apply_environment(document, environment)
    context = {
        CONFIG_DIRECTORY: directory,
        CHART_SECRETS: secrets,
        SIGNING_SECRET_VARIABLE: environment.get(SIGNING_SECRET_VARIABLE, ""),
    }
    try:
        return Config.model_validate(document, context=context)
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
