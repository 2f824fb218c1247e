"""Runs read-only inspection scripts on a node and parses their output.

Scripts divide their output into named sections with two shell functions. `section NAME` starts a section. `asked NAME
COMMAND...` runs a command with a timeout, and records its exit status and standard error in separate sections, because
healthy programs also print warnings. Section headers start with a random marker, so file contents cannot be mistaken
for a header.

Commands that may hang (the container runtime, systemd, disk access) run last and have their own timeouts. `set -e` is
disabled so that one failed check does not prevent the others. Private keys never leave the node.
"""

from __future__ import annotations

import ipaddress
import re
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from etcd_dr.adapters.etcd_settings import EtcdSettings
from etcd_dr.adapters.nodes.certificate_files import parse_certificates
from etcd_dr.adapters.nodes.data_directory import parse_path_status
from etcd_dr.adapters.nodes.script_files import load_script
from etcd_dr.adapters.nodes.shell import LOG_LINES, NodeSession
from etcd_dr.domain.members.observation import ClockReading
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.nodes.report import HostCertificate, NodeReport, PathStatus, UnitState
from etcd_dr.errors import Failure, NodeError, NodeUnreachable

CLIENT_FLAGS = ("etcd-cafile", "etcd-certfile", "etcd-keyfile")
_FILE_FLAGS = ("cert-file", "key-file", "trusted-ca-file", "peer-cert-file", "peer-key-file", "peer-trusted-ca-file")
_TCP_LISTEN = "0A"  # include/net/tcp_states.h, TCP_LISTEN
_LISTENING_PROCESS = re.compile(r":(\d+)\s+\S+\s+users:\(\(\"([^\"]+)\"")
_MAX_OUTPUT_BYTES = 4 << 20
_MIN_QUERY_SECONDS = 0.2

_PROBE_PREAMBLE = """\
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

_HOST_INFO = """\
section clock; date +%s
section sudo; printf '%s\\n' "${SUDO_USER:-}"
section hostname; hostname 2>/dev/null || cat /proc/sys/kernel/hostname
"""
_DOCTOR_HOST_INFO = """\
section swaps; cat /proc/swaps 2>/dev/null
section sockets; cat /proc/net/tcp /proc/net/tcp6 2>/dev/null
"""

# Do not run this on a wrapper script that may drop its arguments (see `settings.wrapper_problem`), because the wrapper
# would start etcd.
PRINT_VERSION = 'bounded "$1" --version\n'

# Prints configuration files. Each argument may be a glob pattern, as in a systemd EnvironmentFile setting.
_READ_FILES = """\
for name in "$@"; do
  for file in $name; do
    section "path"; printf '%s\\n' "$file"
    section file
    if [ -f "$file" ]; then head -c 262144 -- "$file"; fi
  done
done
"""

_INSPECT_TLS_FILES = load_script(__file__, "tls_files")


@dataclass(frozen=True, slots=True)
class ScriptSections:
    """The named sections of a script's output, in order. Names may repeat, and the last section may be truncated."""

    entries: tuple[tuple[str, str], ...]

    @classmethod
    def parse(cls, output: bytes, *, marker: str) -> ScriptSections:
        """Split output into sections, skipping any text before the first marker, such as a login banner."""
        sections: list[tuple[str, list[str]]] = []
        for line in output.decode(errors="replace").split("\n"):
            word, _, name = line.partition(" ")
            if word == marker:
                sections.append((name, []))
            elif sections:
                sections[-1][1].append(line)
        return cls(tuple((name, "\n".join(lines)) for name, lines in sections))

    def text(self, name: str) -> str | None:
        return next(iter(self.all(name)), None)

    def all(self, name: str) -> tuple[str, ...]:
        return tuple(text.strip() for section_name, text in self.entries if section_name == name)

    def lines(self, name: str) -> tuple[str, ...]:
        return tuple(line for line in (self.text(name) or "").splitlines() if line.strip())

    def with_prefix(self, prefix: str) -> Iterator[tuple[str, str]]:
        for name, text in self.entries:
            if name.startswith(prefix):
                yield name.removeprefix(prefix), text

    def status(self, name: str) -> int | None:
        """Return the exit status of the named command, or None if it did not finish."""
        text = self.text(f"status:{name}") or ""
        return int(text) if text.isdigit() else None


class NodeProbe:
    """Runs a series of inspection scripts on one node.

    If a script fails, the probe normally raises NodeError. If `is_for_doctor` is true, the probe instead keeps the
    partial output, records the error in `failure` and `failed_section`, and skips all further scripts. If
    `reads_database` is false, the data directory is listed, but no database page is read.
    """

    def __init__(
        self,
        session: NodeSession,
        *,
        is_for_doctor: bool,
        reads_database: bool = True,
        now: Callable[[], float] = time.time,
    ) -> None:
        self.is_for_doctor = is_for_doctor
        self.reads_database = reads_database
        self._session = session
        self._seconds_per_command = max(1, round(session.seconds_left / 4))
        self._now = now
        self._requested_at: float | None = None  # taken before logging in to run the first script
        self._responded_at: float | None = None  # taken when the first section is complete
        self.failure: Failure | None = None
        self.failed_section = ""

    def query(self, script: str, *arguments: str) -> ScriptSections:
        if self.failure is not None:
            return ScriptSections(())
        self._requested_at = self._requested_at or self._now()
        marker = f"etcd-dr-{secrets.token_hex(8)}"
        output = bytearray()

        def write(chunk: bytes) -> None:
            if len(output) < _MAX_OUTPUT_BYTES:
                output.extend(chunk)
            if self._responded_at is None and output.count(marker.encode()) > 1:  # the second section has started
                self._responded_at = self._now()

        try:
            if self._session.seconds_left < _MIN_QUERY_SECONDS:
                raise NodeUnreachable(
                    "the deadline passed before the node could be queried", subject=self._session.node
                )
            full_script = f"{_PROBE_PREAMBLE}{script}exit 0\n"  # ignore the exit status of the last command
            self._session.run(full_script, marker, str(self._seconds_per_command), *arguments, write=write)
        except NodeError as error:
            if not self.is_for_doctor:
                raise
            self.failure = Failure.of(error)
        sections = ScriptSections.parse(bytes(output), marker=marker)
        if self.failure is not None and sections.entries:
            self.failed_section = sections.entries[-1][0].partition(":")[0]
        return sections

    def read_files(self, *names: str) -> dict[str, str]:
        if not names:
            return {}
        sections = self.query(_READ_FILES, *names)
        return dict(zip(sections.all("path"), sections.all("file"), strict=False))

    def output(self, script: str, *arguments: str) -> bytes:
        """Run a script and return its output, which may be empty if the node stopped responding."""
        return (self.query(f"section output\n{script}", *arguments).text("output") or "").encode()

    def log(self, script: str, name: str) -> tuple[str, ...]:
        with suppress(NodeError):
            return tuple(self.output(script, name, str(LOG_LINES)).decode().splitlines()[-LOG_LINES:])
        return ()

    def start_report(self, script: str, *arguments: str) -> tuple[ScriptSections, NodeReport]:
        sections = self.query(f"{_HOST_INFO}{_DOCTOR_HOST_INFO if self.is_for_doctor else ''}{script}", *arguments)
        listeners = _parse_listeners(sections.lines("sockets"))
        return sections, NodeReport(
            name=self._session.node,
            location=self._session.shell.location,
            login=self._session.shell.login,
            needs_sudo=bool(sections.text("sudo")),
            hostname=sections.text("hostname") or "",
            clock=self._clock_reading(sections.text("clock") or ""),
            has_swap=len(sections.lines("swaps")) > 1,  # /proc/swaps has a header line and one line per device
            fences=sections.lines("fences"),
            listening=frozenset(listeners) if sections.lines("sockets") else None,
            addresses_by_port=listeners,
            addresses=None,
        )

    def with_data(
        self,
        report: NodeReport,
        inspect_data: Callable[[NodeReport, LaunchConfig, NodeProbe], NodeReport],
        *,
        client_files: Mapping[str, str] | None = None,
        to_host_path: Callable[[str], str] = str,
    ) -> NodeReport:
        """Return a copy of `report` that includes the state of the data directory.

        For the `doctor` command, the TLS files are also inspected. `client_files` maps the flags of etcd's clients to
        paths on the node, and `to_host_path` converts the paths in etcd's own settings.
        """
        if (etcd := report.etcd) is None:
            has_client_files = self.is_for_doctor and report.is_api_server_only
            return self._with_tls_files(report, client_files or {}) if has_client_files else report
        if self.is_for_doctor:
            # Skip relative paths. They depend on etcd's working directory and would appear to be missing.
            own_files = {
                flag: to_host_path(path)
                for flag in _FILE_FLAGS
                if (path := etcd.settings.get(flag, "")).startswith("/")
            }
            report = self._with_tls_files(report, {**own_files, **(client_files or {})})
        if self.failure is not None:
            return report
        try:
            return inspect_data(report, etcd, self)
        except NodeError as error:
            if not self.is_for_doctor:
                raise
            self.failure = Failure.of(error)
            self.failed_section = "its data"
            return report

    def _with_tls_files(self, report: NodeReport, paths_by_flag: Mapping[str, str]) -> NodeReport:
        sections = self.query(_INSPECT_TLS_FILES, *dict.fromkeys(paths_by_flag.values()))

        files: list[PathStatus] = []
        for _, text in sections.with_prefix("file:"):
            files.extend(parse_path_status(line) for line in text.splitlines() if "|" in line)

        listeners = sections.lines("holders") if sections.status("holders") == 0 else ()  # ss(8) may be missing
        programs_by_port = {int(match[1]): match[2] for line in listeners if (match := _LISTENING_PROCESS.search(line))}

        certificates: list[HostCertificate] = []
        for path, text in sections.with_prefix("certificate:"):
            for flag, flag_path in paths_by_flag.items():
                if flag_path == path and text.strip():
                    certificates.extend(parse_certificates(path, text, flag))
        return replace(
            report,
            files=tuple(files),
            paths_by_flag=paths_by_flag,
            programs_by_port=programs_by_port,
            certificates=tuple(certificates),
        )

    def _clock_reading(self, text: str) -> ClockReading | None:
        if not text.isdigit() or self._requested_at is None or self._responded_at is None:
            return None
        return ClockReading.between(
            int(text), requested_at=self._requested_at, responded_at=self._responded_at, unit_seconds=1
        )


def parse_version_output(output: bytes) -> str | None:
    return output.decode(errors="replace").partition("\n")[0].rpartition(" ")[2].strip() or None


def with_setup(report: NodeReport, settings: EtcdSettings, launch: LaunchConfig | None) -> NodeReport:
    if launch is None:
        return replace(report, unknown_reason=settings.unknown_reason, config_fault=settings.config_fault)
    return replace(report, etcd=launch)


def parse_unit_state(name: str, text: str | None) -> UnitState | None:
    properties = dict(line.partition("=")[::2] for line in (text or "").splitlines() if "=" in line)
    if "LoadState" not in properties:
        return None
    restarts = properties.get("NRestarts", "")
    return UnitState(
        name=name,
        exists=properties["LoadState"] not in ("", "not-found"),
        active=properties.get("ActiveState", ""),
        result=properties.get("Result", ""),
        restarts=int(restarts) if restarts.isdigit() else 0,
        is_masked=properties["LoadState"] == "masked",
    )


def _parse_listeners(lines: tuple[str, ...]) -> dict[int, set[str]]:
    """Return the IP addresses of the listening sockets in /proc/net/tcp and tcp6, by port."""
    listeners: dict[int, set[str]] = {}
    for words in map(str.split, lines):
        if len(words) > 3 and words[3] == _TCP_LISTEN:
            address, _, port = words[1].rpartition(":")
            packed = bytes.fromhex(address)  # The kernel prints 32-bit words in the byte order of the processor.
            ip = ipaddress.ip_address(b"".join(packed[start : start + 4][::-1] for start in range(0, len(packed), 4)))
            listeners.setdefault(int(port, 16), set()).add(str(getattr(ip, "ipv4_mapped", None) or ip))
    return listeners
