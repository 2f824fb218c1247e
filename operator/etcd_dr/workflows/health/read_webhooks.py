"""Reads the admission webhook configurations from etcd, which needs no access to the Kubernetes API."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import DEFAULT_ETCD_PREFIX
from etcd_dr.domain.objects.relaxed_webhooks import RelaxedConfiguration, find_relaxed_webhooks
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.domain.stale_state import WEBHOOK_KINDS
from etcd_dr.errors import ConfigError, EtcdError
from etcd_dr.ports.etcd import AdminConnector, EtcdMember
from etcd_dr.workflows.health.count_keys import find_event_prefixes

_MAX_CONFIGURATIONS = 1000


def read_relaxed_webhooks(
    connector: AdminConnector, endpoints: Iterable[str], *, is_kubernetes: bool, deadline: float
) -> list[RelaxedConfiguration]:
    """Query the first member that responds. The health check reports why a member does not.

    The search for another `--etcd-prefix` scans etcd's index, so it runs only if the data `is_kubernetes`.
    """
    for endpoint in endpoints:
        with suppress(EtcdError, ConfigError, MalformedProtobuf):
            with closing(connector.connect(endpoint)) as member:
                keys = _list_configurations(member, is_kubernetes=is_kubernetes, deadline=deadline)
            with closing(connector.connect_admin(endpoint)) as admin:
                records = admin.sample_keys(keys, deadline=deadline)
            objects = (read_object(key, KeyVersion.parse(record).value or b"") for key, record in records.items())
            return list(find_relaxed_webhooks(filter(None, objects)))
    return []


def _list_configurations(member: EtcdMember, *, is_kubernetes: bool, deadline: float) -> list[bytes]:
    prefixes = [f"{DEFAULT_ETCD_PREFIX}/".encode()]
    if is_kubernetes and not member.list_keys(prefix=prefixes[0] + b"namespaces/", limit=1, deadline=deadline):
        prefixes += (folder.removesuffix(b"events/") for folder in find_event_prefixes(member, deadline=deadline))
    keys: list[bytes] = []
    for prefix in dict.fromkeys(prefixes):
        for kind in WEBHOOK_KINDS:
            folder = prefix + f"{kind.lower()}s/".encode()
            keys += member.list_keys(prefix=folder, limit=_MAX_CONFIGURATIONS, deadline=deadline)
    return keys
