"""Builds the Kubernetes API clients and the notifiers.

Construction makes no network requests, except for user authentication. The operator accesses Leases and custom resources
with its service account. Individual Kubernetes objects are always read and restored with the user's kubeconfig.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.ports.context import Cancellation, Context

if TYPE_CHECKING:
    from etcd_dr.adapters.kubernetes.encryption import OnDecryptionFailure
    from etcd_dr.adapters.kubernetes.requests import KubernetesRequestApi
    from etcd_dr.config.model import KubernetesSection, NotificationSection
    from etcd_dr.ports.kubernetes import ObjectServer
    from etcd_dr.ports.operator import Leases, Notifier
    from etcd_dr.workflows.objects.find import DecryptValue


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
