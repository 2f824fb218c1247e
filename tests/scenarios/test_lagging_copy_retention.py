"""A store keeps its expired snapshots until the copies that want them have received them."""

from __future__ import annotations

from pathlib import Path

from etcd_dr.config.cluster import RetentionSection
from etcd_dr.domain.layout import SnapshotId
from scenarios.copied_cluster import running_cluster
from scenarios.operator_with_copies import OperatorWithCopies


def back_up_without_offsite(operator: OperatorWithCopies, count: int) -> list[SnapshotId]:
    operator.restart(retention=RetentionSection(keep_last=1), copies_keep_last=3)
    operator.back_up()
    operator.stores["offsite"].faults.capacity_bytes = 1
    return [operator.back_up() for _ in range(count)]


def test_unwritable_copy_later_receives_everything_that_its_policy_keeps(tmp_path: Path) -> None:
    operator = OperatorWithCopies(tmp_path)
    missed = back_up_without_offsite(operator, 5)
    assert operator.snapshot_ids("main") == missed[-3:]

    operator.stores["offsite"].faults.capacity_bytes = None
    newest = operator.back_up()

    assert operator.snapshot_ids("offsite") == [*missed[-2:], newest]
    last = operator.back_up()
    assert operator.snapshot_ids("main") == [last]


def test_full_store_does_not_wait_for_a_copy(tmp_path: Path) -> None:
    operator = OperatorWithCopies(tmp_path)
    back_up_without_offsite(operator, 3)
    main = operator.stores["main"]
    main.faults.capacity_bytes = sum(len(main.body(key)) for key in main.keys) + 2000

    newest = operator.back_up()

    assert newest in operator.snapshot_ids("main")


def test_prune_keeps_a_snapshot_that_a_copy_has_not_received(tmp_path: Path) -> None:
    with running_cluster(tmp_path) as cluster:
        copied = cluster.save()
        assert cluster.snapshot("save", "--store", "main").status == 0
        assert cluster.snapshot("save", "--store", "main").status == 0
        uncopied = cluster.ids("main") - {copied}
        cluster.settings["retention"] = {"keep_last": 1, "min_restore_points": 1}
        cluster.settings["copies"][0]["retention"] = {"keep_last": 5}

        result = cluster.snapshot("prune", "--store", "main", "--yes")

        assert result.status == 0
        assert "not copied to offsite yet" in result.out
        assert cluster.ids("main") == uncopied
