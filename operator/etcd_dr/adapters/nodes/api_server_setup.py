"""Reads which etcd servers a node's kube-apiserver connects to. Nothing is modified."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from etcd_dr.adapters.nodes.inspection import NodeProbe
from etcd_dr.adapters.nodes.systemd_unit import SystemdUnit
from etcd_dr.domain.members.urls import is_loopback
from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.discovery import routable_hosts
from etcd_dr.domain.nodes.etcd import parse_flags

API_SERVER_UNIT = "kube-apiserver.service"

# Prints the node's addresses, and resolves host names. DNS may be down together with the cluster. Arguments: HOST...
_RESOLVE = """\
section addresses; ip -o address show 2>/dev/null
seconds=2
for host in "$@"; do
  case $host in *:*) ;; *[a-z]*) section "host:$host"; bounded getent ahosts "$host" 2>/dev/null ;; esac
done
"""


def read_api_server_setup(
    flags: Mapping[str, str], probe: NodeProbe, *, is_static_pod: bool, is_declared: bool = False
) -> ApiServerSetup:
    urls = tuple(filter(_is_valid, (url.strip("'\" ") for url in flags.get("etcd-servers", "").split(","))))
    advertised = frozenset(flags.get("advertise-address", "").split())
    setup = ApiServerSetup(is_static_pod, urls, own_addresses=advertised, is_declared=is_declared)
    hosts = routable_hosts(urls)
    if not hosts:
        return setup
    sections = probe.query(_RESOLVE, *hosts)
    interfaces = map(str.split, sections.lines("addresses"))  # 2: eth0 inet 10.0.0.1/24 scope global eth0
    return replace(
        setup,
        resolved={host: frozenset(line.split()[0] for line in sections.lines(f"host:{host}")) for host in hosts},
        own_addresses=advertised | {words[3].partition("/")[0] for words in interfaces if len(words) > 3},
    )


def read_unit_flags(unit: SystemdUnit, probe: NodeProbe) -> dict[str, str]:
    environment = unit.environment(probe.read_files(*unit.environment_files).values())
    return parse_flags(unit.command(environment).words[1:])


def _is_valid(url: str) -> bool:
    try:
        return is_loopback(url) or bool(routable_hosts([url]))
    except ValueError:
        return False
