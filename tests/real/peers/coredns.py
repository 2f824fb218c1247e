"""CoreDNS with its etcd plug-in."""

from __future__ import annotations

from pathlib import Path

import dns.exception
import dns.message
import dns.query
import dns.rcode

from real.peers.local_cluster import LocalCluster
from real.peers.server import Server


class CoreDns(Server):
    """Serves the zone `test` from the keys under `/skydns/`, on loopback only and without caching or forwarding."""

    def __init__(self, directory: Path, *, program: Path, etcd: LocalCluster) -> None:
        super().__init__(directory, "coredns.log")
        self._program = program
        self._etcd = etcd

    def command_line(self) -> list[str | Path]:
        tls = self._etcd.client_tls
        corefile = self.directory / "Corefile"
        corefile.write_text(f"""
            test:{self.port} {{
                bind 127.0.0.1
                errors
                etcd {{
                    path /skydns
                    endpoint {" ".join(self._etcd.endpoints)}
                    tls {tls.certificate} {tls.key} {tls.ca}
                }}
            }}
        """)
        return [self._program, "-conf", corefile]

    def is_ready(self) -> bool:
        try:
            return self.resolve("missing.test") == "NXDOMAIN"
        except (OSError, EOFError, dns.exception.Timeout):
            return False

    def resolve(self, name: str, record_type: str = "A") -> set[str] | str:
        """Return the records of a name, or an error code such as `NXDOMAIN`."""
        query = dns.message.make_query(name, record_type)
        response = dns.query.tcp(query, "127.0.0.1", port=self.port, timeout=60)
        if response.rcode() != dns.rcode.NOERROR:
            return dns.rcode.to_text(response.rcode())
        return {record.to_text() for record_set in response.answer for record in record_set}
