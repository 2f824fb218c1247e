"""Members that are found by DNS, with etcdctl's options and variables: a name server on loopback knows the domain."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path
from threading import Thread
from typing import Any

import dns.flags
import dns.message
import dns.rcode
import dns.resolver
import dns.rrset
import pytest

from builders.command_line import CommandLine
from fakes.etcd_section import authority_in
from fakes.loopback import closed_port

RECORDS = {
    "_etcd-client-ssl._tcp.etcd.test.": ["1 0 {m2}", "0 0 {m1}"],
    "_etcd-client._tcp.etcd.test.": ["0 0 {m3}"],
    "_etcd-client-blue._tcp.etcd.test.": ["0 0 {b1}"],
}
DOMAIN, ALL = {"ETCDCTL_DISCOVERY_SRV": "etcd.test"}, ["https m1", "https m2", "http m3"]


@pytest.fixture
def ports() -> Iterator[dict[str, int]]:
    """The members are down."""
    with closed_port() as m2, closed_port() as m1, closed_port() as m3, closed_port() as b1:
        yield {"m1": m1, "m2": m2, "m3": m3, "b1": b1}


@pytest.fixture
def asked(ports: dict[str, int], monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Lend the names that the server was asked for."""
    names: list[str] = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        resolver = dns.resolver.Resolver(configure=False)
        resolver.nameservers, resolver.port = ["127.0.0.1"], server.getsockname()[1]
        resolver.timeout = resolver.lifetime = 120
        monkeypatch.setattr(dns.resolver, "default_resolver", resolver)

        def serve() -> None:
            while (received := server.recvfrom(4096))[0] != b"end":
                question = dns.message.from_wire(received[0])
                name = question.question[0].name.to_text()
                names.append(name)
                answer = dns.message.make_response(question)
                if name in RECORDS:
                    records = [f"{record.format(**ports)} 127.0.0.1." for record in RECORDS[name]]
                    answer.answer.append(dns.rrset.from_text(name, 60, "IN", "SRV", *records))
                else:
                    answer.set_rcode(dns.rcode.NXDOMAIN)
                server.sendto(answer.to_wire(), received[1])

        thread = Thread(target=serve)
        thread.start()
        yield names
        server.sendto(b"end", server.getsockname())
        thread.join()


@pytest.mark.parametrize(
    ("words", "variables", "found"),
    [
        pytest.param("--discovery-srv etcd.test", {}, ALL, id="by flag"),
        pytest.param("", DOMAIN, ALL, id="by variable"),
        pytest.param("--discovery-srv=etcd.test --insecure-discovery=false", {}, ALL[:2], id="with TLS alone"),
        pytest.param("--discovery-srv=etcd.test --insecure-discovery", {}, ALL, id="with plain ones"),
        pytest.param("", DOMAIN | {"ETCDCTL_DISCOVERY_SRV_NAME": "blue"}, ["http b1"], id="by the name of a service"),
    ],
)
@pytest.mark.usefixtures("asked")
def test_members_are_etcdctls(ports: Any, tmp_path: Path, words: str, variables: Any, found: list[str]) -> None:
    ca = authority_in(tmp_path).ca  # this machine's authorities take long to load, for each connection

    done = CommandLine(tmp_path, variables)("members", *words.split(), "--cacert", ca, "-o", "json")

    urls = [f"{scheme}://127.0.0.1:{ports[name]}" for scheme, name in map(str.split, found)]
    assert [member["endpoint"] for member in done.document["members"]] == urls


def test_store_and_named_endpoints_need_no_name_server(asked: list[str], ports: dict[str, int], tmp_path: Path) -> None:
    """It may have gone with the cluster."""
    cli, url = CommandLine(tmp_path, DOMAIN), f"http://127.0.0.1:{ports['m1']}"

    assert cli("snapshot", "list", "--store", cli.store).status == 0
    assert [each["endpoint"] for each in cli("members", "--endpoints", url, "-o", "json").document["members"]] == [url]
    assert asked == []


def test_domain_without_members_says_what_was_looked_for(asked: list[str], tmp_path: Path) -> None:
    done = CommandLine(tmp_path)("members", "--discovery-srv", "other.test")

    assert done.status == 78
    assert "dig +short SRV _etcd-client-ssl._tcp.other.test" in done.err
