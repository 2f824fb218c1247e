"""Drivers that let the etcd contract tests control a fake or a real cluster through the same methods."""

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
TIMEOUT_SECONDS = 60.0


class ClusterDriver:
    connector: EtcdConnector
    admins: AdminConnector
    release: tuple[int, int]
    wait: Callable[[float], None]

    def member(self, index: int = 0) -> closing[EtcdMember]:
        return closing(self.connector.connect(self.connector.endpoints[index]))

    def admin(self, index: int = 0) -> closing[EtcdAdmin]:
        return closing(self.admins.connect_admin(self.connector.endpoints[index]))

    def call(self, method: Callable[..., T], *args: object, retry_on: str = "", **kwargs: object) -> T:
        """Call `method` with a deadline, retrying during elections and after errors with the reason `retry_on`.

        etcd rejects membership changes until the members have been connected for 5 s (server.go, HealthInterval).
        """
        for _ in range(600):
            try:
                return method(*args, deadline=TIMEOUT_SECONDS, **kwargs)
            except (MemberTimeout, MemberUnreachable):
                pass
            except EtcdError as error:
                if error.context.get("reason") not in ("unhealthy", retry_on):
                    raise
            self.wait(0.1)
        raise AssertionError("timed out waiting for the cluster to accept the request")

    def until(self, read: Callable[[], T], condition: Callable[[T], bool]) -> T:
        for _ in range(600):
            if condition(value := read()):
                return value
            self.wait(0.1)
        raise AssertionError(f"timed out waiting for the condition; last value: {value}")


class FakeClusterDriver(ClusterDriver):
    def __init__(self) -> None:
        clock = FakeClock()
        self.cluster = FakeCluster.of_three(database=bytes(range(256)) * 1000)
        self.connector = FakeEtcdConnector(self.cluster)
        self.admins = FakeAdminConnector(self.cluster, now=clock.now)
        self.release = (3, 5)
        self.wait = clock.advance

    def write(self, revisions: int) -> int:
        """Write one key per revision, and return the last revision."""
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


class RealClusterDriver(ClusterDriver):
    def __init__(self, cluster: LocalCluster) -> None:
        section = etcd_section(cluster.endpoints, cluster.client_tls, dial_timeout="1m")
        self.connector = self.admins = GrpcEtcdConnector(section, clock=SystemClock())
        self.cluster = cluster
        self.release = cluster.binaries.release
        self.wait = time.sleep

    def write(self, revisions: int) -> int:
        with self.cluster.gateway() as gateway:
            return max(gateway.put_with_retries(b"/contract/%d" % number, bytes(2000)) for number in range(revisions))

    def delete_one(self) -> None:
        with self.admin() as admin:
            self.call(admin.delete, b"/contract/0")

    def stop(self, index: int) -> None:
        self.cluster.members[index].kill()

    def pause(self) -> None:
        self.cluster.members[0].pause()

    def add_learner(self) -> str:
        return self.cluster.add_learner().endpoint
