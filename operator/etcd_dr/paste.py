"""Adds the options of the current run to the commands in a hint, so that the user can paste them.

The code that writes a hint does not know how the user specified the cluster and the store. `Paste` adds those options to
each `etcd-dr` command that needs them and does not have them yet. It never adds a password. An `etcdctl` command for a
member that uses TLS gets the certificate options. Sentences are never changed.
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
    *("snapshot verify", "snapshot fetch", "snapshot status", "snapshot import", "watch", "drill run", "kit check"),
    *("restore", "recover assess", "recover plan", "recover run", "recover resume"),
    *("objects list", "objects show", "objects diff", "objects history", "objects restore"),
}
_CHANGES_THE_CLUSTER = {"restore", "recover run", "recover resume", "recover abort"}
"""What must know whom it talks to, and refuses --insecure-skip-tls-verify."""
_ETCDCTL = re.compile(r"(?<!\S)(?<! -- )etcdctl --endpoints=(?P<url>\S+)")  # Not after `kubectl exec POD --`.


@cache
def _command() -> re.Pattern[str]:
    """Return the pattern that matches `etcd-dr` and a command name in a command line."""
    names = sorted((each.words for each in ROOT.every()), key=len, reverse=True)
    return re.compile(rf"\betcd-dr ({'|'.join(names)})\b")


@dataclass(frozen=True, slots=True)
class Paste:
    """Completes commands in texts with what was said on this command line."""

    said: Mapping[str, Any] = field(default_factory=dict)
    """Options by name, as in `GlobalOptions`."""
    etcdctl: str = ""
    """What etcdctl needs beside an endpoint with TLS."""
    has_endpoints_variable: bool = False
    """Whether the shell has ETCDCTL_ENDPOINTS, beside which etcdctl refuses --endpoints."""
    own: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Options that only some commands take, as they are typed, by the command."""

    def completed(self, text: str) -> str:
        """Return a hint with the missing options added to each of its commands."""
        parts = hint_parts(text)
        return hint(*(ShellCommand(self.command(p.text)) if isinstance(p, ShellCommand) else p for p in parts))

    def command(self, line: str) -> str:
        """Return a command line with the missing options added."""
        line = _ETCDCTL.sub(self._etcdctl, line)
        before, *calls = _command().split(line)
        return before + "".join(self._call(name, rest) for name, rest in zip(calls[::2], calls[1::2], strict=True))

    def _etcdctl(self, found: re.Match[str]) -> str:
        options = f" {self.etcdctl}" if self.etcdctl and found["url"].startswith("https:") else ""
        if self.has_endpoints_variable:
            return f"ETCDCTL_ENDPOINTS={found['url']} etcdctl{options}"
        return f"etcdctl{options} --endpoints={found['url']}"

    def _call(self, name: str, rest: str) -> str:
        words = rest.partition(" | ")[0].split()
        missing = [] if "--help" in words else [o for o in self._options_for(name) if o.split()[0] not in words]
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
            yield _option("user", user.partition(":")[0])
        yield from self._options("password_file", "talosconfig", "context", "nodes", "store")
        yield from self._options("ssh_node", "ssh_user", "ssh_option")
        yield from self._options("signer", "signing_key")
        if command in _ENCODING:
            yield from self._options("recipient", "recipients_file")
            yield from ["--no-encryption"] if self.said.get("no_encryption") else []
        if command in _DECODING:
            yield from self._options("identity")

    def _options(self, *names: str) -> Iterator[str]:
        for name in names:
            value = self.said.get(name)
            for each in value if isinstance(value, list) else [value]:
                if each is not None:
                    yield _option(name, each)


def _option(name: str, value: object) -> str:
    return f"--{name.replace('_', '-')} {shlex.quote(str(value))}"
