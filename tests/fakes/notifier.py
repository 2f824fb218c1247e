"""A notifier that records the notifications that it delivers."""

from __future__ import annotations

from dataclasses import dataclass, field

from etcd_dr.domain.operator.notifications import Notification
from etcd_dr.errors import EtcdDrError


@dataclass(eq=False)
class FakeNotifier:
    """Implements ports.operator.Notifier.

    Each delivery raises the next error in `faults`, until the list is empty. `check` raises `check_error` if it is set.
    """

    name: str = "oncall"
    delivered: list[Notification] = field(default_factory=list)
    faults: list[EtcdDrError] = field(default_factory=list)
    check_error: EtcdDrError | None = None

    def check(self) -> None:
        if self.check_error is not None:
            raise self.check_error

    def deliver(self, notification: Notification) -> None:
        if self.faults:
            raise self.faults.pop(0)
        self.delivered.append(notification)
