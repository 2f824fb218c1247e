"""Detects that a restore returns an operator inside the cluster to its earlier keys.

The restored data contains the operator's ConfigMap and Secret. A recovery does not edit them, because their newer
versions may be the mistake that the user is undoing.
"""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.recipients import format_recipients, own_snapshots
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.hints import ShellCommand, hint


def with_operator_key_tasks(plan: Plan, catalog: Catalog | None) -> Plan:
    """Put the tasks first, because the operator uses its old keys as soon as it starts."""
    if catalog is None or not plan.restores_kubernetes:
        return plan
    snapshots = own_snapshots(catalog.around(plan.facts.snapshot_id))
    restored = next((snapshot for snapshot in snapshots if str(snapshot.id) == plan.facts.snapshot_id), None)
    # The keys of a recovery's snapshots and of imports need not be the operator's.
    regular = [s for s in snapshots if s.summary.reason != "recovery" and s.summary.source_kind != "import"]
    earlier = [snapshot for snapshot in regular if restored is not None and snapshot.order <= restored.order]
    if not earlier:
        return plan
    return plan.model_copy(update={"afterwards": (*_key_tasks(earlier[-1], regular[-1]), *plan.afterwards)})


def _key_tasks(then: Snapshot, now: Snapshot) -> Iterator[str]:
    if now.summary.recipients and set(then.summary.recipients) != set(now.summary.recipients):
        old_keys = format_recipients(then.summary.recipients)
        yield hint(
            "If the operator runs in this cluster, the restore reverts its configuration, so that it "
            f"{f'encrypts to {old_keys}' if old_keys else 'stores unencrypted snapshots'} again. Snapshot {now.id} is "
            f"encrypted to {format_recipients(now.summary.recipients)}. Apply your current values at once, without "
            "--reuse-values:",
            ShellCommand("helm upgrade etcd-dr CHART -n kube-system -f values.yaml"),
        )
    if (key := _operator_signer(now)) and key != _operator_signer(then):
        yield hint(
            f"If the operator runs in this cluster, the restore reverts its Secret, which lacked the key that signed "
            f"snapshot {now.id}. If that key comes from your current identity, give it to the operator again:",
            ShellCommand("etcd-dr snapshot sign --all --identity KEYFILE --operator-secret NAMESPACE/NAME"),
        )


def _operator_signer(snapshot: Snapshot) -> str:
    signature = snapshot.signature
    return "" if signature.is_attested else signature.key or signature.signer
