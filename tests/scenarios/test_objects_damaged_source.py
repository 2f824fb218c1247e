"""`objects restore` from a damaged file, and arbitrary damage to the source of a read-only command."""

from __future__ import annotations

import random
from contextlib import nullcontext
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.errors import SnapshotDamaged, SnapshotNotFound, UnsupportedFormat, UsageError
from fakes.etcd_history import EtcdHistory
from fakes.object_server import FakeObjectServer
from fakes.objects import document, etcd_entry, snapshot_bytes_of

PAGE_BYTES = 4096


def snapshot_with_config_maps() -> bytearray:
    history = EtcdHistory()
    for name in ("default", "kube-system", "shop"):
        history.transact([etcd_entry(f"Namespace/{name}")])
    for number in range(60):
        history.transact([etcd_entry(f"ConfigMap/map-{number:02}", data={"x": "x" * 300})])
    return bytearray(snapshot_bytes_of(history))


@pytest.fixture
def damaged_file(tmp_path: Path) -> Path:
    """Return a snapshot that has lost the page of the ConfigMap `map-30`."""
    content = snapshot_with_config_maps()
    start = content.index(b"map-30") // PAGE_BYTES * PAGE_BYTES
    content[start : start + PAGE_BYTES] = bytes(PAGE_BYTES)
    (tmp_path / "damaged.db").write_bytes(content)
    return tmp_path / "damaged.db"


@pytest.mark.parametrize(
    ("edited", "selection", "status"),
    [
        pytest.param(
            "map-00", ["-n", "shop", "--kind=cm", "--overwrite"], UsageError.exit_status, id="may be outdated"
        ),
        pytest.param("map-59", ["-n", "shop", "--kind=cm", "--overwrite"], 0, id="written after the lost page"),
        pytest.param("map-00", ["-n", "shop", "configmap/map-00"], 0, id="specified by name"),
        pytest.param("map-00", ["-n", "shop"], 0, id="not reverted"),
    ],
)
def test_restore_reverts_to_a_doubtful_version_only_by_name(
    damaged_file: Path, monkeypatch: pytest.MonkeyPatch, edited: str, selection: list[str], status: int
) -> None:
    server = FakeObjectServer()
    server.add_object(document("Namespace/shop"))
    server.add_object(document(f"ConfigMap/{edited}", data={"x": "live"}))
    monkeypatch.setattr("etcd_dr.cli.objects.restore.open_server", lambda *_, **__: nullcontext(server))

    result = CommandLine(damaged_file.parent, {})("objects", "restore", *selection, "--from", damaged_file, "--dry-run")

    assert result.status == status, result.err
    assert "1 unreadable page" in " ".join(result.err.split())


def test_random_bytes_cause_no_unexpected_error(tmp_path: Path) -> None:
    original = snapshot_with_config_maps()
    file = tmp_path / "damaged.db"
    expected = (0, SnapshotDamaged.exit_status, UnsupportedFormat.exit_status, SnapshotNotFound.exit_status)
    for seed in range(150):
        generator = random.Random(seed)
        content = original.copy()
        for _ in range(generator.choice([1, 5, 40])):
            page = generator.randrange(len(content) // PAGE_BYTES)
            offset = page * PAGE_BYTES + generator.randrange(generator.choice([16, 200, PAGE_BYTES]))
            content[offset] = generator.choice([0, 1, 2, 255, generator.randrange(256)])
        file.write_bytes(content)

        for command in (["keys", "list", "--all"], ["keys", "list", "--all", "--deleted"], ["objects", "list", "-A"]):
            result = CommandLine(tmp_path, {})(*command, "--from", file)

            assert result.status in expected, (seed, result.err)
