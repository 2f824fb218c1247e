"""The composition root: every configured value arrives where it acts."""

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
from etcd_dr.adapters.stores.s3 import S3ObjectStore
from etcd_dr.config.cluster import RetentionSection, ScheduleSection, SnapshotSection
from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.model import CompressionSection, EncryptionSection, ToolsSection
from etcd_dr.config.stores import StoreSection
from etcd_dr.config.target import Target
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.errors import ConfigError
from etcd_dr.wiring import layout_of, open_store
from etcd_dr.wiring.members import connect_etcd, make_scratch
from etcd_dr.wiring.toolset import ConfiguredToolset, make_decoder, make_encoder, snapshot_limits
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.etcd_section import authority_in, etcd_section

RECIPIENT = "age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2"
DIRECTORY = """
from types import SimpleNamespace
from etcd_dr.config.stores import parse_store_url
from etcd_dr.wiring import open_store
parts = dict.fromkeys(('clock', 'tokens', 'events', 'cancellation', 'fail_fast'))
open_store(parse_store_url('/nowhere'), SimpleNamespace(**parts), None)
"""
S3_BUCKET = DIRECTORY.replace("/nowhere", "s3://backups?region=eu-1")
PLAIN_MEMBER = """
import etcd_dr.adapters.member_probe, etcd_dr.adapters.etcd.client
from etcd_dr.adapters.connections import read_tls_material
from etcd_dr.config.connections import EtcdSection
read_tls_material(EtcdSection(endpoints=('http://10.0.0.1:2379',)))
"""
LEAN = {
    DIRECTORY: "boto3 botocore urllib3 crc32c azure google.auth",
    S3_BUCKET: "azure google.auth google.cloud",
    PLAIN_MEMBER: "cryptography dns",
    "import etcd_dr.cli.snapshots.save\n": "etcd_dr.domain.health.report etcd_dr.domain.nodes.report etcd_dr.domain.external_backups",
}


def test_store_is_of_the_configured_kind(tmp_path: Path) -> None:
    """Opening makes no call yet."""
    directory = StoreSection.model_validate({"name": "a", "directory": {"path": tmp_path}, "prefix": "x/y"})
    bucket = StoreSection.model_validate({"name": "b", "s3": {"bucket": "backups", "region": "eu-1"}})
    below = bucket.model_copy(update={"prefix": "etcd/prod"})

    assert isinstance(open_store(directory, fake_context(), None), DirectoryObjectStore)
    assert isinstance(open_store(bucket, fake_context(), None), S3ObjectStore)
    assert open_store(below, fake_context(), None)._folder == "etcd/prod/"  # type: ignore[attr-defined]  # a bucket's
    assert layout_of(directory, "prod").root == "x/y/v1/prod/"
    assert layout_of(bucket, "prod").root == "v1/prod/"


def test_etcd_settings_arrive_at_both_of_its_adapters(tmp_path: Path) -> None:
    """gRPC and the HTTP probe trust and show the same files."""
    tls = authority_in(tmp_path).issue("client", serves=False)
    section = etcd_section(["https://h:2379"], tls, server_name="etcd")

    material, shown = read_tls_material(section), HttpMemberProbe(section, clock=FakeClock()).local_certificates().value

    assert connect_etcd(section, fake_context()).endpoints == ("https://h:2379",)
    assert material.identity is not None
    assert (material.identity.cert_file, material.identity.key_file) == (tls.certificate, tls.key)
    assert (material.ca_file, material.expected_name) == (tls.ca, "etcd")
    assert [certificate.source for certificate in shown or ()] == [str(tls.certificate), str(tls.ca)]


def test_etcd_user_needs_a_password() -> None:
    """The user and the file with the password are taken from the section, and said to be missing before any call."""
    section = etcd_section(["http://h:2379"], username="root")

    with pytest.raises(ConfigError, match="root"):
        connect_etcd(section, fake_context()).connect("http://h:2379")


def test_envelope_is_as_configured(tmp_path: Path) -> None:
    """Compressed and encrypted by default, each switched off by saying so."""
    listed = tmp_path / "recipients"
    listed.write_text(f"# the safe\n{RECIPIENT}\n")
    clear = EncryptionSection(enabled=False, recipients=(RECIPIENT,))

    both = make_encoder(EncryptionSection(recipients_files=(listed,)), CompressionSection(level=3))
    neither = make_encoder(clear, CompressionSection(algorithm="none"))

    assert [(stage.name, stage.parameters) for stage in both.stages] == [
        ("zstd", {"level": 3}),
        ("age", {"recipients": (RECIPIENT,)}),
    ]
    assert neither.stages == ()
    assert not make_decoder(clear, tools=ToolsSection()).has_identities


def test_limits_of_a_run_are_as_configured() -> None:
    """Durations become seconds; an unset total stays unset, so that it grows with the database."""
    said = SnapshotSection.model_validate(
        {"stall_timeout": "10s", "total_timeout": "1h", "attempts": 2, "hash_live_members": False, "hash_max_bytes": 5}
    )
    etcd = EtcdSection.model_validate({"endpoints": "http://h:1", "request_timeout": "7s"})

    limits = snapshot_limits(Target(etcd=etcd, snapshot=said))

    assert (limits.call_deadline, limits.stall_deadline, limits.total_deadline) == (7.0, 10.0, 3600.0)
    assert (limits.attempts, limits.hash_live_members, limits.hash_max_bytes) == (2, False, 5)
    assert snapshot_limits(Target()).total_deadline is None


def test_schedule_and_retention_are_as_configured() -> None:
    counts = {"keep_last": 1, "keep_hourly": 2, "keep_daily": 3, "keep_weekly": 4, "keep_monthly": 5, "keep_yearly": 6}
    counts |= {"min_restore_points": 2}
    zone = {"time_zone": "Europe/Berlin"}

    schedule = ScheduleSection.model_validate({"cron": "@daily", "jitter": "5m", **zone}).for_cluster("prod")
    policy = RetentionSection.model_validate({"keep_within": "7d", **counts, **zone}).policy

    assert (schedule.fields, schedule.time_zone, schedule.name) == ("0 0 * * *", "Europe/Berlin", "prod")
    assert schedule.jitter == timedelta(minutes=5)
    assert {name: getattr(policy, name) for name in counts} == counts
    assert (policy.keep_within, policy.time_zone) == (timedelta(days=7), ZoneInfo("Europe/Berlin"))
    assert RetentionSection().policy.is_empty


def test_scratch_is_where_it_was_configured(tmp_path: Path) -> None:
    """A directory, or memory where a container has no disk to use."""
    in_directory = make_scratch(Target(scratch_dir=tmp_path))
    in_memory = make_scratch(Target(scratch=False, scratch_memory_bytes=1 << 20))

    assert isinstance(in_directory, DirectoryScratch)
    assert in_directory.location == str(tmp_path)
    assert isinstance(in_memory, MemoryScratch)


def test_snapshot_is_not_begun_without_endpoints_or_recipients(tmp_path: Path) -> None:
    """Before anything is connected or written."""
    shared = fake_context()
    store = open_store(StoreSection.model_validate({"name": "a", "directory": {"path": tmp_path}}), shared, None)
    archive = Archive(store, ClusterLayout("", "prod"), shared)
    order = TakeSnapshotRequest(reason="on-demand", taken_by="test")
    etcd = EtcdSection.model_validate({"endpoints": "http://h:1"})

    with pytest.raises(ConfigError, match="endpoints"):
        take_snapshot(order, dependencies=ConfiguredToolset(Target(), shared, archive))
    with pytest.raises(ConfigError, match="recipient"):
        take_snapshot(order, dependencies=ConfiguredToolset(Target(etcd=etcd), shared, archive))
    assert list(tmp_path.iterdir()) == []


def test_toolset_does_without_members_and_makes_each_part_once() -> None:
    """With the bucket alone a verification goes as far as that allows. Keys are read for each run, not each use."""
    tools = ConfiguredToolset(Target(), fake_context())

    assert tools.etcd is None
    assert tools.decoder is tools.decoder
    assert ConfiguredToolset(Target(etcd=etcd_section(["http://h:1"])), fake_context()).etcd is not None


@pytest.mark.parametrize(("program", "heavy"), LEAN.items(), ids=LEAN.values())
def test_heavy_library_is_loaded_only_where_it_is_needed(program: str, heavy: str) -> None:
    """`members` and `health` are asked in loops: a directory pays for no boto3, a plain member for no cryptography."""
    loaded = subprocess.check_output([sys.executable, "-c", f"{program}import sys\nprint(*sys.modules)"], text=True)

    assert not set(heavy.split()) & set(loaded.split())
