"""Tests for parsing a node's responses: error messages, log timestamps and the kubeconfig archive.

The log lines have the formats of Talos 1.4.6 and 1.13.9, on machines and in containers.
"""

from __future__ import annotations

import gzip
import tarfile
from typing import Any

import pytest

from etcd_dr.adapters.talos.node import GrpclibTalosNode, extract_kubeconfig, parse_clock_reading
from etcd_dr.adapters.talos.proto import common_pb2, machine_pb2
from etcd_dr.errors import EtcdError
from fakes.backup_files import tar_archive

MULTILINE_ERROR = "1 error occurred:\n\t* context deadline exceeded\n\n"
SINGLE_LINE_ERROR = "1 error occurred: * context deadline exceeded"


class StubConnection:
    """Returns the same response for every call."""

    def __init__(self, response: Any) -> None:
        self._response = response
        self.metadata: dict[str, str] = {}

    def invoke(self, *_: object, **__: object) -> Any:
        return self._response

    def __str__(self) -> str:
        return "10.0.0.1:50000"


def node_returning(response: Any) -> GrpclibTalosNode:
    return GrpclibTalosNode(StubConnection(response), release=lambda: None)  # type: ignore[arg-type]


def parse_service_messages(text: str) -> tuple[str, str]:
    """Return `text` as parsed from a service's health message and from a service event."""
    events = machine_pb2.ServiceEvents(events=[machine_pb2.ServiceEvent(state="Running", msg=text)])
    service = machine_pb2.ServiceInfo(id="etcd", events=events, health=machine_pb2.ServiceHealth(last_message=text))
    response = machine_pb2.ServiceListResponse(messages=[machine_pb2.ServiceList(services=[service])])
    [report] = node_returning(response).services(deadline=1)
    return report.last_message, report.events[0].message


def test_service_messages_are_joined_into_one_line() -> None:
    assert parse_service_messages(MULTILINE_ERROR) == (SINGLE_LINE_ERROR, SINGLE_LINE_ERROR)


def test_error_in_response_metadata_is_joined_into_one_line() -> None:
    """A node that proxies a request reports the target node's error in the metadata."""
    failed = machine_pb2.Version(metadata=common_pb2.Metadata(error=MULTILINE_ERROR))

    with pytest.raises(EtcdError) as raised:
        node_returning(machine_pb2.VersionResponse(messages=[failed])).version(deadline=1)

    assert raised.value.message == f"Version request failed: {SINGLE_LINE_ERROR}"


def test_long_message_is_shortened_in_the_middle() -> None:
    """Talos lists the errors of all attempts, and the last error is the outcome."""
    message, event = parse_service_messages("first attempt\n" + "x" * 1000 + "\n\tlast attempt")

    assert message == event
    assert message.startswith("first attempt x")
    assert message.endswith("x last attempt")
    assert len(message) <= 301


NOON = 1_787_227_200.0  # 2026-08-20T12:00:00Z
CALL_ID = "test-call"
CALL = f"[/machine.MachineService/Version] 1.2ms unary Success (:authority=localhost;etcd-dr-call={CALL_ID};talos-role=os:reader)"
MACHINED_LINE = f"2026/08/20 12:00:02.500000 machined OK {CALL}"
EARLIER_CALL_LINE = MACHINED_LINE.replace(CALL_ID, "earlier").replace("12:00:02", "03:00:00")
OTHER_CLIENT_LINE = (
    "2026/08/20 12:00:09.000000 machined OK [/machine.MachineService/{}] 1ms unary Success (:authority=localhost)"
)


@pytest.mark.parametrize(
    ("lines", "resolution_seconds"),
    [
        pytest.param([MACHINED_LINE], 0, id="machined"),
        pytest.param([f"2026/08/20 12:00:02.500000 machined 2026/08/20 12:00:02 OK {CALL}"], 0, id="container"),
        pytest.param([f"2026/08/20 12:00:02.500000 log.go:98: OK {CALL}"], 0, id="apid"),
        pytest.param([f"machined 2026/08/20 12:00:02 OK {CALL}"], 0.5, id="old container format without microseconds"),
        pytest.param([EARLIER_CALL_LINE, MACHINED_LINE, OTHER_CLIENT_LINE.format("Memory")], 0, id="among other calls"),
    ],
)
def test_reads_the_clock_offset_from_the_log_line_of_the_call(lines: list[str], resolution_seconds: float) -> None:
    reading = parse_clock_reading("\n".join(lines), CALL_ID, sent_at=NOON, received_at=NOON)

    assert reading.offset_seconds == pytest.approx(2.5, abs=1e-5)
    assert reading.resolution_seconds == pytest.approx(resolution_seconds, abs=1e-5)


def test_clock_uncertainty_is_half_the_round_trip_time() -> None:
    reading = parse_clock_reading(MACHINED_LINE, CALL_ID, sent_at=NOON, received_at=NOON + 4)

    assert reading.offset_seconds == pytest.approx(0.5, abs=1e-5)
    assert reading.resolution_seconds == pytest.approx(2, abs=1e-5)
    assert reading.min_skew_seconds == 0.0


@pytest.mark.parametrize(
    "log",
    [
        pytest.param("", id="empty log"),
        pytest.param(f"machined OK {CALL}", id="old format without a timestamp"),
        pytest.param(MACHINED_LINE.replace(CALL_ID, "other"), id="different call ID"),
        pytest.param(MACHINED_LINE.replace("2026/08/20", "2026/13/45"), id="invalid date"),
        pytest.param(OTHER_CLIENT_LINE.format("Version"), id="no call ID"),
    ],
)
def test_no_clock_reading_without_a_timestamp_for_the_call(log: str) -> None:
    assert parse_clock_reading(log, CALL_ID, sent_at=NOON, received_at=NOON) is None


KUBECONFIG = b"apiVersion: v1\nkind: Config\n" * 40


def tar_header(name: str = "kubeconfig", *, size: int = len(KUBECONFIG), kind: bytes = tarfile.REGTYPE) -> bytes:
    entry = tarfile.TarInfo(name)
    entry.size = size
    entry.type = kind
    return entry.tobuf(tarfile.USTAR_FORMAT)


def complete_tar(*names: str) -> bytes:
    """Return a tar archive in which every file contains KUBECONFIG."""
    return tar_archive(dict.fromkeys(names, KUBECONFIG))


def compress(data: bytes) -> bytes:
    return gzip.compress(data, mtime=0)


@pytest.mark.parametrize(
    "tar",
    [tar_header() + KUBECONFIG, complete_tar("kubeconfig"), complete_tar("other", "./kubeconfig")],
    ids=["no end-of-archive marker", "complete archive", "second of two files"],
)
def test_extracts_the_kubeconfig(tar: bytes) -> None:
    """Talos sends an archive that stops immediately after the file content."""
    assert extract_kubeconfig(compress(tar)) == KUBECONFIG


@pytest.mark.parametrize(
    ("archive", "message"),
    [
        pytest.param(b"", "the response is empty", id="empty response"),
        pytest.param(b"apiVersion: v1", "not a valid gzip archive", id="not gzip"),
        pytest.param(compress(b""), "the response is empty", id="empty gzip stream"),
        pytest.param(compress(KUBECONFIG), "not a tar archive", id="not tar"),
        pytest.param(compress(tar_header()[:300]), "truncated", id="truncated header"),
        pytest.param(
            compress(tar_header() + KUBECONFIG[:700]),
            f"truncated after 700 of {len(KUBECONFIG)} bytes",
            id="truncated content",
        ),
        pytest.param(compress(complete_tar("kubeconfig"))[:-9], "the gzip archive is truncated", id="truncated gzip"),
        pytest.param(compress(complete_tar("other")), "does not contain a kubeconfig", id="other file"),
        pytest.param(
            compress(tar_header("other") + KUBECONFIG),
            "does not contain a kubeconfig",
            id="other file without an end-of-archive marker",
        ),
        pytest.param(
            compress(tar_header(kind=tarfile.DIRTYPE, size=0) + bytes(1024)),
            "does not contain a kubeconfig",
            id="directory",
        ),
    ],
)
def test_explains_why_a_kubeconfig_archive_is_invalid(archive: bytes, message: str) -> None:
    """The cause helps the user decide whether to retry or to check for a proxy."""
    with pytest.raises(ValueError, match=message):
        extract_kubeconfig(archive)
