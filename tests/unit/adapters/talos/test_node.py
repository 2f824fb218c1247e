"""What a node answers, taken in: texts as one line, its clock out of its log, a kubeconfig out of an unfinished tar.

Lines of logs are as 1.4.6 and 1.13.9 write them, on machines and in containers.
"""

from __future__ import annotations

import gzip
import tarfile
from typing import Any

import pytest

from etcd_dr.adapters.talos.node import GrpclibTalosNode, extract_kubeconfig, parse_clock_reading
from etcd_dr.adapters.talos.proto import common_pb2, machine_pb2
from etcd_dr.errors import EtcdError
from fakes.backup_files import tarred

SAID = "1 error occurred:\n\t* context deadline exceeded\n\n"
LINE = "1 error occurred: * context deadline exceeded"


class Connection:
    """One that answers every call with the same message."""

    def __init__(self, answer: Any) -> None:
        self._answer = answer
        self.metadata: dict[str, str] = {}

    def invoke(self, *_: object, **__: object) -> Any:
        return self._answer

    def __str__(self) -> str:
        return "10.0.0.1:50000"


def node(answer: Any) -> GrpclibTalosNode:
    return GrpclibTalosNode(Connection(answer), release=lambda: None)  # type: ignore[arg-type]  # all that a call needs


def told_of_a_service(said: str) -> tuple[str, str]:
    """Return what becomes of these words as the message of a service's health, and as an event."""
    events = machine_pb2.ServiceEvents(events=[machine_pb2.ServiceEvent(state="Running", msg=said)])
    service = machine_pb2.ServiceInfo(id="etcd", events=events, health=machine_pb2.ServiceHealth(last_message=said))
    answer = machine_pb2.ServiceListResponse(messages=[machine_pb2.ServiceList(services=[service])])
    [report] = node(answer).services(deadline=1)
    return report.last_message, report.events[0].message


def test_service_tells_its_history_in_lines() -> None:
    assert told_of_a_service(SAID) == (LINE, LINE)


def test_error_beside_an_answer_is_one_line() -> None:
    """A node that asks another one puts its failure there."""
    failed = machine_pb2.Version(metadata=common_pb2.Metadata(error=SAID))

    with pytest.raises(EtcdError) as caught:
        node(machine_pb2.VersionResponse(messages=[failed])).version(deadline=1)

    assert caught.value.message == f"Version request failed: {LINE}"


def test_long_text_keeps_its_end() -> None:
    """Talos lists every error of many attempts, and the last one says how it ended."""
    message, event = told_of_a_service("first attempt\n" + "x" * 1000 + "\n\tlast attempt")

    assert message == event
    assert message.startswith("first attempt x")
    assert message.endswith("x last attempt")
    assert len(message) <= 301


NOON = 1_787_227_200.0  # 2026-08-20T12:00:00Z
CALL = "[/machine.MachineService/Version] 1.2ms unary Success (:authority=localhost;etcd-dr-call={word};talos-role=os:reader)"
ON_A_MACHINE = f"2026/08/20 12:00:02.500000 machined OK {CALL}"
IN_A_CONTAINER = f"2026/08/20 12:00:02.500000 machined 2026/08/20 12:00:02 OK {CALL}"
OF_APID = f"2026/08/20 12:00:02.500000 log.go:98: OK {CALL}"
OLD = f"machined OK {CALL}"
OLD_IN_A_CONTAINER = f"machined 2026/08/20 12:00:02 OK {CALL}"


EARLIER = ON_A_MACHINE.replace("{word}", "earlier").replace("12:00:02", "03:00:00")
OF_OTHERS = (
    "2026/08/20 12:00:09.000000 machined OK [/machine.MachineService/{}] 1ms unary Success (:authority=localhost)"
)


@pytest.mark.parametrize(
    ("lines", "took", "told"),
    [
        pytest.param([ON_A_MACHINE], 0, (2.5, 0), id="the first time in the line has microseconds"),
        pytest.param([IN_A_CONTAINER], 0, (2.5, 0), id="in a container, too"),
        pytest.param([OF_APID], 0, (2.5, 0), id="and in the log of apid"),
        pytest.param([ON_A_MACHINE], 4, (0.5, 2), id="half of the time that the question took is the uncertainty"),
        pytest.param([OLD_IN_A_CONTAINER], 0, (2.5, 0.5), id="a time that was cut off lies anywhere in its second"),
        pytest.param(
            [EARLIER, ON_A_MACHINE, OF_OTHERS.format("Memory")],
            0,
            (2.5, 0),
            id="earlier looks and calls of others do not count",
        ),
        pytest.param([], 0, None, id="no line"),
        pytest.param([OLD], 0, None, id="no time"),
        pytest.param([ON_A_MACHINE.replace("{word}", "theirs")], 0, None, id="another caller's"),
        pytest.param([ON_A_MACHINE.replace("2026/08/20", "2026/13/45")], 0, None, id="no such day"),
        pytest.param([OF_OTHERS.format("Version")], 0, None, id="without what was sent"),
    ],
)
def test_clock_is_read_from_our_own_call(lines: list[str], took: float, told: tuple[float, float] | None) -> None:
    """`told` is its offset and the resolution. Nothing is guessed, and no more is certain than lies beyond that."""
    reading = parse_clock_reading(
        "\n".join(lines).replace("{word}", "ours"), "ours", sent_at=NOON, received_at=NOON + took
    )

    assert (reading and (reading.offset_seconds, reading.resolution_seconds)) == pytest.approx(told, abs=1e-5)
    assert not took or reading.min_skew_seconds == 0.0


CONFIG = b"apiVersion: v1\nkind: Config\n" * 40


def header(name: str = "kubeconfig", *, size: int = len(CONFIG), kind: bytes = tarfile.REGTYPE) -> bytes:
    """Return what stands before the content."""
    entry = tarfile.TarInfo(name)
    entry.size, entry.type = size, kind
    return entry.tobuf(tarfile.USTAR_FORMAT)


def finished(*names: str) -> bytes:
    """Return a whole tar in which every file has the same content."""
    return tarred(dict.fromkeys(names, CONFIG))


def gz(data: bytes) -> bytes:
    """Pack it without the time: pytest names cases by their bytes, and each of its processes must find the same names."""
    return gzip.compress(data, mtime=0)


@pytest.mark.parametrize(
    "tar",
    [header() + CONFIG, finished("kubeconfig"), finished("other", "./kubeconfig")],
    ids=["without an end", "finished", "second of two"],
)
def test_file_is_read_wherever_the_archive_ends(tar: bytes) -> None:
    """Talos' own ends with the content."""
    assert extract_kubeconfig(gz(tar)) == CONFIG


@pytest.mark.parametrize(
    ("packed", "says"),
    [
        (b"", "the response is empty"),
        (b"apiVersion: v1", "not a valid gzip archive"),
        (gz(b""), "the response is empty"),
        (gz(CONFIG), "not a tar archive"),
        (gz(header()[:300]), "truncated"),
        (gz(header() + CONFIG[:700]), f"truncated after 700 of {len(CONFIG)} bytes"),
        (gz(finished("kubeconfig"))[:-9], "the gzip archive is truncated"),
        (gz(finished("other")), "does not contain a kubeconfig"),
        (gz(header("other") + CONFIG), "does not contain a kubeconfig"),
        (gz(header(kind=tarfile.DIRTYPE, size=0) + bytes(1024)), "does not contain a kubeconfig"),
    ],
)
def test_what_is_no_such_archive_is_named(packed: bytes, says: str) -> None:
    """Whoever reads it learns whether to ask again or to look for what stands between."""
    with pytest.raises(ValueError, match=says):
        extract_kubeconfig(packed)
