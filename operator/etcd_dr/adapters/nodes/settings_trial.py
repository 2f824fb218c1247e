"""Lets a node's own etcd judge its settings, by starting it as a new one-member cluster on scratch data.

The trial changes only the settings that would connect it to the real member: the directories, the ports, the peers and
the log. Each is changed in the form in which it was set, so etcd still notices a conflict between a flag and a variable.
The trial knows no other member, and no member or client knows its ports.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from etcd_dr.adapters.etcd_settings import DISABLED_BOOTSTRAP_SETTINGS, EtcdSettings, config_with, variable_name
from etcd_dr.adapters.nodes.script_files import load_script
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.domain.nodes.etcd import SettingsTrial
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.errors import NodeFault

_TRY_ETCD = load_script(__file__, "try_etcd")
_SCRATCH_PREFIX = "/tmp/etcd-dr-trial-"  # noqa: S108 - the script fails if the directory exists
_PEER_URL = "http://127.0.0.1:1"
_ANY_PORT = "http://127.0.0.1:0"
_CANNOT_EXECUTE = ("126", "127")
_DEPENDS_ON_SURROUNDINGS = re.compile("no such file|permission denied|cannot assign requested address", re.IGNORECASE)
_DISABLED_SETTINGS = {**DISABLED_BOOTSTRAP_SETTINGS, "force-new-cluster": "false", "enable-log-rotation": "false"}


@dataclass(frozen=True, slots=True)
class NextStart:
    """The program and the settings with which etcd will start. `owner` is `user:group`, or empty for root.

    `has_other_surroundings` is set if a container, a script or systemd may provide files, permissions or addresses that
    the trial lacks. `to_host_path` translates a path in etcd's container.
    """

    program: str
    settings: EtcdSettings
    directory: str = "/"
    owner: str = ""
    has_other_surroundings: bool = False
    to_host_path: Callable[[str], str] = str


def try_settings(start: NextStart, session: NodeSession) -> SettingsTrial:
    if start.settings.uncertainty:
        return SettingsTrial(None, start.settings.uncertainty)
    try:
        result, reason = _run(start, session)
        if result == "serving":
            return SettingsTrial(is_accepted=True)
        if result == "undecided":
            return SettingsTrial(None, "etcd did not become ready in time")
        if start.has_other_surroundings and _DEPENDS_ON_SURROUNDINGS.search(reason):
            return SettingsTrial(None, reason)
        # If etcd fails with its default settings too, the trial itself may be at fault.
        if (
            result not in _CANNOT_EXECUTE
            and _run(replace(start, settings=EtcdSettings((), {})), session)[0] != "serving"
        ):
            return SettingsTrial(None, reason)
    except NodeFault as error:
        return SettingsTrial(None, error.message)
    return SettingsTrial(is_accepted=False, reason=reason)


def _run(start: NextStart, session: NodeSession) -> tuple[str, str]:
    """Return the result of `try_etcd.sh`, and the error in etcd's log."""
    settings = start.settings
    scratch = f"{_SCRATCH_PREFIX}{secrets.token_hex(8)}"
    overrides = _isolating_overrides(settings, scratch)
    config = ""
    if settings.config is not None:
        config = config_with(settings.config.text.encode(), overrides)
        overrides = {"config-file": f"{scratch}/config"}
    else:
        files = {name: path for name, path in settings.launch().settings.items() if name.endswith("-file") and path}
        overrides |= {name: start.to_host_path(path) for name, path in files.items()}

    arguments, environment = _apply(overrides, settings)
    lines = [f"{name}={value}".replace("\n", " ") for name, value in environment.items()]
    body = "\n".join([*lines, "", config]).encode()
    output = session.run(
        _TRY_ETCD, scratch, start.directory, start.owner, start.program, *arguments, feed=lambda write: write(body)
    ).output
    result, *log = output.decode(errors="replace").splitlines()
    return result, collapse_whitespace(_find_error(log) or f"exit status {result}")


def _isolating_overrides(settings: EtcdSettings, scratch: str) -> dict[str, str]:
    overrides = {
        "data-dir": f"{scratch}/data",
        "initial-advertise-peer-urls": _PEER_URL,
        "initial-cluster": f"{settings.get('name') or 'default'}={_PEER_URL}",
        "listen-peer-urls": _ANY_PORT,
        "listen-client-urls": _ANY_PORT,
    }
    if not settings.get("listen-client-urls") and not settings.get("advertise-client-urls"):
        overrides["advertise-client-urls"] = _ANY_PORT  # etcd requires both or neither.
    for name in ("listen-peer-urls", "listen-client-urls", "listen-metrics-urls"):
        if urls := settings.get(name):
            overrides[name] = ",".join(dict.fromkeys(map(_with_any_port, urls.split(","))))
    replacements = {
        **_DISABLED_SETTINGS,
        "wal-dir": f"{scratch}/wal",
        "log-output": "stderr",
        "log-outputs": "stderr",
        "listen-client-http-urls": "http://127.0.0.2:0",  # It must differ from every client URL.
    }
    overrides |= {name: value for name, value in replacements.items() if settings.get(name)}
    if settings.get("initial-cluster-state") == "existing":
        overrides["initial-cluster-state"] = "new"
    if (settings.get("log-level") or "").lower() in ("warn", "error", "panic", "fatal"):
        overrides["log-level"] = "info"
    if _has_ordinary_timers(settings):
        overrides |= {"heartbeat-interval": "5", "election-timeout": "25"}
    return overrides


def _with_any_port(url: str) -> str:
    if url.strip().lower().startswith("unix"):  # etcd would replace the socket of the running member.
        return _ANY_PORT
    return re.sub(r":\d+\s*$", ":0", url)


def _has_ordinary_timers(settings: EtcdSettings) -> bool:
    """Return whether the wait for an election can be shortened. Any doubtful values are left for etcd to judge."""
    heartbeat = settings.get("heartbeat-interval") or "100"
    election = settings.get("election-timeout") or "1000"
    return heartbeat.isdecimal() and election.isdecimal() and 0 < 5 * int(heartbeat) <= int(election) <= 50_000


def _apply(overrides: Mapping[str, str], settings: EtcdSettings) -> tuple[list[str], dict[str, str]]:
    """Return etcd's arguments and variables. The original values are removed, so that etcd cannot fall back to them."""
    added = []
    environment = dict(settings.environment)
    for name, value in overrides.items():
        is_variable = bool(environment.get(variable_name(name)))
        if is_variable:
            environment[variable_name(name)] = value
        if name in settings.flags or not is_variable:
            added.append(f"--{name}={value}")

    kept = []
    may_be_value = False
    for argument in settings.arguments:
        is_flag = argument.startswith("-")
        is_overridden = is_flag and argument.lstrip("-").partition("=")[0] in overrides
        if not is_overridden and (is_flag or not may_be_value):
            kept.append(argument)
        may_be_value = is_overridden and "=" not in argument
    return added + kept, environment


def _find_error(log: Sequence[str]) -> str:
    """Return the cause of etcd's exit. The flag parser prints it before the usage, and a panic before the stack."""
    for previous, line in zip(["", *log], log, strict=False):
        if line.lower().startswith("usage"):
            return previous
    lines = [line for line in log if line.strip()]
    for line in reversed(lines):
        with suppress(ValueError, KeyError, TypeError):
            entry = json.loads(line)
            if entry["level"] in ("fatal", "panic") or "error" in entry:
                return str(entry.get("error") or f"{entry['msg']} {entry.get('environment-variable', '')}")
    return next((line for line in lines if line.startswith("panic: ")), lines[-1] if lines else "")
