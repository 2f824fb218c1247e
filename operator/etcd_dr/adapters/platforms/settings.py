"""etcd's settings, from its command line, its environment and its --config-file, and what makes it join a cluster.

What etcd does with them:
- Every flag can be given as ETCD_NAME_IN_CAPITALS (pkg/flags/flag.go). Given both ways etcd refuses to start
  ("conflicting environment variable is shadowed", in 3.4 to 3.7), so a setting is changed where it was made.
- A flag given twice counts as it was given last, and a switch takes no word after it (Go's flag package).
- With --config-file everything else is ignored (etcdmain/config.go, parse), so a setting is changed in that file, and
  what is set beside it misleads whoever reads it (`ignored`). Where that file was not read nothing is known, defaults
  included.
- Without data it looks at how it was told to find its cluster, and refuses two ways at once (embed/config.go,
  Validate). What was right on its first day stays unseen until the data is lost.
- --force-new-cluster makes a member of a larger cluster its only one, at every start (server/etcdserver/raft.go,
  restartAsStandaloneNode): the others learn that they were removed, and end.

Its --config-file:
- Keys are the names of the flags. TLS has a section for clients and one for peers, in which the flags lack their
  prefix (embed/config.go, configYAML and securityConfig). An empty file leaves everything at etcd's defaults.
- It is read as etcd reads it, with yaml.v2 and then as JSON: the first document counts, `y` is true, a tab may follow
  the colon, names are known in capitals too, and 12:30 is no number.
- What could not be read is a `ConfigFault`, and never a file without settings: from those defaults would follow.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import yaml

from etcd_dr.domain.nodes.distributions import Server, server_with
from etcd_dr.domain.nodes.etcd import ConfigFault, Launch, WrittenSettings, parse_flags
from etcd_dr.domain.yaml_text import yaml_text

# Prints what became of the file $1 on a line of its own, then its text. Below a directory that may not be entered nothing is
# known to be missing. A recovery that an earlier release began has renamed the data directory with this file in it.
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
_SECTIONS = {"client-transport-security": "", "peer-transport-security": "peer-"}
_CHANGED = (
    "# Modified by etcd-dr so that this member can join the cluster. The original file is in the same directory.\n"
)
_LEGACY_CHANGED = "# Changed by etcd-dr, so that this member could join. The file as it was lies beside it.\n"
"""The header that earlier releases wrote. A resumed recovery must reproduce their file byte for byte."""
_TAB_AFTER_NAME = re.compile(r"^([^\s#:]+:)[ ]*\t[ \t]*", re.MULTILINE)
_CONFIG_FILE = "config-file"
_FORCE = "force-new-cluster"
# A line that starts etcd itself with all arguments, and so with the environment as well.
_PASSES_ON = re.compile(r'^\s*(exec\s+)?[^\s=]*etcd[^\s/=]*\s+(\S.*\s)?"\$@"\s*$', re.MULTILINE)
_FIRST_DAY = {"discovery": "", "discovery-srv": "", "discovery-token": "", "discovery-endpoints": "", "proxy": "off"}
"""What keeps a start without data from joining the members that it is given, and the value that ends it."""
_YES, _NO = ("1", "t", "T", "true", "TRUE", "True"), ("0", "f", "F", "false", "FALSE", "False")  # strconv.ParseBool
_DEFAULT_CLIENT_URL = "http://localhost:2379"
_DEFAULT_PEER_URL = "http://localhost:2380"
# Of 3.4 to 3.7 alike (embed/config.go, NewConfig). What is not here has no default, or another one in another release.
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
    _FORCE: "false",
    **{
        f"{who}{name}": default
        for who in ("", "peer-")
        for name, default in {
            "cert-file": "",
            "key-file": "",
            "trusted-ca-file": "",
            "client-cert-auth": "false",
            "auto-tls": "false",
        }.items()
    },
}


class _Loader(yaml.SafeLoader):
    """Takes plain words for what Go's yaml.v2 takes them for."""

    bool_values: ClassVar[dict[str, bool]] = {**yaml.SafeLoader.bool_values, "y": True, "n": False}

    def construct_number(self, node: yaml.ScalarNode) -> object:
        if ":" in node.value:  # base 60, of YAML 1.1
            return str(node.value)
        return self.construct_yaml_float(node) if node.tag.endswith("float") else self.construct_yaml_int(node)


_Loader.add_implicit_resolver("tag:yaml.org,2002:bool", re.compile("^[yYnN]$"), list("yYnN"))
for _kind in ("int", "float"):
    _Loader.add_constructor(f"tag:yaml.org,2002:{_kind}", _Loader.construct_number)


@dataclass(frozen=True, slots=True)
class ConfigFile:
    """What was read of the file at `path`. With a `fault` there are no settings, which then means
    that none are known."""

    path: str
    text: str = ""
    settings: Mapping[str, str] | None = None
    fault: ConfigFault | None = None

    @classmethod
    def told(cls, path: str, answer: bytes) -> ConfigFile:
        """Return what READ_CONFIG printed; nothing, where the node fell silent, is a file that was not read."""
        word, _, text = answer.partition(b"\n")
        if word.strip() == b"text":
            return cls.parse(path, text)
        why = word.decode(errors="replace").strip()
        return cls(path, fault=ConfigFault(path, _PROBLEMS.get(why, "could not be read"), is_missing=why == "missing"))

    @classmethod
    def parse(cls, path: str, text: bytes) -> ConfigFile:
        """Return the settings by the names of their flags, or why there are none."""
        said = text.decode(errors="replace")
        try:
            found = _load(text)
        except yaml.MarkedYAMLError as error:
            line = error.problem_mark.line + 1 if error.problem_mark else 1
            return cls(
                path, said, fault=ConfigFault(path, f"has invalid YAML at line {line}: {error.problem}", line=line)
            )
        except (yaml.YAMLError, UnicodeDecodeError):
            return cls(path, said, fault=ConfigFault(path, "is not a text file"))
        if found is not None and not isinstance(found, dict):
            return cls(path, said, fault=ConfigFault(path, "is not a YAML mapping of settings (NAME: VALUE)"))
        return cls(path, said, dict(_settings(found or {})))


def settings_in(text: str) -> Mapping[str, object]:
    """Return what a distribution's own file says; nothing where it is no such file."""
    try:
        found = yaml.safe_load(text)
    except yaml.YAMLError:
        return {}
    return found if isinstance(found, dict) else {}


def _load(text: bytes) -> Any:
    is_plain = b"\t" not in text
    said = text if is_plain else _TAB_AFTER_NAME.sub(r"\1 ", text.decode(errors="replace"))
    return next(yaml.load_all(said, _Loader), None)


def _settings(found: Mapping[object, object], prefix: str = "") -> Mapping[str, str]:
    settings: dict[str, str] = {}
    for key, value in found.items():
        name = str(key).lower()
        if isinstance(value, dict):
            if name in _SECTIONS:
                settings |= _settings(value, _SECTIONS[name])
        elif value is not None:
            settings[f"{prefix}{name}"] = _as_flag(value)
    return settings


def _as_flag(value: object) -> str:
    """Return a value as it would be written after its flag."""
    if isinstance(value, list):
        return ",".join(map(str, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


@dataclass(frozen=True, slots=True)
class Joining:
    """What makes etcd join: flags to add to its command line, and variables to set anew."""

    flags: tuple[str, ...]
    environment: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class EtcdSettings:
    """What one etcd is started with; `arguments` follow the program's name.

    `hidden`: why it may be started with something else; empty: it is not. `config` is its --config-file, None while
    nobody has looked at it, or there is none. `server`: a distribution's server starts it.
    """

    arguments: Sequence[str]
    environment: Mapping[str, str]
    hidden: str = ""
    config: ConfigFile | None = None
    server: Server | None = None

    @property
    def flags(self) -> dict[str, str]:
        return parse_flags(self.arguments)

    @property
    def config_file(self) -> str:
        """The file that all settings come from, by the name that etcd knows; empty: there is none."""
        return self.flags.get(_CONFIG_FILE) or self.environment.get(variable(_CONFIG_FILE)) or ""

    @property
    def _in_config(self) -> Mapping[str, str] | None:
        return self.config.settings if self.config is not None else None

    @property
    def config_fault(self) -> ConfigFault | None:
        return self.config.fault if self.config is not None else None

    @property
    def knows_data_dir(self) -> bool:
        """Whether the data directory is set, or known to be the default: it is never guessed."""
        if self.config_file and self._in_config is None:
            return False
        return self.get("data-dir") is not None or not self.hidden

    @property
    def why_unknown(self) -> str:
        """Why the data directory is not known."""
        if fault := self.config_fault:
            return f"etcd is started with --config-file {fault.path}, which {fault.problem}"
        return self.hidden or f"etcd's settings are in {self.config_file}, which could not be read"

    @property
    def ignored(self) -> tuple[str, ...]:
        """The flags and variables beside a --config-file that say something else than what is in
        force, each with that."""
        if self._in_config is None:
            return ()
        found = []
        for name, said in self._outside().items():
            held = self._in_config.get(name, self._default(name))
            if name != _CONFIG_FILE and held is not None and not _is_same(said, held):
                written = f"--{name}" if name in self.flags else variable(name)
                found.append(f"{written}={said} (effective value: {held or 'empty'})")
        return tuple(found)

    @property
    def signature(self) -> str:
        """What its process is known by on a command line, as NAME=VALUE of a flag."""
        if self.config_file:
            return f"{_CONFIG_FILE}={self.config_file}"
        return f"data-dir={self.launch().data_dir}"

    def get(self, name: str) -> str | None:
        """Return a setting, None where it is not set: etcd's default then holds."""
        if self._in_config is not None:
            return self._in_config.get(name)
        value = self.flags.get(name)
        return value if value is not None else self.environment.get(variable(name)) or None

    def _outside(self) -> dict[str, str]:
        """Return what flags and variables set."""
        return self._variables() | self.flags

    def _variables(self) -> dict[str, str]:
        return {
            name.removeprefix("ETCD_").lower().replace("_", "-"): value
            for name, value in self.environment.items()
            if name.startswith("ETCD_") and value
        }

    def _default(self, name: str) -> str | None:
        """Return what holds where the --config-file does not set this; None: not known."""
        called = self.get("name") or _DEFAULTS["name"]
        if name == "data-dir":
            return f"{called}.etcd"
        if name == "initial-cluster":
            urls = self.get("initial-advertise-peer-urls") or _DEFAULT_PEER_URL
            return ",".join(f"{called}={url}" for url in _urls(urls))
        return _DEFAULTS.get(name)

    def launch(
        self, *, data_dir: str | None = None, wal_dir: str | None = None, files: Mapping[str, str] | None = None
    ) -> Launch:
        """Return the settings as a Launch; `data_dir` and `wal_dir` are the node's where etcd has other names.

        `files` are the texts that the settings are made in, by path, those that count last.
        """
        name = self.get("name") or "default"
        in_config = self._in_config
        data_dir = data_dir or self.get("data-dir") or f"{name}.etcd"
        path = self.config.path if self.config is not None else ""
        force_place, force_file = self._locate_force_flag(files or {})
        return Launch(
            member_name=name,
            data_dir=data_dir,
            server=self.server or server_with(data_dir),
            peer_urls=_urls(self.get("initial-advertise-peer-urls") or _DEFAULT_PEER_URL),
            client_urls=_urls(self.get("advertise-client-urls") or _DEFAULT_CLIENT_URL),
            wal_dir=wal_dir or self.get("wal-dir"),
            problem=self.problem,
            config_file=path,
            forces_new_cluster=force_place,
            force_flag_file=force_file,
            peer_listeners=_urls(self.get("listen-peer-urls") or _DEFAULT_PEER_URL),
            settings=self._outside() if in_config is None else {_CONFIG_FILE: path, **in_config},
            written=WrittenSettings(self.flags, self._variables() if in_config is None else {}, in_config or {}),
            ignored=self.ignored,
            hidden=self.hidden,
        )

    @property
    def problem(self) -> str:
        """Why etcd cannot be started differently, empty where it can."""
        # Given anew, and empty, it counts as set all the same (3.6, 3.7).
        if self.flags.get("discovery-endpoints") and not self.config_file:
            return (
                "--discovery-endpoints cannot be overridden and must be removed from etcd's flags (it is only used "
                "for the initial bootstrap)"
            )
        return self.hidden

    def _locate_force_flag(self, files: Mapping[str, str]) -> tuple[str, str]:
        """Return a description of where --force-new-cluster is set, and the path of the file if it is known.

        Both are empty if the flag is not set.
        """
        # k3s leaves it in the file after a reset, until its next start.
        if self.get(_FORCE) not in _YES or self.server is not None:
            return "", ""
        place = place_of(_FORCE, files)
        if place is None:
            return "etcd's flags or environment variables", ""
        path, line = place
        return f"{path}, line {line}", path

    def joining(self, members: Mapping[str, Sequence[str]]) -> Joining:
        """Return what makes it join these members (name to peer URLs, its own included), where it has
        no --config-file."""
        flags: list[str] = []
        environment: dict[str, str] = {}
        wanted = settings_to_join(members)
        wanted |= {name: ended for name, ended in _FIRST_DAY.items() if self.get(name) not in (None, "", ended)}
        for name, value in wanted.items():
            if name not in self.flags and variable(name) in self.environment:
                environment[variable(name)] = value
            else:
                flags.append(f"--{name}={value}")
        return Joining(tuple(flags), environment)


def settings_to_join(members: Mapping[str, Sequence[str]]) -> dict[str, str]:
    """Return what a member without data is told of the cluster that it joins."""
    cluster = ",".join(f"{name}={url}" for name, urls in members.items() for url in urls)
    return {"initial-cluster": cluster, "initial-cluster-state": "existing"}


def config_to_join(text: bytes, members: Mapping[str, Sequence[str]]) -> bytes:
    """Return a --config-file that says the same, but for how the cluster is found; comments are lost."""
    settings = settings_to_join(members)
    replaced = {*settings, *_FIRST_DAY}
    found = {name: value for name, value in (_load(text) or {}).items() if str(name).lower() not in replaced}
    header = _LEGACY_CHANGED if text.startswith(_LEGACY_CHANGED.encode()) else _CHANGED
    return f"{header}{yaml_text({**found, **settings})}".encode()


def hidden_by(program: str, script: bytes) -> str:
    """Return why a script in etcd's place may keep flags and variables from it; empty: it passes on all of them.

    What runs a container, or begins with an environment of its own, is started with what that file says, not with ours.
    """
    if not script or _PASSES_ON.search(script.decode(errors="replace").replace("\\\n", " ")):
        return ""
    return f"{program} is a wrapper script that may not pass flags and environment variables on to etcd"


def place_of(name: str, files: Mapping[str, str]) -> tuple[str, int] | None:
    """Return the path and number of the last line that sets a flag, its variable or its key, or None."""
    wanted = re.compile(rf"(?<![\w-])-{{0,2}}{re.escape(name)}(?![\w-])|(?<!\w){variable(name)}(?!\w)")
    for path, text in reversed(list(files.items())):
        for number, line in reversed(list(enumerate(text.splitlines(), start=1))):
            if wanted.search(line) and not line.lstrip().startswith(("#", ";")):
                return path, number
    return None


def variable(flag: str) -> str:
    """Return the environment variable of a flag."""
    return "ETCD_" + flag.upper().replace("-", "_")


def _is_same(left: str, right: str) -> bool:
    """Whether two values mean the same; the order of a list does not matter."""
    if left in _YES or right in _YES:
        return left in _YES and right in _YES
    return set(_urls(left)) == set(_urls(right)) or {left, right} <= set(_NO)


def _urls(text: str) -> tuple[str, ...]:
    return tuple(url.strip() for url in text.split(",") if url.strip())
