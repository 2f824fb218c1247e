"""What every MemberHost promises, over the fake and over real etcd of every version at hand."""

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
from fakes.restorer import FakeRestorer
from fakes.throwaway_member import FakeMemberHost
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster

SECONDS = 60.0
KEYS = 7


@dataclass
class Rig:
    """A host, a snapshot with KEYS keys, and what restores it for the host."""

    host: MemberHost
    restorer: Restorer
    snapshot: Path
    directory: Path
    server: EtcdVersion

    def restored(self, name: str = "m") -> Path:
        data_dir, urls = self.directory / f"{name}.etcd", (self.host.peer_url,)
        order = MemberRestoreRequest(self.snapshot, data_dir, "drill", urls, {"drill": urls}, f"token-{name}")
        self.restorer.restore(order, server=self.server, cancellation=CancellationSwitch())
        return data_dir

    def run(self, data_dir: Path) -> AbstractContextManager[RunningMember]:
        return self.host.run(data_dir, name="drill", server=self.server, cancellation=CancellationSwitch(), deadline=60)


@pytest.fixture(scope="session")
def saved(etcd_binaries: EtcdBinaries, stock_tools: StockTools, tmp_path_factory: pytest.TempPathFactory) -> bytes:
    directory = tmp_path_factory.mktemp("saved")
    with LocalCluster(directory, binaries=etcd_binaries, settings=ClusterSettings(size=1)) as cluster:
        for number in range(KEYS):
            stock_tools.etcdctl(cluster, "put", f"/k/{number}", "value")
        return stock_tools.save_snapshot(cluster, directory / "saved.db").read_bytes()


def throwaway_members(programs: InstalledPrograms) -> TemporaryMemberHost:
    def connect(endpoint: str, tls: TlsFiles) -> tuple[EtcdMember, EtcdAdmin]:
        access = etcd_section([endpoint], tls)
        connector = GrpcEtcdConnector(access, clock=SystemClock())
        return connector.connect(endpoint), connector.connect_admin(endpoint)

    return TemporaryMemberHost(programs, connect=connect, clock=SystemClock())


@pytest.fixture
def etcd_rig(etcd_binaries: EtcdBinaries, saved: bytes, tmp_path: Path) -> Rig:
    (tmp_path / "snapshot.db").write_bytes(saved)
    programs = InstalledPrograms([etcd_binaries.etcd.parent])
    server = EtcdVersion.parse(etcd_binaries.version)
    assert server is not None
    return Rig(throwaway_members(programs), EtcdutlRestorer(programs), tmp_path / "snapshot.db", tmp_path, server)


class MemberHostContract:
    """The promises; heirs bring the fixture `rig`."""

    def test_two_serve_what_was_restored_side_by_side_and_are_closed_afterwards(self, rig: Rig) -> None:
        with rig.run(rig.restored("a")) as first, rig.run(rig.restored("b")) as second:
            for running in (first, second):
                assert running.admin.count_keys(deadline=SECONDS) == KEYS
                assert running.member.read(linearizable=True, deadline=SECONDS) >= KEYS
                assert running.version == rig.server

        with pytest.raises(EtcdError):
            first.admin.count_keys(deadline=SECONDS)

    def test_other_minor_is_missing(self, rig: Rig) -> None:
        with pytest.raises(ToolMissing):
            rig.host.version_for(EtcdVersion(3, 99, 0))


class TestFake(MemberHostContract):
    @pytest.fixture
    def rig(self, tmp_path: Path) -> Rig:
        (tmp_path / "snapshot.db").write_bytes(EtcdDatabase.of_keys(KEYS).to_bytes())
        return Rig(FakeMemberHost(), FakeRestorer(), tmp_path / "snapshot.db", tmp_path, EtcdVersion(3, 5, 30))


@pytest.mark.every_etcd
class TestEtcd(MemberHostContract):
    @pytest.fixture
    def rig(self, etcd_rig: Rig) -> Rig:
        return etcd_rig


def test_process_and_keys_are_gone_afterwards(etcd_rig: Rig) -> None:
    """Also when the work in between failed; the data directory is the caller's."""
    data_dir = etcd_rig.restored()
    before = set(psutil.Process().children(recursive=True))

    with pytest.raises(ValueError, match="went wrong"), etcd_rig.run(data_dir):
        raise ValueError("went wrong")

    assert set(psutil.Process().children(recursive=True)) <= before
    assert not (data_dir.parent / f"{data_dir.name}.run").exists()
    assert data_dir.is_dir()


def test_data_that_etcd_does_not_run_on_is_told_with_its_last_words(etcd_rig: Rig) -> None:
    """An answer about the snapshot, not about the machine."""
    data_dir = etcd_rig.restored()
    (data_dir / "member" / "snap" / "db").write_bytes(os.urandom(8192))

    with pytest.raises(MemberUnreachable) as caught, etcd_rig.run(data_dir):
        pass

    assert caught.value.context["log"]


def test_ports_that_others_take_say_nothing_of_the_data(etcd_rig: Rig, tmp_path: Path) -> None:
    """A drill must not call a snapshot bad because etcd could not listen."""
    tools = tmp_path / "tools"
    tools.mkdir()
    program = tools / "etcd"
    program.write_text(
        f'#!/bin/sh\nif [ "$1" = --version ]; then echo "etcd Version: {etcd_rig.server}"; exit; fi\n'
        "echo 'listen tcp 127.0.0.1:2379: bind: address already in use'\nexit 1\n"
    )
    program.chmod(0o755)
    rig = replace(etcd_rig, host=throwaway_members(InstalledPrograms([tools])))

    with pytest.raises(ToolFailed, match=r"selected ports .* were already in use"), rig.run(rig.restored()):
        pass
