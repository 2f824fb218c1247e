"""The data of a wiped Talos node is kept encrypted, and can be restored."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from real.talos_harness import StartSimulator, TalosHarness

pytestmark = pytest.mark.suite("talos")


def test_rollback_is_undone_with_the_encrypted_copy(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    simulator = talos_simulator(nodes=1)
    harness = TalosHarness(simulator, tmp_path)
    key = tmp_path / "etcd-dr.key"
    harness("config", "keygen", "--to", key)
    harness.save_snapshot()
    simulator.put(b"/newer", b"a secret after the snapshot")
    options = ("--allow-data-loss", "--yes", "--identity", key, "-o", "json")

    rollback = harness("restore", "latest", *options)

    assert rollback.status == 0, rollback.err
    [copy] = rollback.document["report"]["safety_copies"].values()
    files = [path for path in (tmp_path / "state").rglob("*") if path.is_file()]
    assert copy.endswith(".tar.age")
    assert rollback.document["unencrypted_copies"] == []
    assert not [file for file in files if b"a secret after" in file.read_bytes()]
    assert harness.resume().document["report"]["safety_copies"] == rollback.document["report"]["safety_copies"]

    undone = harness("restore", copy, *options)

    assert undone.status == 0, undone.err
    assert simulator.get(b"/newer") == b"a secret after the snapshot"

    recovery_id = rollback.document["recovery_id"]
    without_key = harness("recover", "clean", recovery_id, "--yes", "-o", "json")
    with_key = harness("recover", "clean", recovery_id, "--yes", "--identity", key, "-o", "json")

    assert [item["paths"] for item in without_key.document["kept"]] == [[copy]]
    assert with_key.status == 0, with_key.out + with_key.err
    assert not Path(copy).exists()


def test_undo_uses_the_copy_on_this_machine_or_else_the_safety_snapshot(
    talos_simulator: StartSimulator, tmp_path: Path
) -> None:
    simulator = talos_simulator(nodes=1)
    harness = TalosHarness(simulator, tmp_path)
    key = tmp_path / "etcd-dr.key"
    harness("config", "keygen", "--to", key)
    harness.save_snapshot()
    simulator.put(b"/newer", b"before the rollback")
    options = ("--allow-data-loss", "--yes", "--identity", key, "-o", "json")
    rollback = harness("restore", "latest", "--no-store-writes", *options)
    assert rollback.document["report"]["safety_snapshot"] == {}
    simulator.put(b"/newer", b"after the rollback")

    from_copy = harness("recover", "undo", *options)

    assert from_copy.status == 0, from_copy.err
    assert simulator.get(b"/newer") == b"before the rollback"

    shutil.rmtree(tmp_path / "state")
    from_store = harness("recover", "undo", *options)

    assert from_store.status == 0, from_store.err
    assert simulator.get(b"/newer") == b"after the rollback"
