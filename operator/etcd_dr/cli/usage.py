"""Converts click's usage errors to etcd-dr errors, adding a hint if an option belongs to another tool."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise

import click

from etcd_dr.cli.aliases import KEYGEN_HINT, OUTPUT_FLAGS, expand_alias
from etcd_dr.cli.command import Command, Group, load_command
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint

OPTION_HINTS: Mapping[str, str] = {
    "--insecure-transport": (
        "Specify the scheme in the endpoint: http://HOST:2379 without TLS, or https://HOST:2379 with TLS."
    ),
    **dict.fromkeys(
        ("--keepalive-time", "--keepalive-timeout"),
        "Omit this option. etcd-dr monitors every connection that is in use.",
    ),
    "--password": "Specify the password with --password-file FILE, or set ETCDCTL_PASSWORD.",
    "--password-command": "To decrypt snapshots, specify an age identity with --identity FILE.",
    **dict.fromkeys(("--debug", "--verbose", "--v", "-v"), "For debug output, use --log-level debug."),
    "--hex": "Omit this option. etcd-dr escapes binary data in tables, and encodes it in base64 with -o json.",
    **dict.fromkeys(("--json", "--no-headers", "--short"), "For machine-readable output, use -o json."),
    **dict.fromkeys(("--no-color", "--color"), "To disable colors, set NO_COLOR=1."),
    "--insecure": "To skip the verification of the members' certificates, use --insecure-skip-tls-verify.",
    "-c": "To specify the configuration file, use --config FILE.",
    "-e": "To specify the members, use --endpoints URLS.",
}

_NAMESPACE_FLAGS = ("--namespace", "-n", "--all-namespaces", "-A")
_FILTER_FLAGS = ("--host", "--tag", "--selector", "-l")
_FOREIGN_FORMATS = ("name", "jsonpath", "custom-columns", "go-template", "template", "fields", "simple", "protobuf")
_CLUSTER_COMMANDS = ("snapshot", "recover", "restore", "drill", "upgrade", "status", "members", "doctor")
_COMMANDS_THAT_USE_THE_CONFIGURATION = (
    "status objectives",
    "status report",
    "snapshot verify-external",
    "recover kit",
    "config",
    "operator notify",
)
_TO_FILE = "To specify the output file, use --to FILE."
_DESTINATION_HINTS: Mapping[str, str] = {
    **dict.fromkeys(("snapshot download", "config keygen"), _TO_FILE),
    "snapshot save": hint("To save the snapshot to a file, run:", ShellCommand("etcd-dr snapshot save FILE")),
    "status report": "To specify the output directory, use --to DIRECTORY.",
    "recover plan": "To save the plan to a file, add `-o json > NEW-FILE`.",
}
_STATEFULSET = "If etcd runs in a StatefulSet, specify it with --statefulset NAMESPACE/NAME."
_OPERATOR_POD = hint(
    "To use the operator's configuration, run the command in the operator's pod. For example:",
    ShellCommand("kubectl -n NAMESPACE exec deployment/etcd-dr -- etcd-dr status"),
)
_RESTORES_EVERYTHING = "`etcd-dr restore` replaces the data of the entire cluster."
_COMMAND_HINTS: Sequence[tuple[Sequence[str], Sequence[str], str]] = (
    (
        ["keys get", "keys history"],
        ["--prefix", "--from-key", "--all"],
        hint(
            "This command reads a single key. To print the keys under a prefix with their values, run:",
            ShellCommand("etcd-dr keys list --prefix PREFIX --show-values"),
        ),
    ),
    (["keys"], ["--rev"], "To read the keys at a revision, use --at-revision N."),
    (["keys"], ["--keys-only"], "Omit this option. `keys list` hides the values unless you specify --show-values."),
    (["keys"], _NAMESPACE_FLAGS, "To select keys, use --prefix PREFIX. For Kubernetes objects, use `etcd-dr objects`."),
    (["objects"], ["--prefix"], hint("To select etcd keys by prefix, see:", ShellCommand("etcd-dr keys --help"))),
    (
        ["restore"],
        ["--prefix"],
        hint(
            f"{_RESTORES_EVERYTHING} To restore the deleted keys under one prefix, run:",
            ShellCommand("etcd-dr keys restore --prefix PREFIX --before-deletion"),
        ),
    ),
    (
        ["restore"],
        ["-n", "--namespace"],
        hint(
            f"{_RESTORES_EVERYTHING} To restore one namespace, run:",
            ShellCommand("etcd-dr objects restore -n NAMESPACE --before-deletion"),
        ),
    ),
    (
        ["restore"],
        ["--data-dir", "--target", "-t"],
        hint(
            f"{_RESTORES_EVERYTHING} To download a snapshot to a file, run:",
            ShellCommand("etcd-dr snapshot download --to FILE"),
        ),
    ),
    (_COMMANDS_THAT_USE_THE_CONFIGURATION, _NAMESPACE_FLAGS, _OPERATOR_POD),
    (_CLUSTER_COMMANDS, ["-n"], hint(_STATEFULSET, "To specify Talos nodes, use --talos-nodes IPS.", _OPERATOR_POD)),
    (_CLUSTER_COMMANDS, _NAMESPACE_FLAGS, hint(_STATEFULSET, _OPERATOR_POD)),
    (
        _CLUSTER_COMMANDS,
        ["--kubeconfig"],
        hint(_STATEFULSET, "Specify the kubeconfig for its pods with --pods-kubeconfig FILE.", _OPERATOR_POD),
    ),
    (
        ["snapshot list"],
        _FILTER_FLAGS,
        "To select a cluster, use --cluster NAME. To filter by other fields, use -o json with jq.",
    ),
    (["snapshot"], ["--host"], "To select a cluster, use --cluster NAME."),
    (
        ["config keygen"],
        ["-t"],
        "Omit this option. To generate a signing key instead of an encryption key, use --signing.",
    ),
    (["snapshot download"], ["-f"], hint(_TO_FILE, "To overwrite an existing file, use --overwrite.")),
    *(([words], ["--target", "--to", "-t", "-f"], advice) for words, advice in _DESTINATION_HINTS.items()),
    (["snapshot delete"], ["-f"], "To delete a protected snapshot, use --force. To skip the confirmation, use --yes."),
    (["config", "operator"], ["-f"], OPTION_HINTS["-c"]),
    (["version"], ["--client"], "Omit this option. The command prints only the local version."),
)
"""Hints to show if the user passes a flag that belongs to another tool.

Each entry is a tuple of (commands or command groups, flags, hint). The first matching entry is used.
"""


def usage_error(error: click.UsageError, context: click.Context, args: Sequence[str]) -> UsageError:
    command = context.command
    if not isinstance(command, Command):
        raise TypeError(command)
    if isinstance(error, click.NoSuchOption):
        advice = _unknown_option_hint(error.option_name, command, args)
        if advice:
            return UsageError(
                f"no such option for '{context.command_path}'", subject=error.option_name, next_step=advice
            )
    args = [part for word in args for part in (word.split("=", 1) if word.startswith("-") else [word])]
    message = error.format_message().removesuffix(".")
    see_help = hint("For usage, run:", ShellCommand(f"{context.command_path} --help"))
    return UsageError(message[:1].lower() + message[1:], next_step=hint(_value_hint(error, command, args), see_help))


def _unknown_option_hint(flag: str, command: Command, args: Sequence[str]) -> str:
    intended = _intended_command(command, args)
    option = intended.find_option(flag)
    if option is not None and not (flag == "-n" and _is_namespace_given_as_limit(option.opts, args)):
        return f"Specify {flag} after the command name `{intended.name}`."
    if flag == "-v" and intended.find_option("--verbose"):
        return "For more details, use --verbose."
    return _command_specific_hint(flag, intended.name) or OPTION_HINTS.get(flag, "")


def _intended_command(command: Command, args: Sequence[str]) -> Command:
    for index in range(len(args)):
        if isinstance(command, Group):
            for word in expand_alias(args[index:], group=command.name)[:3]:
                if not isinstance(command, Group) or word not in command.subcommands:
                    break
                command = load_command(f"{command.name} {word}".lstrip())
    return command


def _command_specific_hint(flag: str, name: str) -> str:
    for commands, flags, advice in _COMMAND_HINTS:
        if flag in flags and any(f"{name} ".startswith(f"{command} ") for command in commands):
            return advice
    return ""


def _value_hint(error: click.UsageError, command: Command, args: Sequence[str]) -> str:
    if command.name == "keys":
        return KEYGEN_HINT
    if isinstance(error, click.BadOptionUsage) and error.option_name == "--prefix":
        return (
            "Unlike in etcdctl, --prefix takes the prefix as its value, as in --prefix /app/. If you used a shell "
            "variable, check that it is set. To select all keys, use --all."
        )
    if isinstance(error, click.BadParameter):
        flags = error.param.opts if error.param is not None else []
        if "--output" in flags:
            return _output_hint(command, args)
        if _is_namespace_given_as_limit(flags, args):
            value = _value_of(args, "-n")
            return f"For this command, -n is short for --limit, as in --limit 5. Omit the namespace {value!r}."
        return ""
    # click has no class for extra arguments. A group that is also a command reports them as an unknown subcommand.
    if type(error) not in (click.UsageError, click.NoSuchCommand):
        return ""
    if command.name == "snapshot download" and not _value_of(args, "--to"):
        return _TO_FILE
    if _value_of(args, "--endpoints") and ":" in _value_of(args, _value_of(args, "--endpoints")):
        return "Separate the endpoints with commas: --endpoints URL,URL."
    return ""


def _is_namespace_given_as_limit(flags: Sequence[str], args: Sequence[str]) -> bool:
    return "--limit" in flags and "-n" in flags and _value_of(args, "-n")[:1].isalpha()


def _output_hint(command: Command, args: Sequence[str]) -> str:
    name = _value_of(args, *OUTPUT_FLAGS).partition("=")[0]
    if name.startswith(_FOREIGN_FORMATS) and "." not in name:
        return hint(
            "To extract single values, filter the JSON output. For example:",
            ShellCommand("etcd-dr snapshot list -o json | jq -r '.snapshots[].id'"),
        )
    return _DESTINATION_HINTS.get(command.name, "")


def _value_of(args: Sequence[str], *flags: str) -> str:
    values = [following for word, following in pairwise(args) if word in flags]
    return values[-1] if values else ""
