"""Parses a systemd unit into the command that it starts.

The parsers rely on the following behavior (systemd.service(5), systemd.exec(5), systemd.syntax(7)):

- `systemctl show` prints the loaded unit. It prints ExecStart as `{ path=… ; argv[]=… ; …}`, expands specifiers but not
  variables, and loses the quoting.
- `systemctl cat` prints the unit and its drop-ins as they are on disk, each preceded by a `# /path` line.
- An empty `ExecStart=` clears earlier commands. Later environment files override earlier files and `Environment=`.
- `${NAME}` is replaced anywhere in a word. `$NAME` is replaced only if it is a complete word, and is then split.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from etcd_dr.adapters.nodes.launch.values import UNKNOWN, LaunchCommand

PROPERTIES = (
    "Id,LoadState,ActiveState,SubState,UnitFileState,NeedDaemonReload,Type,MainPID,User,Group,WorkingDirectory,"
    "RootDirectory,RootImage,BindPaths,ExecStart,Environment,EnvironmentFiles,UnsetEnvironment"
)
JOIN_DROP_IN_PREFIX = "zy-etcd-dr-join-"
JOIN_ENVIRONMENT_SUFFIX = ".joining.env"
FENCE_DROP_IN_PREFIX = "zz-etcd-dr-"
_EXEC_START = re.compile(r"path=(.*?) ; argv\[\]=(.*?) ; ignore_errors=")
_ENVIRONMENT_FILE = re.compile(r"(.+?) \(ignore_errors=(yes|no)\)")
_WORD = re.compile(r"""(?:"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|\\.|[^\s\\])+""")
_QUOTED_OR_ESCAPED = re.compile(r""""((?:\\.|[^"\\])*)"|'((?:\\.|[^'\\])*)'|(\\x..|\\\d{3}|\\.)""")
_ESCAPES = {"n": "\n", "t": "\t", "s": " ", "\\": "\\", '"': '"', "'": "'", ";": ";"}
_FILE_ASSIGNMENT = re.compile(
    r"""^[ \t]*(\w+)[ \t]*=[ \t]*((?:"(?:\\.|[^"\\])*"[ \t]*|'[^']*'[ \t]*)*)((?:\\.|[^\\\n])*)""",
    re.MULTILINE | re.DOTALL,
)
_SERVICE_MANAGER_VARIABLE = re.compile(r"HOME|USER|LOGNAME|SHELL|PATH|\w+_DIRECTORY")
_DIRECTORY_SPECIFIERS = {"S": "/var/lib", "t": "/run", "E": "/etc", "C": "/var/cache", "L": "/var/log"}


@dataclass(frozen=True, slots=True)
class SystemdUnit:
    """The output of `systemctl show` for a unit, and of `systemctl cat` in `text`."""

    name: str
    properties: Mapping[str, str]
    environment_files: tuple[str, ...]
    required_environment_files: tuple[str, ...] = ()
    text: str = ""

    @classmethod
    def parse(cls, show_output: str, *, name: str = "", text: str = "") -> SystemdUnit:
        pairs = [line.partition("=")[::2] for line in show_output.splitlines() if "=" in line]
        matches = (_ENVIRONMENT_FILE.fullmatch(value) for key, value in pairs if key == "EnvironmentFiles")
        files = [match for match in matches if match is not None]
        properties = dict(pairs)
        required = tuple(match[1] for match in files if match[2] == "no")
        return cls(properties.get("Id") or name, properties, tuple(match[1] for match in files), required, text)

    def get(self, name: str) -> str:
        return self.properties.get(name, "")

    @property
    def exists(self) -> bool:
        return self.get("LoadState") not in ("", "not-found")

    @property
    def main_pid(self) -> int:
        text = self.get("MainPID")
        return int(text) if text.isdigit() else 0

    @property
    def owner(self) -> str:
        return f"{self.get('User')}:{self.get('Group')}" if self.get("User") else ""

    @property
    def is_fenced(self) -> bool:
        return any(f"/{FENCE_DROP_IN_PREFIX}" in path for path in split_unit_files(self.text))

    def environment(self, files: Iterable[str]) -> dict[str, str]:
        """Return the unit's variables. `files` contains the text of its environment files."""
        environment = self._loaded_environment()
        for content in files:
            environment |= parse_environment_file(content)
        unset = split_words(self.get("UnsetEnvironment"))
        return {name: value for name, value in environment.items() if not {name, f"{name}={value}"} & set(unset)}

    def command(self, environment: Mapping[str, str], *, hostname: str = UNKNOWN) -> LaunchCommand:
        """Return the command that the unit starts, with its variables expanded."""
        words = self._loaded_words()
        prefixes = ""
        if written := split_words(raw_exec_start(self.text)):
            program = written[0].lstrip("@-:+!")
            prefixes = written[0].removesuffix(program)
            written = [program, *written[2 if "@" in prefixes else 1 :]]
            # Only `show` knows every specifier, and only `cat` has the quoting.
            if len(written) != len(words) or any(len(word.split()) != 1 for word in written):
                words = [self._expand_specifiers(word, hostname) for word in written]
        if ":" not in prefixes:
            words = [expanded for word in words for expanded in _expand_variables(word, environment)]
        directory = self.get("WorkingDirectory").lstrip("!-") or "/"
        return LaunchCommand(tuple(words), environment, directory if directory.startswith("/") else UNKNOWN)

    def differs_from_disk(self, *, hostname: str) -> bool:
        """Return whether reloading the unit would change the command that it starts."""
        if self.get("NeedDaemonReload") != "yes":
            return False

        def written(key: str) -> list[str]:
            values = service_values(self.text, key, exclude=JOIN_DROP_IN_PREFIX)
            return [self._expand_specifiers(value, hostname) for value in values]

        command = " ".join(split_words("".join(written("ExecStart")[-1:]).lstrip("-:+!")))
        loaded_command = " ".join(self._loaded_words())
        loaded_without_join = re.sub(r" --initial-cluster=\S+( --[\w-]+=\S*)*$", "", loaded_command)
        has_join = any(JOIN_DROP_IN_PREFIX in path for path in split_unit_files(self.text))
        environment = _parse_assignments(word for value in written("Environment") for word in split_words(value))
        files = [path for path in self.environment_files if not path.endswith(JOIN_ENVIRONMENT_SUFFIX)]
        return not (
            (command == loaded_command or (has_join and command.startswith(loaded_without_join)))
            and environment == self._loaded_environment()
            and [path.removeprefix("-") for path in written("EnvironmentFile")] == files
            and "".join(written("WorkingDirectory")[-1:]).strip("-/") == self.get("WorkingDirectory").strip("!-/")
        )

    def _loaded_environment(self) -> dict[str, str]:
        # `show` quotes the assignments for a shell, so it also escapes dollar signs and backticks.
        return _parse_assignments(split_words(re.sub(r"(\\\\)|\\([$`])", r"\1\2", self.get("Environment"))))

    def _loaded_words(self) -> list[str]:
        commands = _EXEC_START.findall(self.get("ExecStart"))
        return [commands[-1][0], *commands[-1][1].split()[1:]] if commands else []

    def _expand_specifiers(self, text: str, hostname: str) -> str:
        stem = self.name.rpartition(".")[0]
        prefix, _, instance = stem.partition("@")
        values = {
            **_DIRECTORY_SPECIFIERS,
            "%": "%",
            "n": self.name,
            "N": stem,
            "p": prefix,
            "i": instance,
            "I": UNKNOWN if "\\" in instance else instance.replace("-", "/"),
            "H": hostname,
            "l": hostname.partition(".")[0],
        }
        return re.sub(r"%([A-Za-z%])", lambda match: values.get(match[1], UNKNOWN), text)


def split_words(text: str) -> list[str]:
    """Split a value into words, and remove their quotes and escapes as systemd does."""

    def unescape(match: re.Match[str]) -> str:
        return _ESCAPES.get(match[1], UNKNOWN if re.match(r"[abfrvxuU0-7]", match[1]) else match[0])

    def unquote(match: re.Match[str]) -> str:
        return re.sub(r"\\(.)", unescape, match[1] or match[2] or match[3] or "")

    return [_QUOTED_OR_ESCAPED.sub(unquote, word) for word in _WORD.findall(text)]


def _parse_assignments(words: Iterable[str]) -> dict[str, str]:
    return dict(word.partition("=")[::2] for word in words if "=" in word)


def _expand_variables(word: str, environment: Mapping[str, str]) -> list[str]:
    def value(name: str) -> str:
        return environment.get(name, UNKNOWN if _SERVICE_MANAGER_VARIABLE.fullmatch(name) else "")

    if match := re.fullmatch(r"\$(\w+)", word):
        return split_words(value(match[1]))
    return [re.sub(r"\$\$|\$\{(\w+)\}", lambda match: value(match[1]) if match[1] else "$", word)]


def parse_environment_file(text: str) -> dict[str, str]:
    """Parse an environment file, in which a quoted value can span several lines (src/basic/env-file.c)."""

    def unquote(match: re.Match[str]) -> str:
        return match[2] or re.sub(r'\\(?:\n|(["\\`$]))', r"\1", match[1] or "")

    variables = {}
    for name, quoted, bare in _FILE_ASSIGNMENT.findall(text.replace("\r\n", "\n")):
        value = re.sub(r"""(?s)(?:"((?:\\.|[^"\\])*)"|'([^']*)')[ \t]*""", unquote, quoted)
        variables[name] = value + re.sub(r"\\(?:\n|(.))", r"\1", bare.rstrip())
    return variables


def split_unit_files(cat_output: str) -> dict[str, str]:
    lines_by_path: dict[str, list[str]] = {}
    lines: list[str] = []
    for line in cat_output.splitlines():
        if re.fullmatch(r"# /\S+(\.service|\.d/\S+\.conf)", line):
            lines = lines_by_path.setdefault(line.removeprefix("# "), [])
        else:
            lines.append(line)
    return {path: "\n".join(text) for path, text in lines_by_path.items()}


def service_values(cat_output: str, key: str, *, exclude: str | None = None) -> list[str]:
    """Return the values of a key in the [Service] section, without the files whose path contains `exclude`."""
    values: list[str] = []
    for path, text in (split_unit_files(cat_output) or {"": cat_output}).items():
        if exclude is not None and exclude in path:
            continue
        section = ""
        for line in re.sub(r"(?m)^[ \t]*[#;].*\n?", "", text).replace("\\\n", " ").splitlines():
            name, _, value = line.partition("=")
            if line.lstrip().startswith("["):
                section = line.strip()
            elif section == "[Service]" and name.strip() == key:
                values = [*values, value.strip()] if value.strip() else []
    return values


def raw_exec_start(cat_output: str, *, exclude: str | None = None) -> str:
    return "".join(service_values(cat_output, "ExecStart", exclude=exclude)[-1:])
