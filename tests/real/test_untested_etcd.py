"""Recoveries of an etcd that reports a release that etcd-dr does not know."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from builders.torn_database import zero_newest_root_page
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.write_ahead_log import ENTRY_RECORD, encode_wal_record, iter_wal_records, locate_fields
from etcd_dr.errors import CheckFailed
from real.peers.local_cluster import LocalCluster
from real.recovery_driver import RecoveryDriver, database_of, fill_and_commit

pytestmark = pytest.mark.suite("recovery")

_PUT_FIELD = 4
_UNKNOWN_FIELD = 12
_ENTRY_DATA_FIELD = 4
_WRAPPER = """\
#!/bin/sh
case $1 in version|--version) echo "{name} Version: 4.0.0"; exit ;; esac
exec {program} "$@"
"""


@pytest.fixture
def driver(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecoveryDriver]:
    """A stopped member with 30 keys, of which a snapshot has 10. Its etcd and the local tools report version 4.0."""
    with RecoveryDriver(fresh_cluster(size=1), tmp_path) as driver:
        driver.fill(10)
        driver.take_snapshot()
        fill_and_commit(driver, 19)
        fill_and_commit(driver, 1)  # The last transaction of the database has only this key.
        driver.cluster.kill()
        tools = tmp_path / "etcd-4.0"
        tools.mkdir()
        for name in ("etcd", "etcdutl"):
            program = driver.cluster.binaries.etcd.with_name(name)
            (tools / name).write_text(_WRAPPER.format(name=name, program=shlex.quote(str(program))))
            (tools / name).chmod(0o755)
        driver.change_command("m1", lambda arguments: [str(tools / "etcd"), *arguments[1:]])
        driver.document["tools"]["directories"] = [str(tools)]
        driver.write()
        yield driver


def change_field(message: bytes, number: int, change: Callable[[bytes], bytes]) -> bytes:
    """Replace a length-delimited field with the result of `change`, which includes the tag."""
    fields = []
    for field_number, value, end in locate_fields(message, 0, len(message)):
        if field_number == number:
            fields.append(change(message[value:end]))
        else:
            fields.append(encode_field(field_number, value if end < 0 else message[value:end]))
    return b"".join(fields)


def log_as_unknown_request(data_dir: Path, key: bytes) -> None:
    """Rewrite the WAL as if a new type of request had written the key."""

    def with_unknown_request(request: bytes) -> bytes:
        changed = change_field(request, _PUT_FIELD, lambda put: encode_field(_UNKNOWN_FIELD, put))
        return encode_field(_ENTRY_DATA_FIELD, changed)

    [path] = data_dir.glob("member/wal/*.wal")
    raw = path.read_bytes()
    checksum = 0
    with path.open("wb") as file:
        for kind, start, end, _, _ in iter_wal_records(raw):
            data = raw[start:end]
            if kind == ENTRY_RECORD and key in data:
                data = change_field(data, _ENTRY_DATA_FIELD, with_unknown_request)
            frame, checksum = encode_wal_record(kind, data, checksum=checksum)
            file.write(frame)


def test_intact_member_with_an_unknown_request_is_started(driver: RecoveryDriver) -> None:
    log_as_unknown_request(driver.data_dir("m1"), b"/registry/pods/00029")

    result = driver.cli("restore", "--yes")

    assert result.status == 0, result.err
    assert not driver.set_aside_directories("m1")


def test_member_in_an_unknown_format_is_discarded_only_with_consent(driver: RecoveryDriver) -> None:
    [wal] = driver.data_dir("m1").glob("member/wal/*.wal")
    wal.write_bytes(b"another format" * 100)
    revision = (15).to_bytes(8)
    database = database_of(driver).read_bytes().replace(revision + b"_", revision + b"+")
    database_of(driver).write_bytes(database)
    restore = ("restore", "--allow-version-mismatch", "--allow-data-loss", "--yes")

    refused = driver.cli(*restore)
    accepted = driver.cli(*restore, "--ignore-check", "etcd.untested")

    assert refused.status == CheckFailed.exit_status, refused.err
    assert "--ignore-check etcd.untested" in refused.err
    assert accepted.status == 0, accepted.err
    [old_data] = driver.set_aside_directories("m1")
    assert (old_data / "member/snap/db").read_bytes() == database


def test_torn_database_is_rebuilt_without_a_flag_and_with_an_unknown_loss(driver: RecoveryDriver) -> None:
    zero_newest_root_page(database_of(driver))

    plan, _ = driver.recover()

    assert driver.count_lost_keys() == 0
    assert plan["chosen"]["loss"]["text"].startswith("unknown: any write after revision 31")
