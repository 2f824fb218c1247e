"""Parses etcd's flags, environment and --config-file, and computes the settings for joining a cluster.

This module relies on the following etcd behavior:

- Every flag has an ETCD_* environment variable (pkg/flags/flag.go). etcd 3.4 to 3.7 fails to start if both are set
  ("conflicting environment variable is shadowed"), so a setting must be changed in the form in which it was set.
- The last value of a repeated flag wins, and a boolean flag does not consume the next argument (Go's flag package).
- With --config-file, all other flags and variables are ignored (etcdmain/config.go, parse).
- Bootstrap settings apply only if there is no data, and conflicting methods are rejected (embed/config.go, Validate).
  Outdated bootstrap settings therefore go unnoticed until the data is lost.
- --force-new-cluster removes all other members at every start, which causes them to exit (server/etcdserver/raft.go,
  restartAsStandaloneNode).
- Configuration file keys are flag names. TLS settings appear without their prefix in a client section and a peer
  section (embed/config.go, configYAML and securityConfig).
- The file is parsed with yaml.v2 and then as JSON. Only the first document is used, `y` is true, a tab may follow the
  colon, keys are case-insensitive, and 12:30 is a string.

An empty configuration file selects etcd's defaults. An unreadable file instead produces a `ConfigFileFault`, and all
settings are then unknown.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import yaml

from etcd_dr.domain.nodes.distributions import DistributionServer, server_from_path
from etcd_dr.domain.nodes.etcd import LISTENER_FLAGS, ConfigFileFault, LaunchConfig, SettingsBySource, parse_flags
from etcd_dr.domain.yaml_loader import LimitedLoader, load_documents, load_yaml
from etcd_dr.domain.yaml_text import dump_yaml

# Prints a status line for the file $1, followed by its contents. A file under an inaccessible directory is reported as
# `denied`, not `missing`. Renamed data directories are also searched, because a recovery started by an older release
# may have moved the file along with the data.
READ_CONFIG = """\
if [ ! -e "$1" ]; then
  near=$1 moved=
  while [ "$near" != "${near%/*}" ]; do
    near=${near%/*}
    for file in "$near".etcd-dr-*"${1#"$near"}"; do
      case $file in *-abandoned*|*.partial*) ;; *) if [ -f "$file" ]; then moved=$file; fi ;; esac
    done
  done
  if [ -n "$moved" ]; then set -- "$moved"; fi
fi
if [ -f "$1" ]; then
  if [ -r "$1" ]; then echo text; head -c 262144 -- "$1"; else echo denied; fi
elif [ -d "$1" ]; then echo directory
elif [ -e "$1" ]; then echo other
else
  near=$1
  while [ ! -e "$near" ]; do near=$(dirname -- "$near"); done
  if [ -x "$near" ]; then echo missing; else echo denied; fi
fi
"""
_PROBLEMS = {
    "missing": "does not exist",
    "denied": "is not readable (permission denied)",
    "directory": "is a directory",
    "other": "is not a regular file",
}
_TLS_SECTION_PREFIXES = {"client-transport-security": "", "peer-transport-security": "peer-"}
_MODIFIED_HEADER = (
    "# Modified by etcd-dr so that this member can join the cluster. The original file is in the same directory.\n"
)
_LEGACY_MODIFIED_HEADER = "# Changed by etcd-dr, so that this member could join. The file as it was lies beside it.\n"
"""The header that earlier etcd-dr releases wrote in a modified configuration file.

If a recovery started by such a release is resumed, it must generate exactly the same file again.
"""
_TAB_AFTER_NAME = re.compile(r"^([^\s#:]+:)[ ]*\t[ \t]*", re.MULTILINE)
_CONFIG_FILE = "config-file"
_FORCE_NEW_CLUSTER = "force-new-cluster"
# Matches a script line that runs etcd directly with "$@", which also passes on the environment.
_FORWARDS_ARGUMENTS = re.compile(r'^\s*(exec\s+)?[^\s=]*etcd[^\s/=]*\s+(\S.*\s)?"\$@"\s*$', re.MULTILINE)
DISABLED_BOOTSTRAP_SETTINGS = {
    "discovery": "",
    "discovery-srv": "",
    "discovery-token": "",
    "discovery-endpoints": "",
    "proxy": "off",
}
"""The bootstrap settings that prevent a new member from joining, mapped to the values that disable them."""
# The values that Go's strconv.ParseBool accepts.
_TRUE_VALUES = ("1", "t", "T", "true", "TRUE", "True")
_FALSE_VALUES = ("0", "f", "F", "false", "FALSE", "False")
_DEFAULT_CLIENT_URL = "http://localhost:2379"
_DEFAULT_PEER_URL = "http://localhost:2380"
# Defaults shared by etcd 3.4 to 3.7 (embed/config.go, NewConfig). Other settings have no default common to all
# versions.
_DEFAULTS = {
    "name": "default",
    "wal-dir": "",
    "listen-peer-urls": _DEFAULT_PEER_URL,
    "listen-client-urls": _DEFAULT_CLIENT_URL,
    "initial-advertise-peer-urls": _DEFAULT_PEER_URL,
    "advertise-client-urls": _DEFAULT_CLIENT_URL,
    "initial-cluster-state": "new",
    "initial-cluster-token": "etcd-cluster",
    "quota-backend-bytes": "0",
    "heartbeat-interval": "100",
    "election-timeout": "1000",
    "auto-compaction-mode": "periodic",
    "auto-compaction-retention": "0",
    "listen-metrics-urls": "",
    _FORCE_NEW_CLUSTER: "false",
    "cert-file": "",
    "key-file": "",
    "trusted-ca-file": "",
    "client-cert-auth": "false",
    "auto-tls": "false",
    "peer-cert-file": "",
    "peer-key-file": "",
    "peer-trusted-ca-file": "",
    "peer-client-cert-auth": "false",
    "peer-auto-tls": "false",
}


class _GoYamlLoader(LimitedLoader):
    bool_values: ClassVar[dict[str, bool]] = {**LimitedLoader.bool_values, "y": True, "n": False}


_GoYamlLoader.add_implicit_resolver("tag:yaml.org,2002:bool", re.compile("^[yYnN]$"), list("yYnN"))


@dataclass(frozen=True, slots=True)
class EtcdConfigFile:
    """The result of reading etcd's --config-file.

    If the file could not be read, `fault` gives the reason and the settings are unknown.
    """

    path: str
    text: str = ""
    settings: Mapping[str, str] | None = None
    fault: ConfigFileFault | None = None

    @classmethod
    def from_script_output(cls, path: str, output: bytes) -> EtcdConfigFile:
        status_line, _, text = output.partition(b"\n")
        if status_line.strip() == b"text":
            return cls.parse(path, text)
        status = status_line.decode(errors="replace").strip()
        return cls(
            path,
            fault=ConfigFileFault(path, _PROBLEMS.get(status, "could not be read"), is_missing=status == "missing"),
        )

    @classmethod
    def parse(cls, path: str, text: bytes) -> EtcdConfigFile:
        decoded = text.decode(errors="replace")
        try:
            document = _load(text)
        except yaml.MarkedYAMLError as error:
            line = error.problem_mark.line + 1 if error.problem_mark else 1
            return cls(
                path,
                decoded,
                fault=ConfigFileFault(path, f"has invalid YAML at line {line}: {error.problem}", line=line),
            )
        except yaml.YAMLError:
            return cls(path, decoded, fault=ConfigFileFault(path, "is not a text file"))
        if document is not None and not isinstance(document, dict):
            return cls(path, decoded, fault=ConfigFileFault(path, "is not a YAML mapping of settings (NAME: VALUE)"))
        return cls(path, decoded, dict(_flatten_settings(document or {})))


def parse_distribution_config(text: str) -> Mapping[str, object]:
    try:
        document = load_yaml(text)
    except yaml.YAMLError:
        return {}
    return document if isinstance(document, dict) else {}


def _load(text: bytes) -> Any:
    has_no_tabs = b"\t" not in text
    normalized = text if has_no_tabs else _TAB_AFTER_NAME.sub(r"\1 ", text.decode(errors="replace"))
    return next(load_documents(normalized, _GoYamlLoader), None)


def _flatten_settings(document: Mapping[object, object], prefix: str = "") -> Mapping[str, str]:
    settings: dict[str, str] = {}
    for key, value in document.items():
        name = str(key).lower()
        if isinstance(value, dict):
            if name in _TLS_SECTION_PREFIXES:
                settings |= _flatten_settings(value, _TLS_SECTION_PREFIXES[name])
        elif value is not None:
            settings[f"{prefix}{name}"] = _format_flag_value(value)
    return settings


def _format_flag_value(value: object) -> str:
    if isinstance(value, list):
        return ",".join(map(str, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


@dataclass(frozen=True, slots=True)
class JoinSettings:
    """The additional flags and environment overrides that make etcd join an existing cluster."""

    flags: tuple[str, ...]
    environment: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class EtcdSettings:
    """The arguments (without the program name), environment and configuration file of an etcd process.

    If set, `uncertainty` explains why the actual settings may differ, for example because of a wrapper script. `config`
    is None if etcd does not use --config-file or the file has not been read.
    """

    arguments: Sequence[str]
    environment: Mapping[str, str]
    uncertainty: str = ""
    config: EtcdConfigFile | None = None
    server: DistributionServer | None = None

    @property
    def flags(self) -> dict[str, str]:
        return parse_flags(self.arguments)

    @property
    def config_file(self) -> str:
        return self.flags.get(_CONFIG_FILE) or self.environment.get(variable_name(_CONFIG_FILE)) or ""

    @property
    def _file_settings(self) -> Mapping[str, str] | None:
        return self.config.settings if self.config is not None else None

    @property
    def config_fault(self) -> ConfigFileFault | None:
        return self.config.fault if self.config is not None else None

    @property
    def knows_data_dir(self) -> bool:
        if self.config_file and self._file_settings is None:
            return False
        return self.get("data-dir") is not None or not self.uncertainty

    @property
    def unknown_reason(self) -> str:
        if fault := self.config_fault:
            return f"etcd is started with --config-file {fault.path}, which {fault.problem}"
        return self.uncertainty or f"etcd's settings are in {self.config_file}, which could not be read"

    @property
    def ignored(self) -> tuple[str, ...]:
        """Descriptions of the flags and environment variables overridden by --config-file."""
        if self._file_settings is None:
            return ()
        descriptions = []
        for name, value in self._flags_and_variables().items():
            effective = self._file_settings.get(name, self._default(name))
            if name != _CONFIG_FILE and effective is not None and not _are_equivalent(value, effective):
                display_name = f"--{name}" if name in self.flags else variable_name(name)
                descriptions.append(f"{display_name}={value} (effective value: {effective or 'empty'})")
        return tuple(descriptions)

    @property
    def signature(self) -> str:
        """The command-line flag, as `NAME=VALUE`, that distinguishes this etcd process from other processes."""
        if self.config_file:
            return f"{_CONFIG_FILE}={self.config_file}"
        return f"data-dir={self.launch().data_dir}"

    def get(self, name: str) -> str | None:
        """Return the value of a setting, or None if it is unset and etcd's default applies."""
        if self._file_settings is not None:
            return self._file_settings.get(name)
        value = self.flags.get(name)
        return value if value is not None else self.environment.get(variable_name(name)) or None

    def _flags_and_variables(self) -> dict[str, str]:
        return self._variables() | self.flags

    def _variables(self) -> dict[str, str]:
        return {
            name.removeprefix("ETCD_").lower().replace("_", "-"): value
            for name, value in self.environment.items()
            if name.startswith("ETCD_") and value
        }

    def _default(self, name: str) -> str | None:
        member_name = self.get("name") or _DEFAULTS["name"]
        if name == "data-dir":
            return f"{member_name}.etcd"
        if name == "initial-cluster":
            urls = self.get("initial-advertise-peer-urls") or _DEFAULT_PEER_URL
            return ",".join(f"{member_name}={url}" for url in _split_list(urls))
        return _DEFAULTS.get(name)

    def launch(
        self, *, data_dir: str | None = None, wal_dir: str | None = None, files: Mapping[str, str] | None = None
    ) -> LaunchConfig:
        """Convert the settings to a `LaunchConfig`, which describes how etcd is started.

        Pass `data_dir` and `wal_dir` if the paths on the host differ from the paths that etcd sees. `files` maps the
        path of each settings file to its contents. Later files take precedence over earlier files.
        """
        name = self.get("name") or "default"
        in_config = self._file_settings
        data_dir = data_dir or self.get("data-dir") or f"{name}.etcd"
        path = self.config.path if self.config is not None else ""
        force_location, force_file = self._locate_force_flag(files or {})
        return LaunchConfig(
            member_name=name,
            data_dir=data_dir,
            server=self.server or server_from_path(data_dir),
            peer_urls=_split_list(self.get("initial-advertise-peer-urls") or _DEFAULT_PEER_URL),
            client_urls=_split_list(self.get("advertise-client-urls") or _DEFAULT_CLIENT_URL),
            wal_dir=wal_dir or self.get("wal-dir"),
            problem=self.problem,
            config_file=path,
            forces_new_cluster=force_location,
            force_flag_file=force_file,
            listener_files=self._locate_listeners(files or {}),
            peer_listeners=_split_list(self.get("listen-peer-urls") or _DEFAULT_PEER_URL),
            settings=self._flags_and_variables() if in_config is None else {_CONFIG_FILE: path, **in_config},
            settings_by_source=SettingsBySource(
                self.flags, self._variables() if in_config is None else {}, in_config or {}
            ),
            ignored=self.ignored,
            uncertainty=self.uncertainty,
        )

    @property
    def problem(self) -> str:
        """The reason why etcd's startup settings cannot be overridden, or an empty string if they can."""
        # etcd 3.6 and 3.7 treat this flag as set even if it is repeated with an empty value.
        if self.flags.get("discovery-endpoints") and not self.config_file:
            return (
                "--discovery-endpoints cannot be overridden and must be removed from etcd's flags (it is only used "
                "for the initial bootstrap)"
            )
        return self.uncertainty

    def _locate_listeners(self, files: Mapping[str, str]) -> tuple[str, ...]:
        urls = [url for flag in LISTENER_FLAGS for url in _split_list(self.get(flag) or "")]
        return tuple(path for path, text in files.items() if any(url in text for url in urls))

    def _locate_force_flag(self, files: Mapping[str, str]) -> tuple[str, str]:
        """Find where --force-new-cluster is set, and return a description and the file path.

        The path is empty if no file contains the flag. Both strings are empty if the flag is not set.
        """
        # After a cluster reset, k3s leaves the flag in the file until its next start.
        if self.get(_FORCE_NEW_CLUSTER) not in _TRUE_VALUES or self.server is not None:
            return "", ""
        location = locate_setting(_FORCE_NEW_CLUSTER, files)
        if location is None:
            return "etcd's flags or environment variables", ""
        path, line = location
        return f"{path}, line {line}", path

    def join_settings(self, members: Mapping[str, Sequence[str]]) -> JoinSettings:
        """Return the flags and environment variables that make etcd join an existing cluster.

        The result applies only if etcd does not use --config-file. `members` maps member names to peer URLs, and
        includes the joining member.
        """
        flags: list[str] = []
        environment: dict[str, str] = {}
        overrides = settings_to_join(members)
        overrides |= {
            name: disabled
            for name, disabled in DISABLED_BOOTSTRAP_SETTINGS.items()
            if self.get(name) not in (None, "", disabled)
        }
        for name, value in overrides.items():
            if name not in self.flags and variable_name(name) in self.environment:
                environment[variable_name(name)] = value
            else:
                flags.append(f"--{name}={value}")
        return JoinSettings(tuple(flags), environment)


def settings_to_join(members: Mapping[str, Sequence[str]]) -> dict[str, str]:
    cluster = ",".join(f"{name}={url}" for name, urls in members.items() for url in urls)
    return {"initial-cluster": cluster, "initial-cluster-state": "existing"}


def config_to_join(text: bytes, members: Mapping[str, Sequence[str]]) -> bytes:
    """Return a copy of an etcd configuration file, modified so that the member joins an existing cluster.

    The bootstrap settings are replaced, and comments are not preserved.
    """
    settings = settings_to_join(members)
    replaced = {*settings, *DISABLED_BOOTSTRAP_SETTINGS}
    document = {name: value for name, value in (_load(text) or {}).items() if str(name).lower() not in replaced}
    header = _LEGACY_MODIFIED_HEADER if text.startswith(_LEGACY_MODIFIED_HEADER.encode()) else _MODIFIED_HEADER
    return f"{header}{dump_yaml({**document, **settings})}".encode()


def config_with(text: bytes, flags: Mapping[str, str]) -> str:
    """Return a copy of an etcd configuration file, with settings that are given as the values of flags."""
    document = {name: value for name, value in (_load(text) or {}).items() if str(name).lower() not in flags}
    for name, value in flags.items():
        if name.startswith("log-output"):
            document[name] = [value]
        elif value not in ("", "false"):
            document[name] = int(value) if value.isdecimal() else value
    return dump_yaml(document)


def wrapper_problem(program: str, script: bytes) -> str:
    """Return a warning if a wrapper script might not pass flags and environment variables on to etcd.

    Returns an empty string if there is no script or if the script passes them on.
    """
    if not script or _FORWARDS_ARGUMENTS.search(script.decode(errors="replace").replace("\\\n", " ")):
        return ""
    return f"{program} is a wrapper script that may not pass flags and environment variables on to etcd"


def locate_setting(name: str, files: Mapping[str, str]) -> tuple[str, int] | None:
    pattern = re.compile(rf"(?<![\w-])-{{0,2}}{re.escape(name)}(?![\w-])|(?<!\w){variable_name(name)}(?!\w)")
    for path, text in reversed(list(files.items())):
        for number, line in reversed(list(enumerate(text.splitlines(), start=1))):
            if pattern.search(line) and not line.lstrip().startswith(("#", ";")):
                return path, number
    return None


def variable_name(flag: str) -> str:
    return "ETCD_" + flag.upper().replace("-", "_")


def _are_equivalent(left: str, right: str) -> bool:
    if left in _TRUE_VALUES or right in _TRUE_VALUES:
        return left in _TRUE_VALUES and right in _TRUE_VALUES
    return set(_split_list(left)) == set(_split_list(right)) or {left, right} <= set(_FALSE_VALUES)


def _split_list(text: str) -> tuple[str, ...]:
    return tuple(url.strip() for url in text.split(",") if url.strip())
