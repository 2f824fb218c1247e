"""Checks whether a cluster still runs at its earlier addresses, which shows that the new addresses are a copy's."""

from __future__ import annotations

from contextlib import closing
from functools import partial

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.snapshots.machines import is_generic_url
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ConfigError, EtcdError
from etcd_dr.ports.etcd import EtcdConnector

_DEADLINE_SECONDS = 3.0
_MAX_URLS = 9


def is_original_running(stored: Snapshot, *, new: Manifest, connector: EtcdConnector) -> bool:
    """Return whether a member of the stored snapshot's cluster responds at its old URL, and still advertises that URL."""
    if not all(endpoint.startswith("http") for endpoint in connector.endpoints):  # such as the Talos API
        return False
    urls = [url for member in stored.manifest.topology for url in member.client_urls if _may_contact(url, new)]
    advertises = partial(_advertises, cluster_id=stored.summary.cluster_id, connector=connector)
    return any(run_all(advertises, urls[:_MAX_URLS], limit=_MAX_URLS))


def _may_contact(url: str, new: Manifest) -> bool:
    """A URL from the store receives the credentials only if TLS or the live member list confirms its host."""
    live_urls = (url for member in new.topology for url in (*member.peer_urls, *member.client_urls))
    try:
        live_hosts = {url_host_port(live_url)[0] for live_url in live_urls}
        return not is_generic_url(url) and (url.startswith("https://") or url_host_port(url)[0] in live_hosts)
    except ValueError:
        return False


def _advertises(url: str, *, cluster_id: str | None, connector: EtcdConnector) -> bool:
    try:
        with closing(connector.connect(url)) as member:
            listed = member.member_list(linearizable=False, deadline=_DEADLINE_SECONDS)
    except (EtcdError, ConfigError):
        return False
    return format_etcd_id(listed.cluster_id) == cluster_id and any(url in m.client_urls for m in listed.members)
