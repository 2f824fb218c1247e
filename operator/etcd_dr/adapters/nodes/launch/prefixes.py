"""Programs that run the rest of their command line: env(1), nice(1) and the like, and container runtimes.

An option that is not listed here could change the environment or the file system, so it raises `Untraceable`.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from etcd_dr.adapters.nodes.launch.values import UNKNOWN, LaunchCommand, Untraceable, printable

CONTAINER_RUNTIMES = ("docker", "podman", "nerdctl")


@dataclass(frozen=True, slots=True)
class _Syntax:
    """A program's options without and with a value, and the number of operands before the command."""

    switches: str = ""
    options: str = ""
    operands: int = 0


_PREFIXES = {
    "env": _Syntax("- -i --ignore-environment", "-u --unset -C --chdir"),
    "nice": _Syntax("", "-n --adjustment"),
    "ionice": _Syntax("-t --ignore", "-c --class -n --classdata"),
    "chrt": _Syntax("-b -f -i -o -r -R --batch --fifo --idle --other --rr --reset-on-fork", operands=1),
    "taskset": _Syntax("-a -c --all-tasks --cpu-list", operands=1),
    "numactl": _Syntax("-l --localalloc", "-i -m -N -C -p --interleave --membind --cpunodebind --physcpubind"),
    "prlimit": _Syntax("--nofile --nproc --memlock --core --as"),
    "nohup": _Syntax(),
    "setsid": _Syntax("-f -w --fork --wait"),
    "stdbuf": _Syntax("", "-i -o -e --input --output --error"),
    "timeout": _Syntax("--foreground --preserve-status", "-k -s --kill-after --signal", operands=1),
    "flock": _Syntax("-n -x -e -o -F --nonblock --exclusive --close --no-fork", "-w --timeout", operands=1),
    "setpriv": _Syntax("--init-groups --clear-groups --keep-groups --no-new-privs", "--reuid --regid --inh-caps"),
    "runuser": _Syntax("", "-u --user -g --group"),
    "sudo": _Syntax("-E -H -n", "-u --user -g --group"),
    "gosu": _Syntax(operands=1),
    "su-exec": _Syntax(operands=1),
    "chpst": _Syntax("", "-u -o -n"),
    "tini": _Syntax("-g -s"),
    "dumb-init": _Syntax(),
    "systemd-cat": _Syntax("", "-t -p --identifier --priority"),
}
_CONTAINER_RUN = _Syntax(
    "-d -i -t -it --detach --interactive --tty --rm --init --privileged --read-only --replace --no-healthcheck",
    "-v --volume --mount --tmpfs -e --env --env-file -w --workdir --entrypoint --name --net --network -p --publish "
    "--restart -u --user -m --memory --cpus --cpu-shares --blkio-weight --oom-score-adj --ulimit -h --hostname -l "
    "--label --log-driver --log-opt --cap-add --cap-drop --security-opt --pull --cidfile --conmon-pidfile --cgroups "
    "--sdnotify --stop-timeout --stop-signal --add-host --dns --ip --pid --ipc --uts --userns --cgroup-parent",
)


def without_prefix(command: LaunchCommand) -> LaunchCommand | None:
    """Return the command that a prefix runs, or None if the program is not a prefix."""
    syntax = _PREFIXES.get(command.name)
    if syntax is None:
        return None
    arguments = command.words[1:]
    if command.name == "nice" and arguments and re.fullmatch(r"--?\d+", arguments[0]):
        arguments = arguments[1:]
    options, words = _split_options(command.name, arguments, syntax)
    environment = dict(command.environment)
    directory = command.directory
    if command.name == "sudo":  # the sudoers file determines which variables are kept
        environment = dict.fromkeys(environment, UNKNOWN)
    if command.name == "env":
        for option, value in options:
            if option in ("-u", "--unset"):
                environment.pop(value, None)
            elif option in ("-C", "--chdir"):
                directory = command.absolute(value)
            else:
                environment.clear()
    while command.name in ("env", "sudo") and words and "=" in words[0]:
        name, _, value = words.pop(0).partition("=")
        if UNKNOWN in name:
            raise Untraceable(f"{command.name} sets variables that cannot be determined")
        environment[name] = value
    return replace(command, words=tuple(words[syntax.operands :]), environment=environment, directory=directory)


def in_container(command: LaunchCommand, read_file: Callable[[str], str]) -> LaunchCommand | None:
    """Return the command that `docker run` or an equivalent starts, or None for any other command.

    An image's own entrypoint and variables are unknown, so the command line must name the program.
    """
    if command.name not in CONTAINER_RUNTIMES or command.words[1:2] != ("run",):
        return None
    options, words = _split_options(f"{command.name} run", command.words[2:], _CONTAINER_RUN)
    if not words or words[0].startswith(UNKNOWN):
        raise Untraceable(f"the options of {command.name} run cannot be determined")
    from_files: list[str] = []
    assignments: list[str] = []
    mounts: dict[str, str] = {}
    directory = UNKNOWN
    image = words.pop(0)
    for option, value in options:
        if option == "--env-file":
            lines = map(str.lstrip, read_file(command.absolute(value)).splitlines())
            from_files += [line for line in lines if line and not line.startswith("#")]
        elif option in ("-e", "--env"):
            assignments.append(value)
        elif option in ("-w", "--workdir"):
            directory = value
        elif option == "--entrypoint":
            words.insert(0, value)
        elif option in ("-v", "--volume", "--mount", "--tmpfs"):
            source, target = _parse_mount(option, value)
            mounts[posixpath.normpath(target)] = source if source.startswith("/") else UNKNOWN
    if not words or words[0].startswith("-"):
        raise Untraceable(f"the entrypoint of the image {printable(image)} is unknown")
    return LaunchCommand(tuple(words), _container_environment(command, [*from_files, *assignments]), directory, mounts)


def _container_environment(command: LaunchCommand, assignments: Sequence[str]) -> dict[str, str]:
    environment = {}
    for name, equals, value in (assignment.partition("=") for assignment in assignments):
        if UNKNOWN in name or "*" in name:
            raise Untraceable(f"{command.name} run sets variables that cannot be determined")
        if equals or name in command.environment:
            environment[name] = value if equals else command.environment[name]
    return environment


def _parse_mount(option: str, value: str) -> tuple[str, str]:
    """Return the source and the target of a mount. Only a bind mount has an absolute path as its source."""
    if option == "--mount":
        fields = dict(field.partition("=")[::2] for field in value.split(","))
        source = fields.get("source") or fields.get("src", "")
        target = fields.get("target") or fields.get("destination") or fields.get("dst", "")
    elif option == "--tmpfs" or ":" not in value:
        source, target = "", value.partition(":")[0]
    else:
        source, target = value.split(":")[:2]
    if UNKNOWN in target:
        raise Untraceable("the container has a mount that cannot be determined")
    return source, target


def _split_options(program: str, arguments: Sequence[str], syntax: _Syntax) -> tuple[list[tuple[str, str]], list[str]]:
    options = []
    words = list(arguments)
    while words and words[0].startswith("-"):
        word = words.pop(0)
        if word == "--":
            break
        name, equals, value = word.partition("=")
        if name in syntax.switches.split() or (equals and name.startswith("--") and name in syntax.options.split()):
            options.append((name, value))
        elif word in syntax.options.split() and words:
            options.append((word, words.pop(0)))
        elif word[:2] in syntax.options.split():
            options.append((word[:2], word[2:].removeprefix("=")))
        else:
            raise Untraceable(f"etcd-dr cannot follow the option {printable(name)} of {program}")
    return options, words
