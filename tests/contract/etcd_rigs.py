"""A cluster for the contracts of etcd's ports, fake or real, with the few things that a test does to it."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from typing import TypeVar

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable
from etcd_dr.ports.etcd import AdminConnector, EtcdAdmin, EtcdConnector, EtcdMember
from fakes.clock import FakeClock
from fakes.etcd import FakeCluster, FakeEtcdConnector
from fakes.etcd_admin import FakeAdminConnector
from fakes.etcd_section import etcd_section
from real.peers.local_cluster import LocalCluster

T = TypeVar("T")
SECONDS = 60.0


class Rig:
    connector: EtcdConnector
    admins: AdminConnector
    release: tuple[int, int]
    wait: Callable[[float], None]

    def member(self, index: int = 0) -> closing[EtcdMember]:
        return closing(self.connector.connect(self.connector.endpoints[index]))

    def admin(self, index: int = 0) -> closing[EtcdAdmin]:
        return closing(self.admins.connect_admin(self.connector.endpoints[index]))

    def ask(self, call: Callable[..., T], *given: object, besides: str = "", **named: object) -> T:
        """Make a call as soon as etcd takes it: elections are waited out, and a refusal for the reason `besides`.

        Members are changed only once they have been connected for 5 s (server.go, HealthInterval).
        """
        for _ in range(600):
            try:
                return call(*given, deadline=SECONDS, **named)
            except (MemberTimeout, MemberUnreachable):
                pass
            except EtcdError as error:
                if error.context.get("reason") not in ("unhealthy", besides):
                    raise
            self.wait(0.1)
        raise AssertionError("the cluster never took the call")

    def until(self, look: Callable[[], T], is_settled: Callable[[T], bool]) -> T:
        for _ in range(600):
            if is_settled(seen := look()):
                return seen
            self.wait(0.1)
        raise AssertionError(f"it stays as it is: {seen}")


class FakeRig(Rig):
    def __init__(self) -> None:
        self.cluster, clock = FakeCluster.of_three(database=bytes(range(256)) * 1000), FakeClock()
        self.connector, self.admins = FakeEtcdConnector(self.cluster), FakeAdminConnector(self.cluster, now=clock.now)
        self.release, self.wait = (3, 5), clock.advance

    def write(self, revisions: int) -> int:
        """Write so many keys, and return the revision of the last one."""
        self.cluster.write(revisions)
        self.cluster.live_keys[b"/contract/"] = max(self.cluster.live_keys.get(b"/contract/", 0), revisions)
        return self.cluster.members[0].revision

    def delete_one(self) -> None:
        self.cluster.write(1)
        self.cluster.live_keys[b"/contract/"] -= 1

    def stop(self, index: int) -> None:
        self.cluster.members[index].stop()

    def pause(self) -> None:
        self.cluster.members[0].hangs = True

    def add_learner(self) -> str:
        return self.cluster.add_learner("learner").endpoint


class RealRig(Rig):
    def __init__(self, cluster: LocalCluster) -> None:
        section = etcd_section(cluster.endpoints, cluster.client_tls, dial_timeout="1m")
        self.connector = self.admins = GrpcEtcdConnector(section, clock=SystemClock())
        self.cluster, self.release, self.wait = cluster, cluster.binaries.release, time.sleep

    def write(self, revisions: int) -> int:
        with self.cluster.gateway() as gateway:
            return max(gateway.put_through(b"/contract/%d" % number, bytes(2000)) for number in range(revisions))

    def delete_one(self) -> None:
        with self.admin() as admin:
            self.ask(admin.delete, b"/contract/0")

    def stop(self, index: int) -> None:
        self.cluster.members[index].kill()

    def pause(self) -> None:
        self.cluster.members[0].pause()

    def add_learner(self) -> str:
        return self.cluster.add_learner().endpoint
