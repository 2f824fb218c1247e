"""The composition root, which builds adapters and workflows from the configuration.

This package contains no business logic. Adapters are imported lazily, so that a command loads only the libraries it
needs.

This module builds the stores, Kubernetes API clients and notifiers. Construction makes no network requests, except for
user authentication. The operator accesses Leases and custom resources with its service account. Individual Kubernetes
objects are always read and restored with the user's kubeconfig.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.adapters.stores.extras import requires_extra
from etcd_dr.config.stores import StoreSection
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.ports.context import Cancellation, Context, EventSink
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.ports.signatures import NO_SIGNATURES, Signatures

if TYPE_CHECKING:
    from etcd_dr.adapters.kubernetes.encryption import OnDecryptionFailure
    from etcd_dr.adapters.kubernetes.requests import KubernetesRequestApi
    from etcd_dr.config.model import KubernetesSection, NotificationSection, TrustSection
    from etcd_dr.config.target import Target
    from etcd_dr.ports.kubernetes import ObjectServer
    from etcd_dr.ports.operator import Leases, Notifier
    from etcd_dr.workflows.external_backups.store import ExternalBackupStore
    from etcd_dr.workflows.objects.find import DecryptValue


def open_store(
    section: StoreSection, context: Context, trust: TrustSection | None, *, allow_empty_segments: bool = False
) -> ObjectStore:
    """Open a store that signs and verifies records according to `trust`. The caller must close it.

    Set `allow_empty_segments` to read object keys that contain `//`, which other backup tools can write. Raises
    ConfigError if the CA bundle, credentials, SSE-C key or trusted signers cannot be loaded.
    """
    store: ObjectStore
    if section.directory is not None:
        from etcd_dr.adapters.stores.directory import DirectoryObjectStore

        store = DirectoryObjectStore(
            section.directory, prefix=section.prefix, clock=context.clock, tokens=context.tokens
        )
    elif section.s3 is not None:
        from etcd_dr.adapters.stores.s3.store import S3ObjectStore  # loads boto3

        store = S3ObjectStore(
            section.s3,
            prefix=section.prefix,
            clock=context.clock,
            tokens=context.tokens,
            events=context.events,
            cancellation=context.cancellation,
            fail_fast=context.fail_fast,
            allow_empty_segments=allow_empty_segments,
        )
    elif section.azure is not None:
        with requires_extra("azure", store=section.name):
            from etcd_dr.adapters.stores.azure.store import AzureObjectStore

        store = AzureObjectStore(
            section.azure, prefix=section.prefix, context=context, allow_empty_segments=allow_empty_segments
        )
    elif section.gcs is not None:
        with requires_extra("gcs", store=section.name):
            from etcd_dr.adapters.stores.gcs import GcsObjectStore

        store = GcsObjectStore(
            section.gcs, prefix=section.prefix, context=context, allow_empty_segments=allow_empty_segments
        )
    else:
        raise AssertionError(f"no adapter for store type {section.kind}")
    store.signatures = make_signatures(trust, context.events)
    return store


def open_target_store(target: Target, context: Context) -> ObjectStore:
    """Open the target's store, including any external backups. The caller must close it."""
    store = open_store(target.require_store(), context, target.trust)
    return store if target.watched_store is None else with_external_backups(store, target, context)


def with_external_backups(store: ObjectStore, target: Target, context: Context) -> ExternalBackupStore:
    """Wrap an open store so that it also provides the target's external backups.

    Closing the returned store also closes `store`.
    """
    from etcd_dr.workflows.external_backups.store import ExternalBackupFiles, ExternalBackupStore

    section = target.watched_store
    if section is None:
        raise AssertionError("the cluster configuration has no `watch` section")
    may_grow = section.directory is not None
    files = ExternalBackupFiles(
        open_store(section, context, None, allow_empty_segments=True), prefix=section.prefix, may_grow=may_grow
    )
    return ExternalBackupStore(store, files, layout_of(target.require_store(), target.name or ""))


def make_signatures(trust: TrustSection | None, events: EventSink) -> Signatures:
    """Create the signer and verifier for stored records. The private key is read on first use."""
    if trust is None or (trust.signing_key is None and not trust.has_signers):
        return NO_SIGNATURES
    from etcd_dr.adapters.signatures import SshSignatures

    return SshSignatures(trust, events)


def layout_of(section: StoreSection, cluster: str) -> ClusterLayout:
    return ClusterLayout(prefix=section.prefix, cluster=cluster)


def open_leases(section: KubernetesSection, clusters: Iterable[str]) -> Leases:
    from etcd_dr.adapters.kubernetes.leases import KubernetesLeases
    from etcd_dr.adapters.kubernetes.login import open_api

    api = open_api(kubeconfig=section.kubeconfig, context=section.context, namespace=section.namespace)
    seconds = section.leases.request_timeout.total_seconds()
    return KubernetesLeases(api, group=section.leases.name, clusters=clusters, seconds=seconds)


def open_request_api(
    context: Context, *, holder: str, kubeconfig: Path | None, kube_context: str | None, namespace: str | None
) -> KubernetesRequestApi:
    """Create the client for etcd-dr's custom resources. The caller must close it."""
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
    impersonated_user: str | None,
    groups: Sequence[str],
    cancellation: Cancellation | None = None,
) -> ObjectServer:
    """Create a Kubernetes API client from the user's kubeconfig. The caller must close it.

    `cancellation` interrupts the wait between retries when the server is busy. Raises ConfigError if the kubeconfig is
    invalid, and ApiDenied if the login fails.
    """
    from etcd_dr.adapters.context import CancellablePause
    from etcd_dr.adapters.kubernetes.api import sleep
    from etcd_dr.adapters.kubernetes.login import Impersonation, open_api
    from etcd_dr.adapters.kubernetes.objects import KubernetesObjects

    impersonation = Impersonation(impersonated_user, tuple(groups)) if impersonated_user else None
    pause = CancellablePause(cancellation) if cancellation is not None else sleep
    return KubernetesObjects(open_api(kubeconfig=kubeconfig, context=context, impersonates=impersonation), pause=pause)


def load_value_decryptor(encryption_config: Path, on_closed: OnDecryptionFailure | None = None) -> DecryptValue:
    from etcd_dr.adapters.kubernetes.encryption import read_encryption_config

    return read_encryption_config(encryption_config, on_failure=on_closed).decrypt
