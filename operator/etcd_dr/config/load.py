"""Reading the configuration: file, then environment on top, then one validation with all complaints at once.

The environment names a field by its path: `ETCD_DR_LOG__LEVEL=debug`, `ETCD_DR_CLUSTERS__PROD__ETCD__CACERT=/pki/ca.crt`
(an entry of a list by its name, with `-` and `.` written `_`, or by its index). Values are read as YAML.
Kubernetes adds `ETCD_DR_SERVICE_HOST`, `ETCD_DR_PORT…` for a Service called etcd-dr: those are not ours and are left
alone; any other unknown `ETCD_DR_…` name is an error, because it is a typo.

A key that stands twice in one mapping is an error: YAML parsers keep the last one without a word, and a setting that
silently loses is how a backup is lost. So are numbers that YAML reads in another way than a person: `010` is 8 to it. Times
and dates (`1:30`, `2024-01-31`) are text, as in YAML 1.2. A value that lacks its quotes (`cron: */30 * * * *`) is answered with
the line to write.

What Windows, web pages and word processors leave in a file does no harm (UTF-16, spaces that do not break, blanks at the end of
a line) or is named with its line (quotes that are none, tabs).

For a kit, one cluster's settings are written as a file of its own: everything that was set, and no secret. Secrets never stand in
the configuration, only the names of their files. `named_files` lists those, because the user of the kit must bring them.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

import yaml
from pydantic import BaseModel, ValidationError

from etcd_dr.config import NO_FIELDS
from etcd_dr.config.fields import DIRECTORY, FromEnvironment
from etcd_dr.config.helm_values import CHART_SECRETS, find_chart_values, read_chart_values
from etcd_dr.config.mistakes import told_mistakes
from etcd_dr.config.model import Config
from etcd_dr.config.target import Target
from etcd_dr.domain.signatures import Signer
from etcd_dr.domain.text import as_utf8
from etcd_dr.domain.yaml_text import yaml_text
from etcd_dr.errors import ConfigError

_UNQUOTED = re.compile(r"(?P<key>[\w.-]+):\s+(?P<value>[*@%`].*?)\s*(?:,\s*[\w.-]+:.*|\}.*|\s#.*)?$")
_INVISIBLE = str.maketrans(
    dict.fromkeys("\u00a0\u2007\u202f", " ") | dict.fromkeys("\u00ad\u200b\u200c\u200d\u2060\ufeff", "")
)
_FENCE = re.compile(r"^```[ \w-]*$", re.MULTILINE)  # around what was copied from a page or a chat
_TABS = re.compile(r"(?<=:)\t+(?=[^\s])|(?P<end>[ \t]+$)", re.MULTILINE)
_NO_QUOTE = re.compile(r"^(?:[^#\n]*?[:\[{,-] *|[\[{]? *)([\u2018-\u201f\u00ab\u00bb])", re.MULTILINE)
_IPV6 = re.compile(
    r"(?<=[\s\[,{])(?:https?://)?\[[0-9A-Fa-f:.]*:[0-9A-Fa-f:.]*(?:%\w+)?\](?::\d+)?(?=/?\s*(?:[,\]}#]|$))",
    re.MULTILINE,
)
"""An IPv6 address without quotes, whose brackets are a list to YAML: `{listen: [::]:9379}`."""
ENVIRONMENT_PREFIX = "ETCD_DR_"
_NOT_FIELDS = re.compile(r"TEST_.*|SERVICE_.*|PORT|PORT_\d+_.*|.*_(SERVICE|PORT)(_.*)?")
_MAX_FILE_BYTES = 4 << 20
_CLUSTER_SECTIONS = (
    "etcd",
    "talos",
    "control_plane",
    "schedule",
    "snapshot",
    "retention",
    "health",
    "objectives",
    "tripwire",
    "drill",
    "companions",
    "watch",
)
_MADE_HERE = (".scratch_dir", ".state_dir")
_NOT_SECRET_NOR_INPUT = (
    "scratch_dir",
    "state_dir",
    "store.directory.path",
    "tools.directories",
    "etcd.pods.kubeconfig",
)


class _OnceLoader(yaml.SafeLoader):
    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Hashable, Any]:  # noqa: FBT001 - the library's signature
        seen = set()
        for key_node, _ in node.value:
            if isinstance(key_node, yaml.ScalarNode) and key_node.tag != "tag:yaml.org,2002:merge":
                if key_node.value in seen:
                    line = key_node.start_mark.line + 1
                    raise ValueError(f"line {line}: duplicate key {key_node.value[:80]!r}")
                seen.add(key_node.value)
        return super().construct_mapping(node, deep=deep)


class _Misread(ValueError):
    """What a person and YAML read in two ways."""


def _construct_int(loader: _OnceLoader, node: yaml.ScalarNode) -> int | str:
    if ":" in node.value:
        return str(node.value)
    number = loader.construct_yaml_int(node)
    text = node.value.replace("_", "").lstrip("+-")
    line = node.start_mark.line + 1
    if text.isdigit() and int(text) != abs(number):
        decimal = node.value[:40].replace(text, str(int(text)))
        raise _Misread(
            f"line {line}: YAML reads {node.value[:40]} as an octal number (decimal {number}); use {decimal} or "
            f"{number}"
        )
    return number


_OnceLoader.add_constructor("tag:yaml.org,2002:int", _construct_int)
for _kind in ("timestamp", "value"):
    _OnceLoader.add_constructor(f"tag:yaml.org,2002:{_kind}", lambda _loader, node: str(node.value))


def _tidied(text: str) -> str:
    """Return the text without what nobody sees. Raises ValueError for quotes that are none to YAML."""
    text = _FENCE.sub("", _TABS.sub(lambda match: "" if match["end"] else " ", text.translate(_INVISIBLE)))
    text = text.rstrip("\0\x1a") or text  # a file of zeros alone is no empty one
    if quote := _NO_QUOTE.search(text):
        line = text.count("\n", 0, quote.start(1)) + 1
        raise _Misread(f"line {line}: YAML does not treat {quote[1]} as a quotation mark; use \" or ' instead")
    return text


def read_yaml(text: str) -> object:
    """Return the value of one YAML document. Raises ValueError with a reason in one line."""
    text = _tidied(text)
    try:
        return _read_document(text)
    except ValueError:
        quoted = _IPV6.sub(lambda address: f'"{address[0]}"', f"\n{text}")[1:]
        if quoted == text:
            raise
        return _read_document(quoted)


def _read_document(text: str) -> object:
    try:
        documents = [each for each in yaml.load_all(text, Loader=_OnceLoader) if each is not None]
        if len(documents) > 1:
            raise _Misread(f"expected one YAML document, but found {len(documents)} separated by ---")
        return documents[0] if documents else None
    except (yaml.YAMLError, RecursionError) as error:
        mark = getattr(error, "problem_mark", None)
        line = "".join(text.splitlines()[mark.line : mark.line + 1]) if mark is not None else ""
        if mark is not None and (unquoted := _UNQUOTED.search(line)):
            key, value = unquoted["key"], unquoted["value"]
            raise ValueError(
                f'line {mark.line + 1}: a YAML string that starts with {value[0]} must be quoted; use {key}: "{value}"'
            ) from error
        raise ValueError(f"invalid YAML: {_reason(error)}") from error


def _reason(error: Exception) -> str:
    if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
        return " ".join(str(error).split())[:300]
    line = error.problem_mark.line + 1
    if "'\\t'" in (error.problem or ""):
        return f"line {line}: tabs are not allowed here; use spaces"
    if error.context == "while scanning a simple key" and error.context_mark is not None:
        return f"line {error.context_mark.line + 1}: expected a colon followed by a space, as in key: value"
    return f"line {line}: {error.problem}{f', {error.context}' if error.context else ''}"[:300]


def load_config(path: Path, environment: Mapping[str, str]) -> Config:
    """Return the configuration in `path` with overrides from `environment`. Raises ConfigError with every complaint."""
    try:
        with path.open("rb") as file:
            body = file.read(_MAX_FILE_BYTES + 1)  # a device or a pipe tells no size beforehand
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
    return parse_config(text, environment, subject=str(path), directory=path.parent.absolute())


def parse_config(text: str, environment: Mapping[str, str], *, subject: str, directory: Path | None = None) -> Config:
    """Return the configuration in YAML `text`; `subject` names its place for errors, and relative paths in it begin at
    `directory`, or where the command runs. Raises ConfigError."""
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
        return Config.model_validate(document, context={DIRECTORY: directory, CHART_SECRETS: secrets})
    except ValidationError as error:
        told = told_mistakes(error, document)
        beside = f" These environment variables override the file: {', '.join(overrides)}." if overrides else ""
        raise ConfigError(
            _describe_errors(told),
            subject=subject,
            next_step=f"For a list of configuration keys, see `etcd-dr docs configuration`.{beside}",
        ) from error


def _describe_errors(errors: Sequence[str]) -> str:
    """Return one line for all errors. Several errors are numbered, because an error can contain a semicolon."""
    if len(errors) == 1:
        return f"invalid configuration: {errors[0]}"
    numbered = "; ".join(f"[{number}] {error}" for number, error in enumerate(errors, start=1))
    return f"invalid configuration ({len(errors)} errors): {numbered}"


def apply_environment(document: dict[str, Any], environment: Mapping[str, str]) -> list[str]:
    """Write the overrides of `environment` into `document`, and return their names.

    Raises ConfigError for a name that leads nowhere.
    """
    overrides = []
    for name in sorted(environment, key=lambda name: [int(part) if part.isdigit() else 0 for part in name.split("__")]):
        if not name.startswith(ENVIRONMENT_PREFIX) or name in NO_FIELDS:
            continue
        path = name.removeprefix(ENVIRONMENT_PREFIX).lower().split("__")
        if path[0] in Config.model_fields:
            _assign(document, path, value=_parse_value(name, environment[name]), name=name)
            overrides.append(name)
        elif not _NOT_FIELDS.fullmatch(name.removeprefix(ENVIRONMENT_PREFIX)):
            raise ConfigError(
                "the environment variable does not match any configuration key",
                subject=name,
                next_step="Separate nested keys with two underscores, as in ETCD_DR_LOG__LEVEL=debug.",
            )
    return overrides


def variable_over(environment: Mapping[str, str], path: Sequence[str]) -> str | None:
    """Return the variable that sets the field at this path, or a section that it is in."""
    names = [ENVIRONMENT_PREFIX + "__".join(map(_spelled, path[:length])).upper() for length in range(len(path), 0, -1)]
    return next((name for name in names if name in environment and name not in NO_FIELDS), None)


def _parse_value(name: str, text: str) -> object:
    text = text.strip()
    if text.startswith(("*", "@", "%")):  # cron fields; a shell has taken the quotes that YAML asks for
        return text
    try:
        value = read_yaml(text)
    except _Misread as error:
        raise ConfigError(str(error), subject=name) from error
    except ValueError as error:
        raise ConfigError("the value is not valid YAML", subject=name) from error
    if isinstance(value, bool | int | float):
        # The field knows whether it is a number, as a name such as 123 is none. Comments are none of it, as in YAML.
        return FromEnvironment(text.partition(" #")[0].strip())
    return FromEnvironment(value) if isinstance(value, str) else value


def _assign(document: dict[str, Any], path: list[str], *, value: object, name: str) -> None:
    place: Any = document
    for part, after in pairwise(path):
        place = _descend(place, part, name=name, holds=list if after == "0" else dict)
    if isinstance(place, dict):
        place[path[-1]] = value
    elif isinstance(place, list) and path[-1].isdigit() and int(path[-1]) <= len(place):
        place[int(path[-1]) : int(path[-1]) + 1] = [value]
    else:
        raise _nowhere(name)


def _descend(place: object, part: str, *, name: str, holds: type[list[Any] | dict[str, Any]]) -> object:
    """Return the entry of a place; where there is none yet, a new one that `holds` what the variable says."""
    if isinstance(place, list):
        if part == str(len(place)) and (not place or not isinstance(place[0], dict)):
            place.append(holds())
        for index, item in enumerate(place):
            if part == str(index) or (isinstance(item, dict) and _spelled(item.get("name")) == part):
                return item
        raise _nowhere(name)
    if not isinstance(place, dict):
        raise _nowhere(name)
    if place.get(part) is None:
        place[part] = holds()
    return place[part]


def _spelled(item_name: object) -> str:
    return re.sub(r"[-.]", "_", str(item_name))


def _nowhere(name: str) -> ConfigError:
    return ConfigError(
        "the environment variable refers to a configuration entry that does not exist",
        subject=name,
        next_step="Refer to a list entry by its name or its index in the configuration file.",
    )


def shareable_yaml(target: Target, *, cluster: str, signers: Sequence[Signer] = ()) -> str:
    """Return the text of an etcd-dr.yaml with this cluster alone, and with the `signers` that it trusts as text: a key that signs
    stays where it is. Raises ConfigError where no store is known."""
    store = target.need_store()
    sections = {name: getattr(target, name) for name in _CLUSTER_SECTIONS}
    described: dict[str, object] = {"name": cluster, "store": store.name}
    described |= {name: said for name, section in sections.items() if (said := _said(section))}
    if target.etcd is None and "talos" not in described and target.server is None:
        raise ConfigError(
            "cannot create a break-glass kit because no connection to the cluster is configured",
            next_step="Specify the endpoints with --endpoints, or the cluster's configuration file with --config FILE.",
        )
    stores = [each for each in (store, target.watched_store) if each is not None]
    document: dict[str, object] = {
        "clusters": [described],
        "stores": [{"name": each.name, **_said(each)} for each in stores],
    }
    document |= {
        name: said for name in ("encryption", "compression", "tools") if (said := _said(getattr(target, name)))
    }
    if signers:
        document["trust"] = {"signers": [signer.line for signer in signers]}
    return yaml_text(document)


def named_files(target: Target) -> tuple[tuple[str, Path], ...]:
    """Return the key and the path of each file that the settings name, in order."""
    sections = {
        name: getattr(target, name)
        for name in ("store", "etcd", "talos", "control_plane", "encryption", "companions", "watch")
    }
    found = [pair for name, section in sections.items() if section is not None for pair in _paths(section, name)]
    return tuple((key, path) for key, path in found if key not in _NOT_SECRET_NOR_INPUT)


def files_in(config: Config) -> Iterator[tuple[str, Path]]:
    """Yield the place and the path of each file and directory that the configuration names and that must be there."""
    for key, path in _paths(config, ""):
        if key not in _MADE_HERE:
            yield key.removeprefix("."), path


def _said(section: BaseModel | None) -> dict[str, object]:
    return section.model_dump(mode="json", exclude_defaults=True) if section is not None else {}


def _paths(value: object, key: str) -> Iterator[tuple[str, Path]]:
    match value:
        case Path():
            yield key, value
        case BaseModel():
            for name in type(value).model_fields:
                yield from _paths(getattr(value, name), f"{key}.{name}")
        case tuple() | list():
            for each in value:
                name = getattr(each, "name", "") if isinstance(each, BaseModel) else ""
                yield from _paths(each, f"{key}.{name}" if name else key)
