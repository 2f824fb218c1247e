"""Validates the talosctl commands that appear in hints, without running them.

The syntax follows the Talos 1.13 CLI reference. Resource names follow their definitions (cosi-project/runtime:
pkg/resource/meta/spec). All other commands are rejected. The real talosctl cannot replace this module, because it checks
resource names only by querying a node, and would run the command.
"""

from __future__ import annotations

import argparse
import shlex
from typing import Any, NoReturn

_RESOURCES = (
    "address",
    "addresses",
    "addressstatus",
    "addressstatuses",
    "endpoint",
    "endpoints",
    "etcdmember",
    "etcdmembers",
    "etcdspec",
    "etcdspecs",
    "machineconfig",
    "machineconfigs",
    "machinestatus",
    "machinestatuses",
    "machinetype",
    "machinetypes",
    "member",
    "members",
    "nodeipconfig",
    "nodeipconfigs",
    "nodestatus",
    "nodestatuses",
    "service",
    "services",
    "staticpod",
    "staticpods",
    "staticpodstatus",
    "staticpodstatuses",
    "timestatus",
    "timestatuses",
    "volumestatus",
    "volumestatuses",
)
_BOOLEAN_FLAG: dict[str, Any] = {"nargs": "?", "const": "true", "choices": ("true", "false")}


class InvalidCommand(Exception):
    """talosctl would reject the command line."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise InvalidCommand(f"{self.prog}: {message}")


def parse(command: str) -> argparse.Namespace:
    """Parse a talosctl command line. The subcommand is stored as `verb`. Raises InvalidCommand."""
    program, *arguments = shlex.split(command)
    if program != "talosctl":
        raise InvalidCommand(f"expected talosctl, got {program}")
    return _parser().parse_args(arguments)


def _parser() -> _Parser:
    parser = _Parser(prog="talosctl", allow_abbrev=False)
    common = _Parser(add_help=False, allow_abbrev=False)
    for flag_parser in (parser, common):
        # These flags can appear before or after the subcommand. SUPPRESS keeps a default from overwriting the value.
        flag_parser.add_argument("-e", "--endpoints", default=argparse.SUPPRESS)
        flag_parser.add_argument("-n", "--nodes", default=argparse.SUPPRESS)
    verbs = parser.add_subparsers(dest="verb", required=True)

    def verb(name: str, *aliases: str) -> argparse.ArgumentParser:
        return verbs.add_parser(name, aliases=list(aliases), parents=[common], allow_abbrev=False)

    for name in ("dashboard", "dmesg", "memory", "mounts", "reboot", "time", "version"):
        verb(name)
    verb("apply-config").add_argument("-f", "--file")
    bootstrap = verb("bootstrap")
    bootstrap.add_argument("--recover-from")
    verb("containers").add_argument("-k", "--kubernetes", action="store_true")
    service = verb("service", "services")
    service.add_argument("id", nargs="?")
    service.add_argument("action", nargs="?", choices=("start", "stop", "restart", "status"))
    logs = verb("logs")
    logs.add_argument("id")
    logs.add_argument("-k", "--kubernetes", action="store_true")
    logs.add_argument("--tail", type=int, default=-1)
    get = verb("get")
    get.add_argument("type", type=str.lower, choices=_RESOURCES)
    get.add_argument("id", nargs="?")
    get.add_argument("-o", "--output", choices=("json", "table", "yaml"), default="table")
    edit = verb("edit")
    edit.add_argument("type", choices=("machineconfig", "mc"))
    edit.add_argument("-m", "--mode", choices=("auto", "no-reboot", "staged", "try"))  # Talos 1.14 removed `reboot`.
    listing = verb("list", "ls")
    listing.add_argument("path", nargs="?")
    listing.add_argument("-l", "--long", action="store_true")
    usage = verb("usage")
    usage.add_argument("path", nargs="*")
    usage.add_argument("-d", "--depth", type=int)
    reset = verb("reset")
    reset.add_argument("--graceful", **_BOOLEAN_FLAG)
    reset.add_argument("--reboot", **_BOOLEAN_FLAG)
    reset.add_argument("--system-labels-to-wipe")
    config = verb("config").add_subparsers(dest="action", required=True)
    config.add_parser("info", allow_abbrev=False).add_argument("--talosconfig")
    new = config.add_parser("new", allow_abbrev=False)
    new.add_argument("--roles")
    new.add_argument("path", nargs="?")
    etcd = verb("etcd").add_subparsers(dest="action", required=True)
    for name in ("defrag", "members", "status"):
        etcd.add_parser(name, allow_abbrev=False)
    etcd.add_parser("snapshot", allow_abbrev=False).add_argument("path")
    etcd.add_parser("remove-member", allow_abbrev=False).add_argument("id")
    etcd.add_parser("alarm", allow_abbrev=False).add_argument("alarm", choices=("list", "disarm"))
    return parser
