"""Discovery of etcd members through DNS SRV records."""

from __future__ import annotations

from etcd_dr.config.target import SrvDiscovery
from etcd_dr.domain.text import join_host_port
from etcd_dr.errors import ConfigError, MemberUnreachable
from etcd_dr.hints import ShellCommand, hint


def discover_endpoints(discovery: SrvDiscovery) -> tuple[str, ...]:
    """Look up the members' client URLs as etcdctl does (client/pkg/srv/srv.go, GetClient), with HTTPS URLs first.

    Raises ConfigError if there are no records, and MemberUnreachable if the lookup fails.
    """
    from dns.exception import DNSException  # noqa: PLC0415 - dnspython is as slow to import as grpc
    from dns.resolver import NXDOMAIN, NoAnswer, resolve  # noqa: PLC0415

    queried_names = []
    urls = []
    for scheme, service in (("https", "etcd-client-ssl"), ("http", "etcd-client")):
        if scheme == "http" and not discovery.allows_insecure:
            continue
        suffix = f"-{discovery.service}" if discovery.service else ""
        name = f"_{service}{suffix}._tcp.{discovery.domain}"
        queried_names.append(name)
        try:
            records = list(resolve(name, "SRV", search=True))
        except (NXDOMAIN, NoAnswer):
            continue
        except DNSException as error:
            raise MemberUnreachable(
                f"DNS SRV lookup of the etcd members failed: {error}",
                subject=name,
                next_step="Check /etc/resolv.conf, or specify the members with --endpoints https://HOST:2379.",
            ) from error
        records.sort(key=lambda record: (record.priority, -record.weight, str(record.target)))
        urls += [f"{scheme}://{join_host_port(str(record.target).rstrip('.'), record.port)}" for record in records]
    if not urls:
        raise ConfigError(
            "no DNS SRV records found for the etcd members",
            subject=discovery.domain,
            next_step=hint(
                "Check the SRV records:",
                *(ShellCommand(f"dig +short SRV {name}") for name in queried_names),
            ),
        )
    return tuple(dict.fromkeys(urls))
