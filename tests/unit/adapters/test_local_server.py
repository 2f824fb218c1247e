"""Detecting a local k3s or RKE2 server from its files, and a member's HTTP URLs from its process."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from etcd_dr.adapters.connections import parse_endpoint
from etcd_dr.adapters.local_listeners import find_local_http_urls
from etcd_dr.adapters.local_server import find_server, may_run_etcd


def write(file: Path, text: str = "") -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def test_finds_a_server_with_a_custom_data_directory_and_reads_its_flags(tmp_path: Path) -> None:
    unit = "[Service]\nExecStart=/usr/local/bin/k3s \\\n    server \\\n\t'--node-ip=10.0.0.1' \\\n"
    write(tmp_path / "etc/systemd/system/k3s.service", unit)
    write(tmp_path / "etc/rancher/k3s/config.yaml", "data-dir: /data/k3s\n")
    write(tmp_path / "data/k3s/server/tls/etcd/client.crt")

    server = find_server(tmp_path)

    assert server is not None
    assert server.token_file == "/data/k3s/server/token"
    assert "--node-ip=10.0.0.1" in server.restore_command("/root/etcd.db")


@pytest.mark.parametrize(
    ("unit", "program", "is_expected"),
    [("etcd3", "/opt/a", True), ("db", "/opt/etcd", True), ("db", "/opt/start", True), ("etcd-dr", "/opt/a", False)],
)
def test_detection_runs_if_any_unit_may_start_etcd(tmp_path: Path, unit: str, program: str, is_expected: bool) -> None:
    write(tmp_path / f"etc/systemd/system/{unit}.service", f"[Service]\nExecStart={program}\n")
    write(tmp_path / "opt/start", "#!/bin/sh\nexec etcd\n")

    assert may_run_etcd(tmp_path) is is_expected


def test_ignores_agents_and_servers_without_etcd(tmp_path: Path) -> None:
    write(tmp_path / "var/lib/rancher/k3s/server/db/state.db")
    write(tmp_path / "var/lib/rancher/rke2/agent/x")

    assert find_server(tmp_path) is None


@pytest.mark.parametrize("command", ["etcd --config-file={0}/server/db/etcd/config", "k3s server --data-dir={0}"])
def test_reads_http_urls_from_the_config_file_of_a_local_member(command: str, tmp_path: Path) -> None:
    """The member is matched by its client port. k3s embeds etcd, so its data directory determines the file."""
    write(
        tmp_path / "server/db/etcd/config",
        "listen-client-urls: https://127.0.0.1:12379,https://10.0.0.1:12379\n"
        "listen-client-http-urls: https://127.0.0.1:12382\n"
        "listen-metrics-urls: http://127.0.0.1:12381\n",
    )
    name, *flags = command.format(tmp_path).split()
    arguments = [name, "-c", "import sys; print(flush=True); sys.stdin.read()", *flags]
    with subprocess.Popen(
        arguments, executable=sys.executable, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()
        urls = find_local_http_urls(parse_endpoint("https://127.0.0.1:12379"))
        at_another_port = find_local_http_urls(parse_endpoint("https://127.0.0.1:12380"))
        # The code only tries to bind this address, and never connects to it.
        on_another_machine = find_local_http_urls(parse_endpoint("https://192.0.2.1:12379"))

    assert urls == ["https://127.0.0.1:12382", "http://127.0.0.1:12381"]
    assert at_another_port == on_another_machine == []
