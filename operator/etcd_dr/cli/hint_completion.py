"""Adds the user's command-line options to the commands in a hint, so that they are ready to paste.

This is a separate step because the code that creates a hint does not know how the user specified the cluster and the
store. Passwords are never added, and the text around the commands is never changed. A path that is valid only in this
process, such as the /dev/fd/63 of a shell's process substitution, is replaced with a placeholder. So is a private key
that was specified in place of a path.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from etcd_dr.cli.command_table import RUNNABLE_COMMANDS
from etcd_dr.hints import ShellCommand, hint, hint_parts
from etcd_dr.redaction import REDACTED, redact_keys

_STANDALONE_COMMANDS = {"version", "demo", "docs", "config keygen", "completion", "options"}
_CONFIG_ONLY_COMMANDS = {"operator", "operator notify test", "config check", "config show", "config systemd-unit"}
_STORE_ONLY_COMMANDS = {
    "snapshot list",
    "snapshot show",
    "snapshot download",
    "snapshot pin",
    "snapshot unpin",
    "snapshot sign",
    "snapshot copy",
    "snapshot prune",
    "snapshot delete",
    "snapshot undelete",
    "drill list",
}
"""Commands that connect to neither the members nor the nodes."""
_KEYS_COMMANDS = {name for name in RUNNABLE_COMMANDS if name.startswith("keys ")}
"""These commands suggest each other, so they all keep the options that `keys restore` needs for its undo record."""
_ENCRYPTING_COMMANDS = {
    "snapshot save",
    "snapshot import",
    "restore",
    "recover plan",
    "recover run",
    "recover resume",
    *_KEYS_COMMANDS,
}
_DECRYPTING_COMMANDS = {
    "snapshot verify",
    "snapshot download",
    "snapshot status",
    "snapshot import",
    "snapshot verify-external",
    "drill run",
    "recover kit check",
    "restore",
    "recover assess",
    "recover plan",
    "recover run",
    "recover resume",
    "objects list",
    "objects show",
    "objects diff",
    "objects history",
    "objects restore",
    *_KEYS_COMMANDS,
}
_VERIFIED_TLS_COMMANDS = {"restore", "recover run", "recover resume", "recover abort"}
"""Commands that reject --insecure-skip-tls-verify, because they must authenticate the cluster before modifying it."""
_ETCDCTL_PATTERN = re.compile(r"(?<!\S)(?<! -- )etcdctl --endpoints=(?P<url>\S+)")
"""Matches an etcdctl command, unless it follows `kubectl exec POD --`."""
_UNUSABLE_PATH = rf"/dev/stdin|/(?:dev|proc/self)/fd/\d+|'{re.escape(REDACTED)}'"
_UNUSABLE_PATH_PATTERN = re.compile(rf"(?<!\S)(?P<option>--(?P<name>[a-z-]+)[ =])?(?:{_UNUSABLE_PATH})(?!\S)")


@cache
def _command_pattern() -> re.Pattern[str]:
    names = sorted(RUNNABLE_COMMANDS, key=len, reverse=True)
    return re.compile(rf"\betcd-dr ({'|'.join(names)})\b")


@dataclass(frozen=True, slots=True)
class HintCompleter:
    global_options: Mapping[str, Any] = field(default_factory=dict)
    """The global options that the user specified, keyed by their attribute names in `GlobalOptions`."""
    etcdctl_flags: str = ""
    has_endpoints_variable: bool = False
    """Whether ETCDCTL_ENDPOINTS is set, in which case etcdctl rejects the --endpoints flag."""
    flags_by_command: Mapping[str, Sequence[str]] = field(default_factory=dict)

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

    def _complete_etcdctl(self, match: re.Match[str]) -> str:
        options = f" {self.etcdctl_flags}" if self.etcdctl_flags and match["url"].startswith("https:") else ""
        if self.has_endpoints_variable:
            return f"ETCDCTL_ENDPOINTS={match['url']} etcdctl{options}"
        return f"etcdctl{options} --endpoints={match['url']}"

    def _complete_etcd_dr(self, name: str, rest: str) -> str:
        args = rest.partition(" | ")[0].split()
        if "--help" in args:
            return f"etcd-dr {name}{rest}"
        missing = [option for option in self._options_for(name) if option.split()[0] not in args]
        return " ".join([f"etcd-dr {name}", *missing]) + rest

    def _options_for(self, command: str) -> Iterator[str]:
        if command in _STANDALONE_COMMANDS:
            return
        yield from self.flags_by_command.get(command, ())
        yield from self._format_options("config")
        if command in _CONFIG_ONLY_COMMANDS:
            return
        yield from self._format_options("cluster", "statefulset")  # The StatefulSet provides the default name.
        if command in _STORE_ONLY_COMMANDS:
            yield from self._format_options("store")
        else:
            yield from self._member_options(command)
            yield from self._format_options("store", "ssh_node", "ssh_user", "ssh_option")
        yield from self._format_options("signer", "signing_key")
        if command in _ENCRYPTING_COMMANDS:
            yield from self._format_options("recipient", "recipients_file")
            if self.global_options.get("no_encryption"):
                yield "--no-encryption"
        if command in _DECRYPTING_COMMANDS:
            yield from self._format_options("identity")
        if command in (*_VERIFIED_TLS_COMMANDS, "recover assess", "recover plan"):
            yield from self._format_options("machine_config")

    def _member_options(self, command: str) -> Iterator[str]:
        yield from self._format_options("endpoints", "discovery_srv", "discovery_srv_name", "insecure_discovery")
        yield from self._format_options("pods_kubeconfig", "pods_context", "cacert", "cert", "key")
        if self.global_options.get("insecure_skip_tls_verify") and command not in _VERIFIED_TLS_COMMANDS:
            yield "--insecure-skip-tls-verify"
        yield from self._format_options("dial_timeout", "command_timeout")
        if user := self.global_options.get("user"):
            yield _format_option("user", user.partition(":")[0])  # Remove the password from USER:PASSWORD.
        yield from self._format_options("password_file", "talosconfig", "talos_context", "talos_nodes")

    def _format_options(self, *names: str) -> Iterator[str]:
        for name in names:
            value = self.global_options.get(name)
            items = value if isinstance(value, list) else [value]
            for item in items:
                if item is not None:
                    yield _format_option(name, item)


def add_cluster_option(text: str, cluster: str) -> str:
    """Add `--cluster` to the commands in a hint, unless `cluster` is empty."""
    return HintCompleter({"cluster": cluster or None}).complete(text)


def _file_placeholder(match: re.Match[str]) -> str:
    if match["option"] is None:
        return "FILE"
    return f"{match['option']}{match['name'].removesuffix('-file').upper()}-FILE"


def _format_option(name: str, value: object) -> str:
    return f"--{name.replace('_', '-')} {shlex.quote(str(value))}"
