"""Writes undo records to a store with the real workflows."""

from __future__ import annotations

from builders.environment import FakeEnvironment
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.plan import RestoreMode
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.keys.apply import TransactionLimits, apply_plan
from etcd_dr.workflows.keys.past import PastRange, open_key_table
from etcd_dr.workflows.keys.plan import open_restore_plan
from etcd_dr.workflows.keys.undo_read import read_undo_catalog
from etcd_dr.workflows.keys.undo_save import UndoOrigin, save_outcome, save_undo
from fakes.key_client import FakeKeyClient


def save_undo_run(env: FakeEnvironment, archive: Archive, *, resumes: str | None = None) -> str:
    """Restore one key a minute from now, and return the ID of the undo record."""
    env.clock.advance(60)
    client = FakeKeyClient(cluster_id=env.cluster.cluster_id)
    origin = UndoOrigin("restore", "alice", resumes=read_undo_catalog(archive).select(resumes) if resumes else None)
    with open_key_table([KeyVersion(b"/shop/a", 2, b"old")], scratch=env.scratch) as keys:
        past = PastRange(KeyRange(b"/shop/"), keys, "test", 2)
        with open_restore_plan(past, client, RestoreMode(), None, env.scratch, env.context) as plan:
            saved = save_undo(archive, plan, origin, encoder=env.encoder)
            save_outcome(archive, saved, plan, apply_plan(plan, client, TransactionLimits(), env.context), client)
    return saved.id
