"""The `LogReplayer` contract, for the fake and for every installed etcd version."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_dr import boltdb
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.log_replayer import EtcdLogReplayer
from etcd_dr.adapters.restorer import EtcdutlRestorer
from etcd_dr.errors import Cancelled
from etcd_dr.ports.programs import LogReplayer
from fakes.etcd_database import EtcdDatabase
from fakes.log_replayer import FakeLogReplayer
from fakes.member_log import bytes_field, put, varint_field
from real.peers.local_cluster import EtcdBinaries


def replay(
    replayer: LogReplayer, base: Path | None, keys: list[bytes], directory: Path, *, is_cancelled: bool = False
) -> Path:
    cancellation = CancellationSwitch()
    if is_cancelled:
        cancellation.cancel("SIGINT")
    requests = (bytes_field(*put(key, b"value")) + bytes_field(100, varint_field(1, 5)) for key in keys)
    return replayer.replay(base, requests, directory=directory, server=None, cancellation=cancellation)


def database_with(keys: list[bytes]) -> bytes:
    database = EtcdDatabase()
    for key in keys:
        database.put(key, b"value")
    return database.to_bytes()


class LogReplayerContract:
    """Subclasses provide the `replayer` fixture."""

    def test_applies_requests_to_an_empty_database(self, replayer: LogReplayer, tmp_path: Path) -> None:
        result = replay(replayer, None, [b"a", b"b", b"a"], tmp_path / "replay")

        assert boltdb.hash_kv(result) == boltdb.hash_kv(database_with([b"a", b"b", b"a"]))

    def test_continues_a_base_without_modifying_it(self, replayer: LogReplayer, tmp_path: Path) -> None:
        base = replay(replayer, None, [b"a", b"b"], tmp_path / "first")
        content = base.read_bytes()

        result = replay(replayer, base, [b"b", b"c"], tmp_path / "second")

        assert boltdb.hash_kv(result) == boltdb.hash_kv(database_with([b"a", b"b", b"b", b"c"]))
        assert base.read_bytes() == content

    def test_can_be_cancelled(self, replayer: LogReplayer, tmp_path: Path) -> None:
        with pytest.raises(Cancelled):
            replay(replayer, None, [b"a"], tmp_path / "replay", is_cancelled=True)


class TestFakeLogReplayer(LogReplayerContract):
    @pytest.fixture
    def replayer(self) -> LogReplayer:
        return FakeLogReplayer()


@pytest.mark.suite("integration")
class TestEtcdLogReplayer(LogReplayerContract):
    @pytest.fixture
    def replayer(self, etcd_binaries: EtcdBinaries) -> LogReplayer:
        programs = InstalledPrograms([etcd_binaries.etcd.parent])
        return EtcdLogReplayer(programs, EtcdutlRestorer(programs))
