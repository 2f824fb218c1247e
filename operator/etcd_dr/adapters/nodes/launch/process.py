"""Reads the settings of a running etcd from /proc, and compares its open files with the expected directories."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from etcd_dr.adapters.nodes.inspection import NodeProbe
from etcd_dr.adapters.nodes.launch.trace import is_etcd
from etcd_dr.adapters.nodes.launch.values import LaunchCommand

_DELETED = " (deleted)"
_DATABASE = "/member/snap/db"
_CLOCK_TICK_SECONDS = 0.02  # /proc reports the uptime and the start time in hundredths of a second
_START_TIME_FIELD = 19  # proc(5), /proc/PID/stat, counted from the field after the command name

# Prints the process $1 and its descendants. A newline inside an argument is printed as \001.
_LIST_PROCESSES = r"""
tree=" $1 " pairs= previous=
for file in /proc/[0-9]*/stat; do
  read -r line < "$file" || continue
  set -- ${line##*) }
  pairs="$pairs ${line%% *}:$2"
done 2>/dev/null
while [ "$tree" != "$previous" ]; do
  previous=$tree
  for pair in $pairs; do
    case $tree in *" ${pair%:*} "*) ;; *" ${pair#*:} "*) tree="$tree${pair%:*} " ;; esac
  done
done
lines() { tr '\000\n' '\n\001' < "$1" | sed 's/^/=/'; }
section clock; cut -d ' ' -f 1 /proc/uptime; date +%s.%N
for pid in $tree; do
  section "words:$pid"; lines "/proc/$pid/cmdline"
  section "environment:$pid"; lines "/proc/$pid/environ" | grep '^=ETCD_'
  section "directory:$pid"; readlink "/proc/$pid/cwd"
  section "stat:$pid"; cat "/proc/$pid/stat"
  section "wal:$pid"; ls -l "/proc/$pid/fd" | grep '[0-9a-f]\{16\}\.wal'
done 2>/dev/null
"""

# Prints `same` or `other PATH` for each database and WAL file that is open. Arguments: DATA_DIR WAL_DIR PID. Without a
# PID, every etcd process is checked. A deleted file no longer has a path on the host, so only its name is compared.
_COMPARE_OPEN_FILES = """\
resolved() { readlink -m -- "$1" 2>/dev/null || readlink -f -- "$1" 2>/dev/null || printf '%s\\n' "$1"; }
snap=$(resolved "$1/member/snap") wal=$(resolved "${2:-$1/member/wal}") pids=$3
if [ -z "$pids" ]; then
  for entry in /proc/[0-9]*; do
    read -r name < "$entry/comm" && case $name in etcd*) pids="$pids ${entry#/proc/}" ;; esac
  done 2>/dev/null
fi
for pid in $pids; do
  section "process:$pid"
  ls -l "/proc/$pid/fd" 2>/dev/null | sed -n -e '/\\.tmp\\//d' -e 's/^.* \\([0-9][0-9]*\\) -> \\//\\1 \\//p' |
  while read -r number link; do
    path=${link% (deleted)}
    case $path in */member/snap/db) expected=$snap/db ;; *.wal) expected=$wal/${path##*/} ;; *) continue ;; esac
    if [ "/proc/$pid/fd/$number" -ef "$expected" ] || [ "$link" = "$expected (deleted)" ]; then echo same
    elif [ "$(readlink "/proc/$pid/fd/$number")" = "$link" ]; then printf 'other %s\\n' "$link"
    fi
  done
done
"""
_MODIFICATION_TIMES = """\
for file in "$@"; do
  if [ -f "$file" ]; then stat -L -c '%.3Y %n' -- "$file" 2>/dev/null || stat -L -c '%Y %n' -- "$file"; fi
done
"""


@dataclass(frozen=True, slots=True)
class RunningEtcd:
    """A running etcd. `started_at` is a Unix time on the node's clock."""

    pid: int
    command: LaunchCommand
    started_at: float


def find_etcd_processes(probe: NodeProbe, root_pid: int) -> list[RunningEtcd]:
    """Return the etcd processes among a process and its descendants."""
    sections = probe.query(_LIST_PROCESSES, str(root_pid))
    processes = []
    for pid, _ in sections.with_prefix("words:"):
        words, assignments = (
            [line[1:].replace("\1", "\n") for line in sections.lines(f"{name}:{pid}")]
            for name in ("words", "environment")
        )
        directory = (sections.text(f"directory:{pid}") or "").removesuffix(_DELETED)
        command = LaunchCommand(tuple(words), dict(word.partition("=")[::2] for word in assignments), directory)
        if directory and (is_etcd(command) or sections.text(f"wal:{pid}")):
            with suppress(ValueError, IndexError):  # the process exited while it was read
                uptime, now = sections.lines("clock")
                ticks = (sections.text(f"stat:{pid}") or "").rpartition(")")[2].split()[_START_TIME_FIELD]
                age_seconds = float(uptime) - int(ticks) / 100
                started_at = float(now.rstrip("%N")) - age_seconds + _CLOCK_TICK_SECONDS
                processes.append(RunningEtcd(int(pid), command, started_at))
    return processes


def find_unexpected_file(probe: NodeProbe, *, data_dir: str, wal_dir: str | None, pid: int | None) -> str:
    """Return a database or WAL file that etcd has open outside the given directories, or an empty string.

    Pass None as `pid` if the process is unknown, as in a container. Any etcd on the node that uses the directories is
    then accepted, and so is a deleted database, because its path on the host cannot be determined.
    """
    sections = probe.query(_COMPARE_OPEN_FILES, data_dir, wal_dir or "", str(pid or ""))
    unexpected = []
    for _, text in sections.with_prefix("process:"):
        others = [line.removeprefix("other ") for line in text.splitlines() if line.startswith("other ")]
        if (text.strip() and not others) or (pid is None and any(path.endswith(_DELETED) for path in others)):
            return ""
        unexpected += sorted(others, key=lambda path: _DATABASE not in path)
    return next(iter(unexpected), "")


def find_newer_file(probe: NodeProbe, paths: Iterable[str], *, than: float) -> str:
    """Return one of the files that were modified after the given time, or an empty string."""
    for line in probe.output(_MODIFICATION_TIMES, *paths).decode().splitlines():
        modified_at, _, path = line.partition(" ")
        with suppress(ValueError):
            if float(modified_at) > than:
                return path
    return ""
