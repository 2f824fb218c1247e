"""Reads a node, for a recovery or for the doctor: short scripts that only read, and what their answers mean.

- To the doctor a node that hangs is evidence too: what it answered before is kept, and the question that it hung at is
  named. To a recovery it is an error.
- `section NAME` begins an answer, `asked NAME COMMAND...` runs a command under `bounded` and notes its status, and
  apart from the answer what it said on standard error: healthy programs warn there. The mark that begins these lines is
  a random word of this run, so that no file's content can be taken for one.
- What may hang (container runtime, systemd's bus, a disk) is asked last and has a deadline of its own.
- What cannot be read on one node says nothing about the next question, so `set -e` is off. Keys are never read.
"""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from etcd_dr.adapters.platforms.data_directory import path_status
from etcd_dr.adapters.platforms.settings import EtcdSettings
from etcd_dr.adapters.platforms.shell import LOG_LINES, Visit
from etcd_dr.domain.health.observation import ClockReading
from etcd_dr.domain.nodes.etcd import Launch
from etcd_dr.domain.nodes.report import HostCertificate, NodeReport, UnitState
from etcd_dr.errors import Failure, NodeError, NodeUnreachable

CLIENT_FLAGS = ("etcd-cafile", "etcd-certfile", "etcd-keyfile")
"""kube-apiserver's flags for its way to etcd."""
_FILE_FLAGS = ("cert-file", "key-file", "trusted-ca-file", "peer-cert-file", "peer-key-file", "peer-trusted-ca-file")
_AUTHORITIES = ("trusted-ca-file", "peer-trusted-ca-file", "etcd-cafile")
_LISTENS = "0A"  # include/net/tcp_states.h, TCP_LISTEN
_HOLDER = re.compile(r":(\d+)\s+\S+\s+users:\(\(\"([^\"]+)\"")
_MOST_BYTES = 4 << 20
_LEAST_SECONDS = 0.2

_BEGIN = """\
set +eu
mark=$1 seconds=$2
shift 2
section() { printf '\\n%s %s\\n' "$mark" "$1"; }
asked() {
  name=$1
  shift
  section "$name"
  { errors=$(bounded "$@" </dev/null 2>&1 >&3 3>&-); status=$?; } 3>&1
  section "errors:$name"; printf '%s\\n' "$errors"
  section "status:$name"; printf '%s\\n' "$status"
}
seen() { stat -c '%F|%u|%g|%a|%s|%n' -- "$1" 2>/dev/null || printf '|0|0|0|0|%s\\n' "$1"; }
"""

_MACHINE = """\
section clock; date +%s
section sudo; printf '%s\\n' "${SUDO_USER:-}"
section hostname; hostname 2>/dev/null || cat /proc/sys/kernel/hostname
"""
_MACHINE_FOR_DOCTOR = """\
section swaps; cat /proc/swaps 2>/dev/null
section sockets; cat /proc/net/tcp /proc/net/tcp6 2>/dev/null
"""

# Not for a script that may keep its arguments from etcd (settings.py, hidden_by): that one would start etcd.
PRINT_VERSION = 'bounded "$1" --version\n'

# Files that settings are made in: each argument may be a pattern, as in a unit's EnvironmentFile.
_FILES = """\
for name in "$@"; do
  for file in $name; do
    section "path"; printf '%s\\n' "$file"
    section file
    if [ -f "$file" ]; then head -c 262144 -- "$file"; fi
  done
done
"""

# The files that etcd is started with, and who listens.
_STARTED_WITH = """\
for file in "$@"; do
  section "file:$file"
  seen "$file"
  case $file in *.key|*-key.pem) continue ;; esac
  if [ -f "$file" ]; then section "certificate:$file"; head -c 65536 -- "$file"; fi
done
asked holders ss -Hltnp
"""


@dataclass(frozen=True, slots=True)
class Answers:
    """Named answers in the order in which they came; a name may come several times. The last may be cut off."""

    answers: tuple[tuple[str, str], ...]

    @classmethod
    def read(cls, output: bytes, *, mark: str) -> Answers:
        """Return the answers; what comes before the first mark is skipped, as a login shell's greeting is."""
        found: list[tuple[str, list[str]]] = []
        for line in output.decode(errors="replace").split("\n"):
            word, _, name = line.partition(" ")
            if word == mark:
                found.append((name, []))
            elif found:
                found[-1][1].append(line)
        return cls(tuple((name, "\n".join(lines)) for name, lines in found))

    def text(self, name: str) -> str | None:
        """Return the first answer of that name without the space around it; None where it was not given."""
        return next(iter(self.all(name)), None)

    def all(self, name: str) -> tuple[str, ...]:
        return tuple(text.strip() for known, text in self.answers if known == name)

    def lines(self, name: str) -> tuple[str, ...]:
        return tuple(line for line in (self.text(name) or "").splitlines() if line.strip())

    def below(self, prefix: str) -> Iterator[tuple[str, str]]:
        """Yield the answers whose name begins with a prefix, without it."""
        for name, text in self.answers:
            if name.startswith(prefix):
                yield name.removeprefix(prefix), text

    def status(self, name: str) -> int | None:
        """Return how an asked command ended; None where it did not."""
        text = self.text(f"status:{name}") or ""
        return int(text) if text.isdigit() else None


class Probe:
    """Asks one node, script after script. After a failure nothing more is asked.

    `is_for_doctor`: more is asked, and a failure is kept with `silent_at`, the question that the node fell silent at; a
    recovery gets it as the error that it is. `now` returns our Unix time.
    """

    def __init__(
        self,
        visit: Visit,
        *,
        is_for_doctor: bool,
        now: Callable[[], float] = time.time,
    ) -> None:
        self.is_for_doctor = is_for_doctor
        self._visit = visit
        self._seconds_per_command = max(1, round(visit.seconds_left / 4))
        self._now = now
        self._asked_at: float | None = None  # before the first script was sent, login included
        self._answered_at: float | None = None  # when its first answer was whole
        self.failure: Failure | None = None
        self.silent_at = ""

    def ask(self, script: str, *arguments: str) -> Answers:
        """Return what was answered, which is less than everything where the node fell silent. Raises
        NodeError for a recovery."""
        if self.failure is not None:
            return Answers(())
        self._asked_at = self._asked_at or self._now()
        mark = f"etcd-dr-{secrets.token_hex(8)}"
        output = bytearray()

        def write(chunk: bytes) -> None:
            if len(output) < _MOST_BYTES:
                output.extend(chunk)
            if self._answered_at is None and output.count(mark.encode()) > 1:  # the second answer begins
                self._answered_at = self._now()

        try:
            if self._visit.seconds_left < _LEAST_SECONDS:
                raise NodeUnreachable("the deadline passed before the node could be queried", subject=self._visit.node)
            whole = f"{_BEGIN}{script}exit 0\n"  # what the last command ended with is no answer
            self._visit.run(whole, mark, str(self._seconds_per_command), *arguments, write=write)
        except NodeError as error:
            if not self.is_for_doctor:
                raise
            self.failure = Failure.of(error)
        answers = Answers.read(bytes(output), mark=mark)
        if self.failure is not None and answers.answers:
            self.silent_at = answers.answers[-1][0].partition(":")[0]
        return answers

    def read_files(self, *names: str) -> dict[str, str]:
        """Return the texts of files by path, in the order in which they were named; a name may be a pattern."""
        if not names:
            return {}
        answers = self.ask(_FILES, *names)
        return dict(zip(answers.all("path"), answers.all("file"), strict=False))

    def output(self, script: str, *arguments: str) -> bytes:
        """Return what a script prints; nothing where the node fell silent."""
        return (self.ask(f"section output\n{script}", *arguments).text("output") or "").encode()

    def log(self, script: str, name: str) -> tuple[str, ...]:
        """Return the end of a log; $1 of the script is a name, $2 the number of lines. A recovery
        does without one that cannot be read."""
        with suppress(NodeError):
            return tuple(self.output(script, name, str(LOG_LINES)).decode().splitlines()[-LOG_LINES:])
        return ()

    def begin(self, script: str, *arguments: str) -> tuple[Answers, NodeReport]:
        """Ask the first questions, and return the answers with what they tell of the machine."""
        answers = self.ask(f"{_MACHINE}{_MACHINE_FOR_DOCTOR if self.is_for_doctor else ''}{script}", *arguments)
        return answers, NodeReport(
            name=self._visit.node,
            place=self._visit.shell.place,
            login=self._visit.shell.login,
            needs_sudo=bool(answers.text("sudo")),
            hostname=answers.text("hostname") or "",
            clock=self._clock_reading(answers.text("clock") or ""),
            has_swap=len(answers.lines("swaps")) > 1,  # /proc/swaps has a line of names, and one for each device in use
            fences=answers.lines("fences"),
            listening=_listening(answers.lines("sockets")),
        )

    def with_data(
        self, seen: NodeReport, look: Callable[..., NodeReport], *, client_files: Mapping[str, str] | None = None
    ) -> NodeReport:
        """Return the report with the data directory that etcd is set up with; for the doctor also
        with the files that it is started with.

        `look` is that of the service, `client_files` are those of kube-apiserver for its way to etcd, by flag.
        """
        if (etcd := seen.etcd) is None:
            return seen
        if self.is_for_doctor:
            seen = self._with_files(seen, etcd.settings, client_files or {})
        if self.failure is not None:
            return seen
        try:
            return look(seen, etcd, is_for_doctor=self.is_for_doctor)
        except NodeError as error:
            if not self.is_for_doctor:
                raise
            self.failure = Failure.of(error)
            self.silent_at = "its data"
            return seen

    def _with_files(self, seen: NodeReport, settings: Mapping[str, str], client_files: Mapping[str, str]) -> NodeReport:
        named = dict(client_files)
        # A relative one is below etcd's working directory, not below ours: it would seem to be missing.
        named |= {flag: path for flag in _FILE_FLAGS if (path := settings.get(flag, "")).startswith("/")}
        answers = self.ask(_STARTED_WITH, *dict.fromkeys(named.values()))
        holders = answers.lines("holders") if answers.status("holders") == 0 else ()  # ss(8) may be missing
        return replace(
            seen,
            files=tuple(
                path_status(line) for _, text in answers.below("file:") for line in text.splitlines() if "|" in line
            ),
            holders={int(match[1]): match[2] for line in holders if (match := _HOLDER.search(line))},
            certificates=tuple(
                certificate
                for path, text in answers.below("certificate:")
                for flag in (*_FILE_FLAGS, *CLIENT_FLAGS)
                if named.get(flag) == path
                for certificate in _certificates_of(path, text, flag)
            ),
        )

    def _clock_reading(self, text: str) -> ClockReading | None:
        """Return how far the node's clock is ahead of ours: it gave whole seconds, somewhere between
        two times of ours."""
        if not text.isdigit() or self._asked_at is None or self._answered_at is None:
            return None
        return ClockReading.between(int(text), asked_at=self._asked_at, answered_at=self._answered_at, unit_seconds=1)


def printed_version(printed: bytes) -> str | None:
    """Return etcd's version from what PRINT_VERSION prints; None where it prints something else."""
    return printed.decode(errors="replace").partition("\n")[0].rpartition(" ")[2].strip() or None


def with_setup(seen: NodeReport, settings: EtcdSettings, launch: Launch | None) -> NodeReport:
    """Return the report with what etcd is started with, or why that is not known."""
    if launch is None:
        return replace(seen, why_unknown=settings.why_unknown, config_fault=settings.config_fault)
    return replace(seen, etcd=launch)


def unit_state(name: str, text: str | None) -> UnitState | None:
    """Return a unit from `systemctl show`; None where systemd did not answer."""
    pairs = dict(line.partition("=")[::2] for line in (text or "").splitlines() if "=" in line)
    if "LoadState" not in pairs:
        return None
    restarts = pairs.get("NRestarts", "")
    return UnitState(
        name=name,
        exists=pairs["LoadState"] not in ("", "not-found"),
        active=pairs.get("ActiveState", ""),
        result=pairs.get("Result", ""),
        restarts=int(restarts) if restarts.isdigit() else 0,
    )


def _listening(lines: tuple[str, ...]) -> frozenset[int] | None:
    """Return the ports that something listens on, from /proc/net/tcp and tcp6; None where they did not come."""
    sockets = [words for line in lines if len(words := line.split()) > 3 and words[3] == _LISTENS]
    return frozenset(int(words[1].rpartition(":")[2], 16) for words in sockets) if lines else None


def _certificates_of(path: str, text: str, flag: str) -> Iterator[HostCertificate]:
    # Slow to load, and only the doctor reads certificates of nodes.
    from cryptography import x509  # noqa: PLC0415

    from etcd_dr.adapters.connections import extensions_of  # noqa: PLC0415

    try:
        loaded = x509.load_pem_x509_certificates(text.encode())
    except ValueError:
        return
    is_authority = flag in _AUTHORITIES
    for certificate in loaded if is_authority else loaded[:1]:
        key_id, issuer_key_id, names = extensions_of(certificate)
        yield HostCertificate(
            path=path,
            flag=flag,
            subject=certificate.subject.rfc4514_string(),
            not_before=certificate.not_valid_before_utc,
            not_after=certificate.not_valid_after_utc,
            names=frozenset(names),
            key_id=key_id,
            issuer_key_id=issuer_key_id,
            is_authority=is_authority,
        )
