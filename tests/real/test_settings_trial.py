"""A real etcd judges its settings on scratch data."""

from __future__ import annotations

import socket

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.etcd_settings import EtcdConfigFile, EtcdSettings
from etcd_dr.adapters.nodes.settings_trial import NextStart, try_settings
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession
from fakes.etcd_section import create_authority

pytestmark = [pytest.mark.suite("integration"), pytest.mark.every_etcd]


@pytest.fixture
def try_etcd(etcd_binaries, tmp_path):
    def run(*flags, variables=None, config=None, program=etcd_binaries.etcd, **options):
        if config is not None:
            flags = ("--config-file", "etcd.yaml", *flags)
            config = EtcdConfigFile.parse("etcd.yaml", config.encode())
        start = NextStart(str(program), EtcdSettings(flags, variables or {}, config=config), str(tmp_path), **options)
        shell = LocalShell("m1", location="here", cancellation=CancellationSwitch())
        return try_settings(start, NodeSession.start(shell, deadline=120))

    return run


@pytest.mark.parametrize("form", ["flags", "variables", "file"])
def test_trial_uses_no_file_port_or_peer_of_the_member(try_etcd, tmp_path, form):
    with socket.create_server(("127.0.0.1", 0)) as peer:
        url = f"http://127.0.0.1:{peer.getsockname()[1]}"
        settings = {
            "name": "m1",
            "data-dir": "data",
            "wal-dir": "wal",
            "log-outputs": "[etcd.log]" if form == "file" else "etcd.log",
            "log-level": "error",
            "listen-peer-urls": url,
            "listen-client-urls": f"{url},unix://localhost:2379",
            "listen-metrics-urls": url,
            "advertise-client-urls": url,
            "initial-cluster": f"m1=http://127.0.0.1:2,m2={url}",
            "initial-cluster-state": "existing",
        }

        if form == "flags":
            trial = try_etcd(*(word for name, value in settings.items() for word in (f"--{name}", value)))
        elif form == "variables":
            trial = try_etcd(
                variables={f"ETCD_{name.upper().replace('-', '_')}": value for name, value in settings.items()}
            )
        else:
            trial = try_etcd(config="".join(f"{name}: {value}\n" for name, value in settings.items()))

        assert trial.is_accepted, trial.reason
        assert list(tmp_path.iterdir()) == []
        peer.setblocking(False)
        with pytest.raises(BlockingIOError):
            peer.accept()


@pytest.mark.parametrize(
    ("flags", "options", "cause"),
    [
        (["--quota-backend-bytes=8GB"], {}, "8GB"),
        ([], {"variables": {"ETCD_QUOTA_BACKEND_BYTES": "8GB"}}, "8GB"),
        ([], {"config": "quota-backend-bytes: 8GB"}, "quota-backend-bytes"),
        (["--no-such-flag"], {}, "no-such-flag"),
        (["--data-dir=data", "--metrics"], {}, "needs an argument"),
        (["--data-dir=data"], {"variables": {"ETCD_DATA_DIR": "data"}}, "ETCD_DATA_DIR"),
        (["--heartbeat-interval=500"], {}, "election-timeout"),
        (["--auto-compaction-retention=1d"], {}, "1d"),
        (["--cipher-suites=STRONG"], {}, "STRONG"),
        (["--log-level=verbose"], {}, "verbose"),
        ([], {"program": "/missing/etcd"}, "/missing/etcd"),
    ],
)
def test_reports_why_etcd_cannot_start(try_etcd, tmp_path, flags, options, cause):
    trial = try_etcd(*flags, **options)

    assert trial.is_accepted is False
    assert cause in trial.reason
    assert list(tmp_path.iterdir()) == []


def test_judges_the_tls_files_unless_they_may_be_provided_later(try_etcd, tmp_path):
    authority = create_authority(tmp_path / "pki")
    pair = authority.issue("server")
    url = "https://127.0.0.1:2379"
    flags = (f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--cert-file={pair.certificate}")

    assert try_etcd(*flags, f"--key-file={pair.key}").is_accepted is True
    assert try_etcd(*flags, f"--key-file={authority.issue('other').key}").is_accepted is False
    assert try_etcd(*flags, "--key-file=missing").is_accepted is False
    assert try_etcd(*flags, "--key-file=missing", has_other_surroundings=True).is_accepted is None


def test_result_is_unknown_if_the_default_settings_fail_too(try_etcd):
    assert try_etcd("--name=m1", program="/bin/false").is_accepted is None
