"""Finds out whether a Kubernetes cluster keeps its data in the recovered etcd."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import DEFAULT_ETCD_PREFIX, KUBE_SYSTEM_SUFFIX
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.errors import ConfigError, EtcdError
from etcd_dr.ports.etcd import AdminConnector
from etcd_dr.workflows.health.count_keys import find_event_prefixes


def stores_cluster(connector: AdminConnector, system_uid: str, *, deadline: float) -> bool:
    """Return whether the first member that responds has a `kube-system` namespace with this UID."""
    for endpoint in connector.endpoints:
        with suppress(EtcdError, ConfigError, MalformedProtobuf):
            if system_uid in _read_uids(connector, endpoint, [DEFAULT_ETCD_PREFIX.encode()], deadline):
                return True
            with closing(connector.connect(endpoint)) as member:
                folders = list(find_event_prefixes(member, deadline=deadline))
            prefixes = (folder.removesuffix(b"/events/") for folder in folders)
            return system_uid in _read_uids(connector, endpoint, prefixes, deadline)
    return False


def _read_uids(connector: AdminConnector, endpoint: str, prefixes: Iterable[bytes], deadline: float) -> set[str]:
    with closing(connector.connect_admin(endpoint)) as admin:
        records = admin.sample_keys([prefix + KUBE_SYSTEM_SUFFIX for prefix in prefixes], deadline=deadline)
    namespaces = (read_object(key, KeyVersion.parse(record).value or b"") for key, record in records.items())
    return {namespace.uid for namespace in namespaces if namespace is not None and namespace.uid}
