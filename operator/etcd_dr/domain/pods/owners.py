"""Controllers and scripts that modify a StatefulSet or its data and could interfere with a recovery.

The user must pause all of them before etcd-dr starts a recovery or blocks pod scheduling. If a controller's state
cannot be determined, the user can confirm that it is paused by annotating the StatefulSet. The annotation never
overrides an observed state. adapters/pods/owners.py detects the controllers.
"""

from __future__ import annotations

from collections.abc import Iterable

from etcd_dr.domain.nodes.owners import OwningController, pause_hints
from etcd_dr.errors import OwnerActive
from etcd_dr.hints import hint


def raise_if_not_paused(owners: Iterable[OwningController], *, statefulset: str) -> None:
    if active := [owner for owner in owners if not owner.is_paused]:
        raise OwnerActive(
            "these controllers or scripts may still be active and could interfere with the recovery: "
            f"{', '.join(owner.title for owner in active)}",
            subject=f"StatefulSet {statefulset}",
            next_step=hint(
                *pause_hints(active), "Nothing was changed. After you pause the controllers or scripts, try again."
            ),
            context={"owners": ", ".join(owner.name for owner in active)},
        )
