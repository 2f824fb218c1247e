"""Reduces the traced etcd commands to one set of settings, and finds a way to add the settings for joining a cluster."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from etcd_dr.adapters.etcd_settings import EtcdConfigFile, EtcdSettings, JoinSettings, variable_name
from etcd_dr.adapters.nodes.launch.trace import Host, Trace, trace
from etcd_dr.adapters.nodes.launch.values import UNKNOWN, LaunchCommand, Untraceable
from etcd_dr.domain.nodes.etcd import LaunchConfig, parse_flags

_FLAG_WITH_VALUE = re.compile(r"--?(name|initial-cluster[\w-]*|[\w-]+-(urls|file|dir|interval|timeout|count|bytes))")
_EXAMPLE_MEMBERS = {"example": ("http://example.invalid:2380",)}


@dataclass(frozen=True, slots=True)
class EtcdStart:
    """An etcd command and its settings. `launch` contains host paths, and is None if --config-file is unreadable."""

    command: LaunchCommand
    settings: EtcdSettings
    launch: LaunchConfig | None


def resolve_start(
    traced: Trace,
    *,
    read_config: Callable[[str], bytes],
    files: Mapping[str, str],
    host_path: Callable[[LaunchCommand, str], str] = LaunchCommand.host_path,
) -> EtcdStart:
    """Return the settings with which etcd starts.

    Raises Untraceable unless every setting that a restore depends on is known and is the same in all traced commands.
    Other settings are omitted if they are unknown. `files` maps the path of each startup file to its contents.
    """
    if not traced.starts:
        raise Untraceable("the start command does not run etcd")
    starts = [_resolve(command, traced, read_config, files, host_path) for command in traced.starts]
    if unreadable := next((start for start in starts if start.launch is None), None):
        return unreadable
    required = [_required_settings(start.launch) for start in starts if start.launch is not None]
    for name, value in required[0].items():
        if any(UNKNOWN in other[name] or other[name] != value for other in required):
            raise Untraceable(f"the value of --{name} cannot be determined from the start command")

    start = max(starts, key=lambda start: bool(start.launch and start.launch.forces_new_cluster))
    flags = start.settings.flags
    environment = start.settings.environment
    if len(starts) == 1 and UNKNOWN not in "".join([*flags.values(), *environment.values()]):
        return start
    known = replace(
        start.command,
        words=(start.command.words[0], *(f"--{name}={value}" for name, value in flags.items() if UNKNOWN not in value)),
        environment={name: value for name, value in environment.items() if UNKNOWN not in value},
    )
    uncertainty = "the start command computes some of etcd's settings when it runs"
    return _resolve(known, traced, read_config, files, host_path, uncertainty=uncertainty)


def _resolve(
    command: LaunchCommand,
    traced: Trace,
    read_config: Callable[[str], bytes],
    files: Mapping[str, str],
    host_path: Callable[[LaunchCommand, str], str],
    *,
    uncertainty: str = "",
) -> EtcdStart:
    for previous, word in zip(command.words, command.words[1:], strict=False):
        if UNKNOWN in word.partition("=")[0] and not _FLAG_WITH_VALUE.fullmatch(previous):
            raise Untraceable("the start command passes flags to etcd that cannot be determined")
    settings = _settings_of(command, uncertainty=uncertainty)
    if settings.config_file:
        path = host_path(command, settings.config_file)
        if UNKNOWN in path:
            raise Untraceable("the value of --config-file cannot be determined from the start command")
        if path in traced.written_files:
            raise Untraceable(f"the start script generates {path}")
        config = EtcdConfigFile.from_script_output(path, read_config(path))
        settings = replace(settings, config=config)
        files = {**files, path: config.text}
    if not settings.knows_data_dir and settings.config_fault is not None:
        return EtcdStart(command, settings, None)
    wal_dir = settings.get("wal-dir")
    launch = settings.launch(
        data_dir=host_path(command, settings.launch().data_dir),
        wal_dir=host_path(command, wal_dir) if wal_dir else None,
        files=files,
    )
    return EtcdStart(command, settings, launch)


def _settings_of(command: LaunchCommand, *, uncertainty: str = "") -> EtcdSettings:
    variables = {name: value for name, value in command.environment.items() if name.startswith("ETCD_")}
    return EtcdSettings(command.words[1:], variables, uncertainty=uncertainty)


def _required_settings(launch: LaunchConfig) -> dict[str, str]:
    return {
        "config-file": launch.config_file,
        "data-dir": launch.data_dir,
        "wal-dir": launch.wal_dir or "",
        "name": launch.member_name,
        "initial-advertise-peer-urls": ",".join(launch.peer_urls),
        "advertise-client-urls": ",".join(launch.client_urls),
    }


def find_join_settings(
    command: LaunchCommand, host: Host, settings: EtcdSettings, members: Mapping[str, Sequence[str]]
) -> JoinSettings | None:
    """Return the arguments and variables to add to `command` so that etcd joins a cluster, or None if none would work.

    A shell or a script may drop either, so each option is traced to check that etcd receives it.
    """
    preferred = settings.join_settings(members)
    variables = {variable_name(name): value for name, value in parse_flags(preferred.flags).items()}
    expected = {**preferred.environment, **variables}
    for option in (preferred, JoinSettings((), expected)):
        changed = replace(
            command, words=(*command.words, *option.flags), environment={**command.environment, **option.environment}
        )
        with suppress(Untraceable):
            starts = trace(changed, host).starts
            if starts and all(_receives(start, expected) for start in starts):
                return option
    return None


def join_problem(command: LaunchCommand, host: Host, settings: EtcdSettings) -> str:
    """Return the reason why etcd cannot be made to join a cluster, or an empty string if it can."""
    if settings.config_file:  # the file is edited instead
        return ""
    if problem := replace(settings, uncertainty="").problem:
        return problem
    if find_join_settings(command, host, settings, _EXAMPLE_MEMBERS) is not None:
        return ""
    return (
        "the start command may not pass additional flags or environment variables on to etcd (start etcd directly, or "
        'from a shell script with `exec etcd ... "$@"`)'
    )


def _receives(start: LaunchCommand, expected: Mapping[str, str]) -> bool:
    flags = {variable_name(name): value for name, value in parse_flags(start.words[1:]).items()}
    for name, value in expected.items():
        if name in flags and start.environment.get(name):  # etcd rejects a setting that is given in both forms
            return False
        if flags.get(name, start.environment.get(name, "")) != value:
            return False
    return True
