"""The `MemberHost` contract, for the fake and for every installed etcd version."""

from __future__ import annotations

import os
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from pathlib import Path

import psutil
import pytest

from etcd_dr.adapters.context import CancellationSwitch, SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.local_cluster.single_member import TemporaryMemberHost
from etcd_dr.adapters.restorer import EtcdutlRestorer
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.errors import EtcdError, MemberUnreachable, ToolFailed, ToolMissing
from etcd_dr.ports.etcd import EtcdAdmin, EtcdMember
from etcd_dr.ports.programs import MemberHost, MemberRestoreRequest, Restorer, RunningMember
from fakes.etcd_database import EtcdDatabase
from fakes.etcd_section import etcd_section
from fakes.member_host import FakeMemberHost
from fakes.restorer import FakeRestorer
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster

TIMEOUT_SECONDS = 60.0
KEY_COUNT = 7


@dataclass
class HostSetup:
    """A host, a snapshot with `KEY_COUNT` keys, and a restorer that creates data directories from the snapshot."""

    host: MemberHost
    restorer: Restorer
    snapshot: Path
    directory: Path
    server: EtcdVersion

    def restore(self, name: str = "m") -> Path:
        data_dir = self.directory / f"{name}.etcd"
        urls = (self.host.peer_url,)
        request = MemberRestoreRequest(self.snapshot, data_dir, "drill", urls, {"drill": urls}, f"token-{name}")
        self.restorer.restore(request, server=self.server, cancellation=CancellationSwitch())
        return data_dir

    def run(self, data_dir: Path) -> AbstractContextManager[RunningMember]:
        return self.host.run(data_dir, name="drill", server=self.server, cancellation=CancellationSwitch(), deadline=60)


@pytest.fixture(scope="session")
def saved_snapshot(
    etcd_binaries: EtcdBinaries, stock_tools: StockTools, tmp_path_factory: pytest.TempPathFactory
) -> bytes:
    directory = tmp_path_factory.mktemp("saved_snapshot")
    with LocalCluster(directory, binaries=etcd_binaries, settings=ClusterSettings(size=1)) as cluster:
        for number in range(KEY_COUNT):
            stock_tools.etcdctl(cluster, "put", f"/k/{number}", "value")
        return stock_tools.save_snapshot(cluster, directory / "saved_snapshot.db").read_bytes()


def temporary_host(programs: InstalledPrograms) -> TemporaryMemberHost:
    def connect(endpoint: str, tls: TlsFiles) -> tuple[EtcdMember, EtcdAdmin]:
        access = etcd_section([endpoint], tls)
        connector = GrpcEtcdConnector(access, clock=SystemClock())
        return connector.connect(endpoint), connector.connect_admin(endpoint)

    return TemporaryMemberHost(programs, connect=connect, clock=SystemClock())


@pytest.fixture
def etcd_hosting(etcd_binaries: EtcdBinaries, saved_snapshot: bytes, tmp_path: Path) -> HostSetup:
    (tmp_path / "snapshot.db").write_bytes(saved_snapshot)
    programs = InstalledPrograms([etcd_binaries.etcd.parent])
    server = EtcdVersion.parse(etcd_binaries.version)
    assert server is not None
    return HostSetup(temporary_host(programs), EtcdutlRestorer(programs), tmp_path / "snapshot.db", tmp_path, server)


class MemberHostContract:
    """Subclasses provide the `hosting` fixture."""

    def test_runs_two_restored_members_concurrently_and_closes_them(self, hosting: HostSetup) -> None:
        with hosting.run(hosting.restore("a")) as first, hosting.run(hosting.restore("b")) as second:
            for running in (first, second):
                assert running.admin.count_keys(deadline=TIMEOUT_SECONDS) == KEY_COUNT
                assert running.member.read(linearizable=True, deadline=TIMEOUT_SECONDS) >= KEY_COUNT
                assert running.version == hosting.server

        with pytest.raises(EtcdError):
            first.admin.count_keys(deadline=TIMEOUT_SECONDS)

    def test_reports_a_minor_version_that_is_not_installed(self, hosting: HostSetup) -> None:
        with pytest.raises(ToolMissing):
            hosting.host.version_for(EtcdVersion(3, 99, 0))


class TestFake(MemberHostContract):
    @pytest.fixture
    def hosting(self, tmp_path: Path) -> HostSetup:
        (tmp_path / "snapshot.db").write_bytes(EtcdDatabase.with_keys(KEY_COUNT).to_bytes())
        return HostSetup(FakeMemberHost(), FakeRestorer(), tmp_path / "snapshot.db", tmp_path, EtcdVersion(3, 5, 30))


@pytest.mark.every_etcd
class TestEtcd(MemberHostContract):
    @pytest.fixture
    def hosting(self, etcd_hosting: HostSetup) -> HostSetup:
        return etcd_hosting


def test_removes_the_process_and_tls_keys_after_an_error(etcd_hosting: HostSetup) -> None:
    """The data directory belongs to the caller, so it is kept."""
    data_dir = etcd_hosting.restore()
    before = set(psutil.Process().children(recursive=True))

    with pytest.raises(ValueError, match="went wrong"), etcd_hosting.run(data_dir):
        raise ValueError("went wrong")

    assert set(psutil.Process().children(recursive=True)) <= before
    assert not (data_dir.parent / f"{data_dir.name}.run").exists()
    assert data_dir.is_dir()


def test_reports_the_log_if_etcd_cannot_start_from_the_data(etcd_hosting: HostSetup) -> None:
    """This error indicates a problem with the snapshot, not with the host."""
    data_dir = etcd_hosting.restore()
    (data_dir / "member" / "snap" / "db").write_bytes(os.urandom(8192))

    with pytest.raises(MemberUnreachable) as raised, etcd_hosting.run(data_dir):
        pass

    assert raised.value.context["log"]


def test_reports_a_port_conflict_as_a_tool_failure(etcd_hosting: HostSetup, tmp_path: Path) -> None:
    """A drill must not report a snapshot as damaged because etcd could not bind a port."""
    tools = tmp_path / "tools"
    tools.mkdir()
    program = tools / "etcd"
    program.write_text(
        f'#!/bin/sh\nif [ "$1" = --version ]; then echo "etcd Version: {etcd_hosting.server}"; exit; fi\n'
        "echo 'listen tcp 127.0.0.1:2379: bind: address already in use'\nexit 1\n"
    )
    program.chmod(0o755)
    hosting = replace(etcd_hosting, host=temporary_host(InstalledPrograms([tools])))

    with pytest.raises(ToolFailed, match=r"selected ports .* were already in use"), hosting.run(hosting.restore()):
        pass
