"""The composition root passes each configured value to the component that uses it."""

from __future__ import annotations

import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from etcd_dr.adapters.connections import read_tls_material
from etcd_dr.adapters.member_probe import HttpMemberProbe
from etcd_dr.adapters.scratch import DirectoryScratch, MemoryScratch
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.adapters.stores.s3.store import S3ObjectStore
from etcd_dr.config.cluster import RetentionSection, ScheduleSection, SnapshotSection
from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.model import CompressionSection, EncryptionSection, ToolsSection
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.config.target import Target
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.errors import ConfigError
from etcd_dr.wiring.health import make_health_monitor
from etcd_dr.wiring.members import connect_etcd, make_scratch
from etcd_dr.wiring.stores import layout_of, open_store
from etcd_dr.wiring.toolset import ConfiguredToolset, make_decoder, make_encoder, snapshot_limits
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.etcd_section import create_authority, etcd_section

RECIPIENT = "age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2"
OPEN_DIRECTORY_STORE = """
from types import SimpleNamespace
from etcd_dr.config.stores.argument import parse_store_url
from etcd_dr.wiring.stores import open_store
parts = dict.fromkeys(('tokens', 'events', 'cancellation', 'fail_fast', 'keeps_disk_reserve')) | {'clock': SimpleNamespace(monotonic=float)}
open_store(parse_store_url('/nowhere'), SimpleNamespace(**parts), None)
"""
OPEN_S3_STORE = OPEN_DIRECTORY_STORE.replace("/nowhere", "s3://backups?region=eu-1")
PREPARE_PLAINTEXT_CLIENT = """
import etcd_dr.adapters.member_probe, etcd_dr.adapters.etcd.client
from etcd_dr.adapters.connections import read_tls_material
from etcd_dr.config.connections import EtcdSection
read_tls_material(EtcdSection(endpoints=('http://10.0.0.1:2379',)))
"""


def test_store_is_of_the_configured_kind(tmp_path: Path) -> None:
    """Opening a store sends no request."""
    directory = StoreSection.model_validate({"name": "a", "directory": {"path": tmp_path}, "prefix": "x/y"})
    bucket = StoreSection.model_validate({"name": "b", "s3": {"bucket": "backups", "region": "eu-1"}})
    with_prefix = bucket.model_copy(update={"prefix": "etcd/prod"})

    assert isinstance(open_store(directory, fake_context(), None), DirectoryObjectStore)
    assert isinstance(open_store(bucket, fake_context(), None), S3ObjectStore)
    assert open_store(with_prefix, fake_context(), None)._folder == "etcd/prod/"  # type: ignore[attr-defined]
    assert layout_of(directory, "prod").root == "x/y/v1/prod/"
    assert layout_of(bucket, "prod").root == "v1/prod/"


def test_grpc_client_and_http_probe_use_the_same_tls_files(tmp_path: Path) -> None:
    tls = create_authority(tmp_path).issue("client", serves=False)
    section = etcd_section(["https://h:2379"], tls, server_name="etcd")

    material = read_tls_material(section)
    certificates = HttpMemberProbe(section, clock=FakeClock()).local_certificates().value

    assert connect_etcd(section, fake_context()).endpoints == ("https://h:2379",)
    assert material.identity is not None
    assert material.identity.cert_file == tls.certificate
    assert material.identity.key_file == tls.key
    assert material.ca_file == tls.ca
    assert material.expected_name == "etcd"
    assert [certificate.source for certificate in certificates or ()] == [str(tls.certificate), str(tls.ca)]


def test_etcd_user_needs_a_password() -> None:
    """The missing password is reported before any request is sent."""
    section = etcd_section(["http://h:2379"], username="root")

    with pytest.raises(ConfigError, match="root"):
        connect_etcd(section, fake_context()).connect("http://h:2379")


def test_compression_and_encryption_are_enabled_by_default_and_can_be_disabled(tmp_path: Path) -> None:
    recipients_file = tmp_path / "recipients"
    recipients_file.write_text(f"# the safe\n{RECIPIENT}\n")
    unencrypted = EncryptionSection(enabled=False, recipients=(RECIPIENT,))

    both = make_encoder(EncryptionSection(recipients_files=(recipients_file,)), CompressionSection(level=3))
    neither = make_encoder(unencrypted, CompressionSection(algorithm="none"))

    assert [(stage.name, stage.parameters) for stage in both.stages] == [
        ("zstd", {"level": 3}),
        ("age", {"recipients": (RECIPIENT,)}),
    ]
    assert neither.stages == ()
    assert not make_decoder(unencrypted, tools=ToolsSection()).has_identities


def test_snapshot_limits_are_as_configured() -> None:
    """The total timeout is unset by default, so that it can scale with the database size."""
    section = SnapshotSection.model_validate(
        {"stall_timeout": "10s", "total_timeout": "1h", "attempts": 2, "hash_live_members": False, "hash_max_bytes": 5}
    )
    etcd = EtcdSection.model_validate({"endpoints": "http://h:1", "request_timeout": "7s"})

    limits = snapshot_limits(Target(etcd=etcd, snapshot=section))

    assert limits.call_deadline == 7.0
    assert limits.stall_deadline == 10.0
    assert limits.total_deadline == 3600.0
    assert limits.attempts == 2
    assert limits.hash_live_members is False
    assert limits.hash_max_bytes == 5
    assert snapshot_limits(Target()).total_deadline is None


def test_schedule_and_retention_are_as_configured() -> None:
    counts = {"keep_last": 1, "keep_hourly": 2, "keep_daily": 3, "keep_weekly": 4, "keep_monthly": 5, "keep_yearly": 6}
    counts |= {"min_restore_points": 2}
    zone = {"time_zone": "Europe/Berlin"}

    schedule = ScheduleSection.model_validate({"cron": "@daily", "jitter": "5m", **zone}).for_cluster("prod")
    policy = RetentionSection.model_validate({"keep_within": "7d", **counts, **zone}).policy

    assert schedule.fields == "0 0 * * *"
    assert schedule.time_zone == "Europe/Berlin"
    assert schedule.name == "prod"
    assert schedule.jitter == timedelta(minutes=5)
    assert policy.keep_last == 1
    assert policy.keep_hourly == 2
    assert policy.keep_daily == 3
    assert policy.keep_weekly == 4
    assert policy.keep_monthly == 5
    assert policy.keep_yearly == 6
    assert policy.min_restore_points == 2
    assert policy.keep_within == timedelta(days=7)
    assert policy.time_zone == ZoneInfo("Europe/Berlin")
    assert RetentionSection().policy.is_empty


def test_scratch_space_is_in_a_directory_or_in_memory(tmp_path: Path) -> None:
    in_directory = make_scratch(Target(scratch_dir=tmp_path))
    in_memory = make_scratch(Target(scratch=False, scratch_memory_bytes=1 << 20))

    assert isinstance(in_directory, DirectoryScratch)
    assert in_directory.location == str(tmp_path)
    assert isinstance(in_memory, MemoryScratch)


def test_snapshot_without_endpoints_or_recipients_fails_before_writing(tmp_path: Path) -> None:
    context = fake_context()
    store = open_store(StoreSection.model_validate({"name": "a", "directory": {"path": tmp_path}}), context, None)
    archive = Archive(store, ClusterLayout("", "prod"), context)
    request = TakeSnapshotRequest(reason="on-demand", taken_by="test")
    etcd = EtcdSection.model_validate({"endpoints": "http://h:1"})

    with pytest.raises(ConfigError, match="endpoints"):
        take_snapshot(request, dependencies=ConfiguredToolset(Target(), context, archive))
    with pytest.raises(ConfigError, match="recipient"):
        take_snapshot(request, dependencies=ConfiguredToolset(Target(etcd=etcd), context, archive))
    assert list(tmp_path.iterdir()) == []


def test_toolset_works_without_endpoints_and_caches_its_components() -> None:
    """Some verification levels need only the store. Keys are read once per run."""
    tools = ConfiguredToolset(Target(), fake_context())

    assert tools.etcd is None
    assert tools.decoder is tools.decoder
    assert ConfiguredToolset(Target(etcd=etcd_section(["http://h:1"])), fake_context()).etcd is not None


@pytest.mark.parametrize(
    ("program", "unneeded_modules"),
    [
        pytest.param(
            OPEN_DIRECTORY_STORE,
            {"boto3", "botocore", "urllib3", "crc32c", "azure", "google.auth"},
            id="directory store",
        ),
        pytest.param(OPEN_S3_STORE, {"azure", "google.auth", "google.cloud"}, id="S3 store"),
        pytest.param(PREPARE_PLAINTEXT_CLIENT, {"cryptography", "dns"}, id="etcd without TLS"),
        pytest.param(
            "import etcd_dr.cli.snapshots.save, etcd_dr.adapters.etcd.client, etcd_dr.adapters.stores.s3.store\n",
            {
                "etcd_dr.domain.external_backups",
                "etcd_dr.domain.health.report",
                "etcd_dr.domain.keys.plan",
                "etcd_dr.domain.nodes.report",
                "etcd_dr.domain.talos.node_state",
                "etcd_dr.domain.retention.policy",
                "etcd_dr.domain.snapshots.selection",
                "etcd_dr.ports.kubernetes",
                "etcd_dr.workflows.copies",
            },
            id="snapshot save",
        ),
    ],
)
def test_heavy_modules_are_imported_only_if_needed(program: str, unneeded_modules: set[str]) -> None:
    """Scripts run `members` and `status health` in loops, so start-up time matters."""
    loaded = subprocess.check_output([sys.executable, "-c", f"{program}import sys\nprint(*sys.modules)"], text=True)

    assert not unneeded_modules & set(loaded.split())


@pytest.mark.parametrize(("is_kubeadm", "platform"), [(True, "static-pod"), (False, "")])
def test_health_hints_are_for_kubeadm_if_only_the_etcd_section_says_so(is_kubeadm: bool, platform: str) -> None:
    """The Helm chart's `kubeadm: true` sets `etcd.kubeadm`, and configures no node access."""
    target = Target(etcd=EtcdSection(endpoints=("http://10.0.0.1:2379",), kubeadm=is_kubeadm))

    assert make_health_monitor(target, fake_context(), cluster="prod").platform == platform
