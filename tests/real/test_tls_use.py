"""A real etcd agrees with `domain/nodes/tls_use.py` about the TLS files that it opens and verifies."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.etcd_settings import EtcdSettings
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority
from etcd_dr.adapters.nodes.settings_trial import NextStart, try_settings
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.tls_use import CLIENT_FILES, PEER_FILES, unopened_files, unverified_files
from fakes.host_observations import LAUNCH
from fakes.polling import eventually

pytestmark = [pytest.mark.suite("integration"), pytest.mark.every_etcd]

PLAIN = "http://127.0.0.1:0"
TLS = "https://127.0.0.1:0"


def tls_files(directory: Path, *, valid_for: timedelta) -> dict[str, str]:
    now = datetime.now(UTC)
    files = LocalAuthority(directory, valid_from=now - timedelta(days=9), valid_until=now + valid_for).issue("etcd")
    paths = {"cert-file": files.certificate, "key-file": files.key, "trusted-ca-file": files.ca}
    return {prefix + flag: str(path) for prefix in ("", "peer-") for flag, path in paths.items()}


def to_flags(settings: Mapping[str, str]) -> tuple[str, ...]:
    return tuple(f"--{name}={value}" for name, value in settings.items() if value)


def to_report(settings: Mapping[str, str]) -> NodeReport:
    return NodeReport("m1", etcd=replace(LAUNCH, settings=settings), addresses=None)


@pytest.mark.parametrize(
    ("missing", "overrides", "starts"),
    [
        ("cert-file", {}, True),
        ("trusted-ca-file", {"client-cert-auth": "true"}, True),
        ("cert-file", {"listen-metrics-urls": TLS}, False),
        ("trusted-ca-file", {"listen-client-urls": TLS}, False),
        ("cert-file", {"listen-client-urls": TLS, "auto-tls": "true"}, False),
        ("trusted-ca-file", {"listen-client-urls": TLS, "auto-tls": "true", "cert-file": "", "key-file": ""}, True),
        ("peer-cert-file", {}, False),
        ("peer-trusted-ca-file", {}, False),
        ("peer-trusted-ca-file", {"peer-auto-tls": "true", "peer-cert-file": "", "peer-key-file": ""}, True),
    ],
)
def test_starts_without_exactly_the_unopened_files(etcd_binaries, tmp_path, missing, overrides, starts):
    settings = {"listen-client-urls": PLAIN, "advertise-client-urls": PLAIN, "listen-peer-urls": PLAIN}
    settings |= tls_files(tmp_path, valid_for=timedelta(days=1)) | overrides | {missing: str(tmp_path / "missing")}
    start = NextStart(str(etcd_binaries.etcd), EtcdSettings(to_flags(settings), {}), str(tmp_path))
    shell = LocalShell("m1", location="here", cancellation=CancellationSwitch())

    trial = try_settings(start, NodeSession.start(shell, deadline=120))

    assert trial.is_accepted is starts, trial.reason
    assert (missing in unopened_files(to_report(settings))) is starts


def test_members_with_plain_urls_accept_writes_although_every_certificate_has_expired(etcd_binaries, tmp_path):
    expired = tls_files(tmp_path, valid_for=timedelta(days=-1))
    with ExitStack() as reserved:
        sockets = [reserved.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(4)]
        urls = [f"http://127.0.0.1:{listener.getsockname()[1]}" for listener in sockets]
    client_urls, peer_urls = urls[:2], urls[2:]

    with ExitStack() as stack:
        for number, (client_url, peer_url) in enumerate(zip(client_urls, peer_urls, strict=True)):
            settings = expired | {
                "name": f"m{number}",
                "data-dir": str(tmp_path / f"m{number}"),
                "client-cert-auth": "true",
                "peer-client-cert-auth": "true",
                "initial-cluster": f"m0={peer_urls[0]},m1={peer_urls[1]}",
                **dict.fromkeys(("listen-client-urls", "advertise-client-urls"), client_url),
                **dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), peer_url),
            }
            command = [etcd_binaries.etcd, *to_flags(settings)]
            stack.callback(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)).kill)
            assert unverified_files(to_report(settings), peer_urls=peer_urls) == CLIENT_FILES | PEER_FILES

        put = [etcd_binaries.etcdctl, f"--endpoints={client_urls[0]}", "put", "key", "value"]
        eventually(lambda: subprocess.run(put, capture_output=True, check=False).returncode == 0)
