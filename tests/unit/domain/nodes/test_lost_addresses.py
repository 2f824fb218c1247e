"""The addresses that etcd cannot bind, and the command that replaces them in its settings."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.domain.health.address_advice import lost_address_hint
from etcd_dr.domain.nodes.lost_addresses import find_lost_addresses
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import get_platform
from etcd_dr.hints import hint_commands
from fakes.host_observations import LAUNCH, launch_config


def node_at(*addresses: str, **flags: str) -> NodeReport:
    settings = {name.replace("_", "-"): value for name, value in flags.items()}
    return NodeReport(
        "cp1",
        addresses=frozenset({"127.0.0.1", "::1", "fe80::1", *addresses}),
        checked_ip_versions=frozenset({4, 6}),
        etcd=replace(LAUNCH, settings=settings),
    )


@pytest.mark.parametrize("flag", ["listen_peer_urls", "listen_client_urls", "listen_metrics_urls"])
def test_one_listener_is_enough(flag: str) -> None:
    [lost] = find_lost_addresses(node_at("10.0.0.21", **{flag: "http://127.0.0.1:1,http://10.0.0.11:2"}))

    assert (lost.configured, lost.successor, lost.flags) == ("10.0.0.11", "10.0.0.21", (flag.replace("_", "-"),))


@pytest.mark.parametrize(
    "url",
    [
        "https://0.0.0.0:2380",
        "https://[::]:2380",
        "https://127.0.0.2:2380",
        "https://localhost:2380",
        "https://cp1.example:2380",
        "https://10.0.0.21:2380",
        "https://[::ffff:10.0.0.21]:2380",
        "https://[FD00:0::21]:2380",
        "https://[fe80::1%25eth0]:2380",
        "unix://10.0.0.11:2380",
        "https://[malformed:2380",
    ],
)
def test_listener_is_not_reported(url: str) -> None:
    assert find_lost_addresses(node_at("10.0.0.21", "fd00::21", listen_peer_urls=url)) == ()


def test_advertised_address_behind_nat_is_not_reported() -> None:
    report = node_at("10.0.0.21", listen_client_urls="http://0.0.0.0:2379", advertise_client_urls="http://192.0.2.1:1")

    assert find_lost_addresses(report) == ()


def test_nothing_is_reported_if_the_node_may_bind_any_address() -> None:
    report = node_at("10.0.0.21", listen_peer_urls="http://10.0.0.11:2380")

    assert find_lost_addresses(replace(report, checked_ip_versions=frozenset({6}))) == ()


@pytest.mark.parametrize(
    ("addresses", "successor"),
    [
        pytest.param(("192.168.1.5", "fd00::21"), "192.168.1.5", id="only address of its version"),
        pytest.param(("172.17.0.1", "10.0.0.21", "10.244.0.1"), "10.0.0.21", id="same network"),
        pytest.param(("10.0.0.21", "10.0.0.100"), "", id="virtual IP in the same network"),
        pytest.param((), "", id="no address"),
    ],
)
def test_new_address_is_chosen_only_if_it_is_evident(addresses: tuple[str, ...], successor: str) -> None:
    [lost] = find_lost_addresses(node_at(*addresses, listen_peer_urls="http://10.0.0.11:2380"))

    assert lost.successor == successor
    assert set(lost.current) == set(addresses)


@pytest.mark.parametrize(
    ("old", "new", "similar"),
    [("10.0.0.1", "10.0.0.21", "10.0.0.12"), ("[FD00:0::1]", "[fd00::21]", "[FD00:0::12]")],
)
def test_printed_command_replaces_only_the_lost_address(tmp_path: Path, old: str, new: str, similar: str) -> None:
    manifest = tmp_path / "etcd.yaml"
    manifest.write_text(f"cp1=https://{old}:2380,cp2=https://{similar}:2380\n")
    report = node_at(new.strip("[]"), listen_peer_urls=f"https://{old}:2380")
    assert report.etcd is not None
    report = replace(report, etcd=replace(report.etcd, listener_files=(str(manifest),)))

    [command] = hint_commands(lost_address_hint(report, find_lost_addresses(report), get_platform("static-pod").advice))
    subprocess.run(["sh", "-c", command], check=True)

    assert manifest.read_text() == f"cp1=https://{new}:2380,cp2=https://{similar}:2380\n"


@pytest.mark.parametrize(("platform", "advice"), [("static-pod", "init phase certs etcd-peer"), ("systemd", "SANs")])
def test_remedy_includes_the_certificates(platform: str, advice: str) -> None:
    report = replace(node_at("10.0.0.21"), etcd=launch_config(1))

    assert advice in lost_address_hint(report, find_lost_addresses(report), get_platform(platform).advice)
