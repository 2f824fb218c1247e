"""DNS SRV discovery with etcdctl's flags and variables, against a DNS server on the loopback interface."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path
from threading import Thread

import dns.flags
import dns.message
import dns.rcode
import dns.resolver
import dns.rrset
import pytest

from builders.command_line import CommandLine
from fakes.etcd_section import create_authority
from fakes.loopback import closed_port

RECORDS = {
    "_etcd-client-ssl._tcp.etcd.test.": ["1 0 {m2}", "0 0 {m1}"],
    "_etcd-client._tcp.etcd.test.": ["0 0 {m3}"],
    "_etcd-client-blue._tcp.etcd.test.": ["0 0 {b1}"],
}
DOMAIN = {"ETCDCTL_DISCOVERY_SRV": "etcd.test"}
TLS_MEMBERS = [("https", "m1"), ("https", "m2")]
ALL_MEMBERS = [*TLS_MEMBERS, ("http", "m3")]


@pytest.fixture
def ports() -> Iterator[dict[str, int]]:
    """A closed port for each member."""
    with closed_port() as m2, closed_port() as m1, closed_port() as m3, closed_port() as b1:
        yield {"m1": m1, "m2": m2, "m3": m3, "b1": b1}


@pytest.fixture
def dns_queries(ports: dict[str, int], monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Run a DNS server, and yield the list of queried names."""
    names: list[str] = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        resolver = dns.resolver.Resolver(configure=False)
        resolver.nameservers = ["127.0.0.1"]
        resolver.port = server.getsockname()[1]
        resolver.timeout = resolver.lifetime = 120
        monkeypatch.setattr(dns.resolver, "default_resolver", resolver)

        def serve() -> None:
            while (received := server.recvfrom(4096))[0] != b"end":
                query = dns.message.from_wire(received[0])
                name = query.question[0].name.to_text()
                names.append(name)
                response = dns.message.make_response(query)
                if name in RECORDS:
                    records = [f"{record.format(**ports)} 127.0.0.1." for record in RECORDS[name]]
                    response.answer.append(dns.rrset.from_text(name, 60, "IN", "SRV", *records))
                else:
                    response.set_rcode(dns.rcode.NXDOMAIN)
                server.sendto(response.to_wire(), received[1])

        thread = Thread(target=serve)
        thread.start()
        yield names
        server.sendto(b"end", server.getsockname())
        thread.join()


@pytest.mark.parametrize(
    ("flags", "variables", "expected"),
    [
        pytest.param(["--discovery-srv", "etcd.test"], {}, ALL_MEMBERS, id="flag"),
        pytest.param([], DOMAIN, ALL_MEMBERS, id="environment variable"),
        pytest.param(["--discovery-srv=etcd.test", "--insecure-discovery=false"], {}, TLS_MEMBERS, id="TLS only"),
        pytest.param(["--discovery-srv=etcd.test", "--insecure-discovery"], {}, ALL_MEMBERS, id="HTTP allowed"),
        pytest.param([], DOMAIN | {"ETCDCTL_DISCOVERY_SRV_NAME": "blue"}, [("http", "b1")], id="service name"),
    ],
)
@pytest.mark.usefixtures("dns_queries")
def test_discovers_the_same_members_as_etcdctl(
    ports: dict[str, int], tmp_path: Path, flags: list[str], variables: dict[str, str], expected: list[tuple[str, str]]
) -> None:
    ca = create_authority(tmp_path).ca  # Loading the system's CA certificates for each connection is slow.

    result = CommandLine(tmp_path, variables)("members", *flags, "--cacert", ca, "-o", "json")

    urls = [f"{scheme}://127.0.0.1:{ports[name]}" for scheme, name in expected]
    assert [member["endpoint"] for member in result.document["members"]] == urls


def test_store_commands_and_explicit_endpoints_do_not_query_dns(
    dns_queries: list[str], ports: dict[str, int], tmp_path: Path
) -> None:
    """The DNS server may have failed together with the cluster."""
    cli = CommandLine(tmp_path, DOMAIN)
    url = f"http://127.0.0.1:{ports['m1']}"

    assert cli("snapshot", "list", "--store", cli.store).status == 0
    assert [member["endpoint"] for member in cli("members", "--endpoints", url, "-o", "json").document["members"]] == [
        url
    ]
    assert dns_queries == []


def test_domain_without_records_suggests_a_dig_command(dns_queries: list[str], tmp_path: Path) -> None:
    result = CommandLine(tmp_path)("members", "--discovery-srv", "other.test")

    assert result.status == 78
    assert "dig +short SRV _etcd-client-ssl._tcp.other.test" in result.err
