"""Add the user's command-line options to the commands in a hint, so that the commands are ready to paste.

The code that creates a hint does not know how the user specified the cluster and the store. `HintCompleter` adds the
missing options to each `etcd-dr` command that needs them, and adds certificate options to `etcdctl` commands that use
TLS. It never adds a password or changes the sentences of a hint.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from etcd_dr.commands import ROOT
from etcd_dr.hints import ShellCommand, hint, hint_parts

_BEYOND = {"version", "demo", "docs", "keygen", "completion"}
_FILE_ONLY = {"operator", "notify test", "config check", "config show", "config unit"}
_ENCODING = {"snapshot save", "snapshot import", "restore", "recover plan", "recover run", "recover resume"}
_DECODING = {
    "snapshot verify",
    "snapshot fetch",
    "snapshot status",
    "snapshot import",
    "watch",
    "drill run",
    "kit check",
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
}
_CHANGES_THE_CLUSTER = {"restore", "recover run", "recover resume", "recover abort"}
"""Commands that reject --insecure-skip-tls-verify, because they must authenticate the cluster before modifying it."""
_ETCDCTL = re.compile(r"(?<!\S)(?<! -- )etcdctl --endpoints=(?P<url>\S+)")
"""Matches an etcdctl command, unless it follows `kubectl exec POD --`."""


@cache
def _command() -> re.Pattern[str]:
    """Return a regular expression that matches an `etcd-dr` command and captures the command name."""
    names = sorted((command.words for command in ROOT.every()), key=len, reverse=True)
    return re.compile(rf"\betcd-dr ({'|'.join(names)})\b")


@dataclass(frozen=True, slots=True)
class Paste:
    """Adds the options from the current command line to the commands suggested in hints."""

    said: Mapping[str, Any] = field(default_factory=dict)
    """The global options that the user specified, keyed by their attribute names in `GlobalOptions`."""
    etcdctl: str = ""
    """The additional flags that etcdctl needs to connect to a TLS endpoint."""
    has_endpoints_variable: bool = False
    """Whether ETCDCTL_ENDPOINTS is set, in which case etcdctl rejects the --endpoints flag."""
    own: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Additional flags for specific commands, formatted for the shell and keyed by command name."""

    def completed(self, text: str) -> str:
        """Return a hint with the missing options added to each of its commands."""
        parts = [
            ShellCommand(self.command(part.text)) if isinstance(part, ShellCommand) else part
            for part in hint_parts(text)
        ]
        return hint(*parts)

    def command(self, line: str) -> str:
        """Return a command line with the missing options added."""
        line = _ETCDCTL.sub(self._etcdctl, line)
        # After the leading text, the pieces alternate between a command name and the text that follows it.
        result, *pieces = _command().split(line)
        for name, rest in zip(pieces[::2], pieces[1::2], strict=True):
            result += self._call(name, rest)
        return result

    def _etcdctl(self, match: re.Match[str]) -> str:
        options = f" {self.etcdctl}" if self.etcdctl and match["url"].startswith("https:") else ""
        if self.has_endpoints_variable:
            return f"ETCDCTL_ENDPOINTS={match['url']} etcdctl{options}"
        return f"etcdctl{options} --endpoints={match['url']}"

    def _call(self, name: str, rest: str) -> str:
        args = rest.partition(" | ")[0].split()
        if "--help" in args:
            return f"etcd-dr {name}{rest}"
        missing = [option for option in self._options_for(name) if option.split()[0] not in args]
        return " ".join([f"etcd-dr {name}", *missing]) + rest

    def _options_for(self, command: str) -> Iterator[str]:
        if command in _BEYOND:
            return
        yield from self.own.get(command, ())
        yield from self._options("config")
        if command in _FILE_ONLY:
            return
        yield from self._options("cluster", "endpoints", "discovery_srv", "discovery_srv_name", "insecure_discovery")
        yield from self._options("statefulset", "pods_kubeconfig", "pods_context", "cacert", "cert", "key")
        if self.said.get("insecure_skip_tls_verify") and command not in _CHANGES_THE_CLUSTER:
            yield "--insecure-skip-tls-verify"
        yield from self._options("dial_timeout", "command_timeout")
        if user := self.said.get("user"):
            yield _option("user", user.partition(":")[0])  # Remove the password from USER:PASSWORD.
        yield from self._options("password_file", "talosconfig", "context", "nodes", "store")
        yield from self._options("ssh_node", "ssh_user", "ssh_option")
        yield from self._options("signer", "signing_key")
        if command in _ENCODING:
            yield from self._options("recipient", "recipients_file")
            if self.said.get("no_encryption"):
                yield "--no-encryption"
        if command in _DECODING:
            yield from self._options("identity")

    def _options(self, *names: str) -> Iterator[str]:
        for name in names:
            value = self.said.get(name)
            items = value if isinstance(value, list) else [value]
            for item in items:
                if item is not None:
                    yield _option(name, item)


def _option(name: str, value: object) -> str:
    return f"--{name.replace('_', '-')} {shlex.quote(str(value))}"
