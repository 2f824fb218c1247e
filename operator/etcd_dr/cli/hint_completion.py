"""Adds the user's command-line options to the commands in a hint, so that they are ready to paste.

This is a separate step because the code that creates a hint does not know how the user specified the cluster and the
store. Passwords are never added, and the text around the commands is never changed. A path that is valid only in this
process, such as the /dev/fd/63 of a shell's process substitution, is replaced with a placeholder. So is a private key
that was specified in place of a path.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import takewhile
from typing import Any

from etcd_dr.cli.command_table import COMMANDS, RUNNABLE_COMMANDS, Uses
from etcd_dr.cli.process import Process
from etcd_dr.errors import EtcdDrError, NothingPossible
from etcd_dr.hints import ShellCommand, hint, hint_commands, hint_parts
from etcd_dr.redaction import REDACTED, redact_keys

_DECRYPTING_COMMANDS = {"drill run", "snapshot verify", "snapshot download"}
"""The commands that cannot do their job without the key. `restore` prompts for the key if it needs one."""
_BACKUP_COMMANDS = {"restore", "drill run", "snapshot download"}
"""The commands that accept the path of a backup instead of a snapshot ID."""
_PATH_PATTERN = re.compile(r" (?!-)\S*[/.]")
_OTHER_SOURCE_PATTERN = re.compile(r"^ [^-]| --at| --revision| latest| \d{8}T\d{6}Z-", re.ASCII)
_ENCRYPTION_FLAGS = {"--recipient", "--recipients-file", "--no-encryption"}
_ETCDCTL_PATTERN = re.compile(r"(?<!\S)(?<! -- )etcdctl --endpoints=(?P<url>\S+)")
"""Matches an etcdctl command, unless it follows `kubectl exec POD --`."""
_UNUSABLE_PATH = rf"/dev/stdin|/(?:dev|proc/self)/fd/\d+|'{re.escape(REDACTED)}'"
_UNUSABLE_PATH_PATTERN = re.compile(rf"(?<!\S)(?P<option>--(?P<name>[a-z-]+)[ =])?(?:{_UNUSABLE_PATH})(?!\S)")


@cache
def _command_pattern() -> re.Pattern[str]:
    names = sorted(RUNNABLE_COMMANDS, key=len, reverse=True)
    return re.compile(rf"\betcd-dr ({'|'.join(names)})\b")


@dataclass(frozen=True, slots=True)
class SpecifiedBackup:
    """A backup's shell-quoted path, and the snapshot ID that it has only during this command."""

    argument: str
    snapshot_id: str

    def add_to(self, command: str, rest: str) -> tuple[str, str]:
        """Return a command's name and the text after it, with the path instead of the ID or the default snapshot."""
        if command in ("recover plan", "recover run") and (self.snapshot_id in rest or "--restore-file" in rest):
            command = "restore"  # These commands accept no path.
            rest = rest.replace(" --snapshot ", " ").replace(" --method restore", "")
        rest = rest.replace(self.snapshot_id, self.argument)
        has_source = self.argument in rest or _OTHER_SOURCE_PATTERN.search(rest)
        return command, rest if has_source or command not in _BACKUP_COMMANDS else f" {self.argument}{rest}"


@dataclass(frozen=True, slots=True)
class HintCompleter:
    global_options: Mapping[str, Any] = field(default_factory=dict)
    """The global options that the user specified, keyed by their attribute names in `GlobalOptions`."""
    etcdctl_flags: str = ""
    has_endpoints_variable: bool = False
    """Whether ETCDCTL_ENDPOINTS is set, in which case etcdctl rejects the --endpoints flag."""
    flags_by_command: Mapping[str, Sequence[str]] = field(default_factory=dict)
    has_configuration: bool = True
    """Whether a file or the environment may supply settings. If not, a required option gets a placeholder."""
    lacks_identity: bool = False
    """Whether the backups are known to be encrypted, and no identity is specified or configured."""
    may_sign_with_identity: bool = True
    """Whether every command with a store gets the identity, because it also signs records and checks signatures."""
    backup: SpecifiedBackup | None = None

    def without_store(self) -> HintCompleter:
        return replace(
            self, global_options={name: value for name, value in self.global_options.items() if name != "store"}
        )

    def complete(self, text: str) -> str:
        parts = [
            ShellCommand(self.complete_command(part.text)) if isinstance(part, ShellCommand) else part
            for part in hint_parts(text)
        ]
        return hint(*parts)

    def complete_command(self, line: str) -> str:
        line = _ETCDCTL_PATTERN.sub(self._complete_etcdctl, line)
        # After the leading text, the pieces alternate between a command name and the text that follows it.
        result, *pieces = _command_pattern().split(line)
        for name, rest in zip(pieces[::2], pieces[1::2], strict=True):
            result += self._complete_etcd_dr(name, rest)
        return _UNUSABLE_PATH_PATTERN.sub(_file_placeholder, redact_keys(result))

    def complete_error(self, error: EtcdDrError) -> None:
        error.next_step = self.complete(error.next_step)
        if isinstance(error, NothingPossible):
            error.methods = [self.complete_document(method) for method in error.methods]

    def complete_document(self, fields: Mapping[str, Any]) -> dict[str, Any]:
        """Complete the hints and commands in a JSON result. The result must not contain data from etcd."""
        return {key: self._complete_value(key, value) for key, value in fields.items()}

    def _complete_value(self, key: str, value: object) -> object:
        if key in ("labels", "plan"):  # Labels are the user's text, and a plan has a digest.
            return value
        if isinstance(value, dict):
            return self.complete_document(value)
        if isinstance(value, list):
            return [self._complete_value(key, item) for item in value]
        if not isinstance(value, str) or "etcd-dr " not in value:
            return value
        if key == "command":
            return self.complete_command(value)
        return self.complete(value) if hint_commands(value) else value

    def _complete_etcdctl(self, match: re.Match[str]) -> str:
        options = f" {self.etcdctl_flags}" if self.etcdctl_flags and match["url"].startswith("https:") else ""
        if self.has_endpoints_variable:
            return f"ETCDCTL_ENDPOINTS={match['url']} etcdctl{options}"
        return f"etcdctl{options} --endpoints={match['url']}"

    def _complete_etcd_dr(self, name: str, rest: str) -> str:
        if "--help" in rest.partition(" | ")[0].split():
            return f"etcd-dr {name}{rest}"
        if self.backup is not None:
            name, rest = self.backup.add_to(name, rest)
        args = rest.partition(" | ")[0].split()
        excluded = set(args)
        if "--plan" in args:
            excluded.add("--new-node")  # The plan specifies its machines.
        saves_file = name == "snapshot save" and _has_file_operand(args)
        if saves_file:
            excluded |= _ENCRYPTION_FLAGS  # The file is never encrypted.
        missing = [option for option in self._options_for(name) if option.split()[0] not in excluded]
        reads_path = name in _BACKUP_COMMANDS and _PATH_PATTERN.match(rest)
        if not self.has_configuration and not reads_path and not saves_file:
            missing += _placeholders(name, {*args, *(option.split()[0] for option in missing)})
        if self.lacks_identity and name in _DECRYPTING_COMMANDS and "--identity" not in args:
            missing.append("--identity KEYFILE")
        return " ".join([f"etcd-dr {name}", *missing]) + rest

    def _options_for(self, command: str) -> Iterator[str]:
        uses = COMMANDS[command].uses
        yield from self.flags_by_command.get(command, ())
        if Uses.CONFIG in uses:
            yield from self.format_options("config")
        if Uses.STORE not in uses:
            return
        yield from self.format_options("cluster", "statefulset")  # The StatefulSet provides the default name.
        if Uses.NODES in uses:
            yield from self._member_options(uses)
            yield from self.format_options("store", "ssh_node", "ssh_user", "ssh_option")
        else:
            yield from self.format_options("store")
        yield from self.format_options("signer", "signing_key")
        if Uses.RECIPIENTS in uses:
            yield from self.format_options("recipient", "recipients_file")
            if self.global_options.get("no_encryption"):
                yield "--no-encryption"
        if Uses.IDENTITY in uses or self.may_sign_with_identity:
            yield from self.format_options("identity")
        if Uses.MACHINE_CONFIGS in uses:
            yield from self.format_options("machine_config")

    def _member_options(self, uses: Uses) -> Iterator[str]:
        yield from self.format_options("endpoints", "discovery_srv", "discovery_srv_name", "insecure_discovery")
        yield from self.format_options("pods_kubeconfig", "pods_context", "cacert", "cert", "key")
        if self.global_options.get("insecure_skip_tls_verify") and Uses.VERIFIED_TLS not in uses:
            yield "--insecure-skip-tls-verify"
        yield from self.format_options("dial_timeout", "command_timeout")
        if user := self.global_options.get("user"):
            yield _format_option("user", user.partition(":")[0])  # Remove the password from USER:PASSWORD.
        yield from self.format_options("password_file", "talosconfig", "talos_context", "talos_nodes")

    def format_options(self, *names: str) -> Iterator[str]:
        for name in names:
            value = self.global_options.get(name)
            items = value if isinstance(value, list) else [value]
            for item in items:
                if item is not None:
                    yield _format_option(name, item)


def add_cluster_option(text: str, cluster: str) -> str:
    """Add `--cluster` to the commands in a hint, unless `cluster` is empty."""
    return HintCompleter({"cluster": cluster or None}).complete(text)


def _placeholders(command: str, flags: set[str]) -> Iterator[str]:
    """Yield the options without which a command is certain to fail. Nodes are omitted, because they can be detected."""
    if "--config" in flags:
        return
    uses = COMMANDS[command].uses
    needs_store = (Uses.STORE in uses and Uses.NODES not in uses) or command in ("snapshot import", "drill run")
    if needs_store and "--store" not in flags:
        yield "--store STORE"
    stores_snapshot = command == "snapshot import" or (command == "snapshot save" and "--store" in flags)
    if (stores_snapshot or "--pin-snapshot" in flags) and flags.isdisjoint(_ENCRYPTION_FLAGS):
        yield "--recipient PUBLIC-KEY"


def has_configuration(process: Process) -> bool:
    """Return whether a default file or the environment may configure the store or the keys."""
    variables = ("ETCD_DR_CONFIG", "ETCD_DR_STORE", "ETCD_DR_ENCRYPTION")
    has_file = any(map(os.path.isfile, process.default_config_paths))
    return has_file or any(name.startswith(variables) for name in process.environment)


def _file_placeholder(match: re.Match[str]) -> str:
    if match["option"] is None:
        return "FILE"
    return f"{match['option']}{match['name'].removesuffix('-file').upper()}-FILE"


def _format_option(name: str, value: object) -> str:
    return f"--{name.replace('_', '-')} {shlex.quote(str(value))}"


def _has_file_operand(args: Sequence[str]) -> bool:
    """The file follows the options if the command selects an endpoint, or if it has been completed before."""
    own_args = list(takewhile(lambda arg: arg not in ("&&", ";"), args))
    return bool(own_args) and (
        not own_args[0].startswith("-") or any(arg.endswith((".db", "-FILE")) for arg in own_args)
    )
