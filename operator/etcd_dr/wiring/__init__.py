"""The composition root: configuration in, adapters and ports for workflows out. It holds no rules.

- A function imports the libraries of what it puts together, so that a command loads what it uses: listing the
  snapshots of a directory needs neither gRPC nor boto3.
- Here is what is reached beside etcd and its nodes: the store, the API of Kubernetes, and receivers of notifications.
  No call is made yet by what is returned, but for a person's login.
- `open_store` has one branch for each store type. The contract suite
  (tests/contract/test_object_store.py) says whether a new one is a store.
- The operator shares leases and requests in Kubernetes with its own rights. Single objects are read and brought back
  with a person's own kubeconfig, never with the operator's rights.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.config.stores import StoreSection
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.ports.context import Cancellation, Context, EventSink
from etcd_dr.ports.object_store import NO_SIGNATURES, ObjectStore, Signatures

if TYPE_CHECKING:
    from etcd_dr.adapters.kubernetes.encryption import OnClosed
    from etcd_dr.adapters.kubernetes.requests import KubernetesRequestApi
    from etcd_dr.config import Target
    from etcd_dr.config.model import KubernetesSection, NotificationSection, TrustSection
    from etcd_dr.ports.kubernetes import ObjectServer
    from etcd_dr.ports.operator import Leases, Notifier
    from etcd_dr.workflows.objects.find import OpenValue
    from etcd_dr.workflows.watched.store import WatchedStore


def open_store(
    section: StoreSection, context: Context, trust: TrustSection | None, *, has_gaps: bool = False
) -> ObjectStore:
    """Return the store, which signs and judges records as `trust` says; no call is made yet, and the caller closes it.

    `has_gaps`: keys of other tools are read that have empty segments (adapters/stores).

    Raises ConfigError for files that cannot be used (CA bundle, credentials, SSE-C key, trusted signers). The module
    is imported now: listing a directory does not wait for boto3, which takes a quarter of a second and 40 MB."""
    store: ObjectStore
    if section.directory is not None:
        from etcd_dr.adapters.stores.directory import DirectoryObjectStore

        store = DirectoryObjectStore(
            section.directory, prefix=section.prefix, clock=context.clock, tokens=context.tokens
        )
    elif section.s3 is not None:
        from etcd_dr.adapters.stores.s3 import S3ObjectStore  # loads boto3

        store = S3ObjectStore(
            section.s3,
            prefix=section.prefix,
            clock=context.clock,
            tokens=context.tokens,
            events=context.events,
            cancellation=context.cancellation,
            is_awaited=context.is_awaited,
            has_gaps=has_gaps,
        )
    else:
        raise AssertionError(f"no adapter for store type {section.kind}")
    store.signatures = make_signatures(trust, context.events)
    return store


def open_target_store(target: Target, context: Context) -> ObjectStore:
    """Return the store of a target. Where another tool keeps the snapshots of its cluster, they appear in it (workflows/watched/store.py).

    No call is made yet, and the caller closes it. Raises as `open_store`.
    """
    store = open_store(target.need_store(), context, target.trust)
    return store if target.watched_store is None else with_watched_files(store, target, context)


def with_watched_files(store: ObjectStore, target: Target, context: Context) -> WatchedStore:
    """Return an open store with the files of another tool in it, for the cluster of a target that has some; it closes both."""
    from etcd_dr.workflows.watched.store import WatchedFiles, WatchedStore

    section = target.watched_store
    if section is None:
        raise AssertionError("the cluster configuration has no `watch` section")
    may_grow = section.directory is not None
    files = WatchedFiles(open_store(section, context, None, has_gaps=True), prefix=section.prefix, may_grow=may_grow)
    return WatchedStore(store, files, layout_of(target.need_store(), target.name or ""))


def make_signatures(trust: TrustSection | None, events: EventSink) -> Signatures:
    """Return what signs and judges records; the own key is read when it is needed. Raises as `open_store` for trusted signers."""
    if trust is None or (trust.signing_key is None and not trust.is_asked_for):
        return NO_SIGNATURES
    from etcd_dr.adapters.signatures import SshSignatures

    return SshSignatures(trust, events)


def layout_of(section: StoreSection, cluster: str) -> ClusterLayout:
    """Return where this cluster's objects lie in the store."""
    return ClusterLayout(prefix=section.prefix, cluster=cluster)


def open_leases(section: KubernetesSection, clusters: Iterable[str]) -> Leases:
    """Return the leases of the group. Raises ConfigError when nothing says where the API is."""
    from etcd_dr.adapters.kubernetes.login import open_api
    from etcd_dr.adapters.kubernetes.requests import KubernetesLeases

    api = open_api(kubeconfig=section.kubeconfig, context=section.context, namespace=section.namespace)
    seconds = section.leases.request_timeout.total_seconds()
    return KubernetesLeases(api, group=section.leases.name, clusters=clusters, seconds=seconds)


def open_request_api(
    context: Context, *, holder: str, kubeconfig: Path | None, kube_context: str | None, namespace: str | None
) -> KubernetesRequestApi:
    """Return the API of requests; the caller closes it. Raises ConfigError when nothing says where the API is."""
    from etcd_dr.adapters.kubernetes.login import open_api
    from etcd_dr.adapters.kubernetes.requests import KubernetesRequestApi

    api = open_api(kubeconfig=kubeconfig, context=kube_context, namespace=namespace)
    return KubernetesRequestApi(api, now=context.clock.now, holder=holder)


def open_notifier(section: NotificationSection, cancellation: Cancellation) -> Notifier:
    from etcd_dr.adapters.context import CancellablePause
    from etcd_dr.adapters.webhooks import Webhook

    return Webhook(section, pause=CancellablePause(cancellation))


def open_object_server(
    *,
    kubeconfig: Path,
    context: str | None,
    acts_as: str | None,
    groups: Sequence[str],
    cancellation: Cancellation | None = None,
) -> ObjectServer:
    """Return the API server of a kubeconfig; the caller closes it. Raises ConfigError, and ApiDenied for a failed login.

    `cancellation` ends the waits for a busy server, with Cancelled.
    """
    from etcd_dr.adapters.context import CancellablePause
    from etcd_dr.adapters.kubernetes.api import sleep
    from etcd_dr.adapters.kubernetes.login import Impersonation, open_api
    from etcd_dr.adapters.kubernetes.objects import KubernetesObjects

    person = Impersonation(acts_as, tuple(groups)) if acts_as else None
    pause = CancellablePause(cancellation) if cancellation is not None else sleep
    return KubernetesObjects(open_api(kubeconfig=kubeconfig, context=context, impersonates=person), pause=pause)


def value_opener(encryption_config: Path, on_closed: OnClosed | None = None) -> OpenValue:
    """Return what opens encrypted values; `on_closed` is told which stay closed, and why. Raises as `read_encryption_config`."""
    from etcd_dr.adapters.kubernetes.encryption import read_encryption_config

    return read_encryption_config(encryption_config, on_closed=on_closed).open
