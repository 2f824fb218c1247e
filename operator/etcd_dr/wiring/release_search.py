"""Searches the node's own cluster for the release that backs up its etcd."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from etcd_dr.adapters.kubernetes.releases import TRUSTED_NAMESPACE, Release, list_releases, open_node_api
from etcd_dr.adapters.nodes.this_host import is_own_address
from etcd_dr.concurrency import start_call
from etcd_dr.config.cluster import ClusterSection
from etcd_dr.config.store_location import location_of
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.domain.members.urls import HostPort, url_host_port
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import ConfigError, KubernetesError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.release_settings import ReleaseReader, ReleaseSettings

SEARCH_SECONDS = 5.0
URGENT_SEARCH_SECONDS = 3.0
FIRST_RESPONSE_SECONDS = 1.0
"""How long an urgent search waits for a sign of life. Without etcd, an API server accepts requests and then hangs."""
_URL = re.compile(r"https?://[^\s,\"']+")
_SPECIFY_STORE = (
    "Export the store's credentials, and specify the store with --store s3://BUCKET/PREFIX (or az://, gs:// or "
    "/DIRECTORY), ETCD_DR_STORE or a configuration file (--config)."
)


def find_release(
    kubeconfig: Path, *, cluster: str | None, store: StoreSection | None, is_urgent: bool = False
) -> ReleaseSettings | None:
    """Return the settings of the only matching cluster, or None if no release is installed.

    `cluster` and `store` restrict the search. Raises ConfigError if there are several matches, if a release cannot be
    used, or if the search fails or takes too long.
    """
    seconds = URGENT_SEARCH_SECONDS if is_urgent else SEARCH_SECONDS
    try:
        return start_call(_search, kubeconfig, cluster, store, is_urgent=is_urgent).result(seconds)
    except TimeoutError:
        reason = f"no response within {seconds:.0f} s"
    except KubernetesError as error:
        reason = error.message.partition(": ")[2] or error.message
    raise _error(f"the installed release cannot be read from the Kubernetes API: {reason}")


def _search(
    kubeconfig: Path, name: str | None, store: StoreSection | None, *, is_urgent: bool
) -> ReleaseSettings | None:
    addresses = _etcd_addresses(kubeconfig.with_name("manifests"))
    try:
        api = open_node_api(kubeconfig)
    except ConfigError as error:
        raise _error(f"the installed release cannot be read: {error.message}") from error
    with closing(api):
        if is_urgent:
            api.get("/api/v1/namespaces", seconds=FIRST_RESPONSE_SECONDS, limit="1")
        releases = list_releases(api)
        trusted = [release for release in releases if release.is_trusted()]
        matches: list[tuple[ReleaseReader, ClusterSection]] = []
        for release in trusted:
            try:
                reader = ReleaseReader(release)
            except ConfigError as error:  # It may be the intended release, so another one must not be chosen.
                raise _unusable(release, error) from error
            clusters = [cluster for cluster in reader.pod_config.clusters if _is_local(cluster, addresses)]
            matches += [(reader, cluster) for cluster in clusters if _is_selected(reader, cluster, name, store)]
        if not matches:
            _raise_if_ignored(releases, trusted, name)
            return None
        if len(matches) > 1:
            raise _ambiguous(matches)
        [(reader, cluster)] = matches
        try:
            return reader.settings_of(cluster)
        except ConfigError as error:
            raise _unusable(reader.release, error) from error


def _etcd_addresses(manifests: Path) -> set[HostPort]:
    """Return the addresses in the static pods of etcd and the API server."""
    urls = []
    for name in ("etcd.yaml", "kube-apiserver.yaml"):
        with suppress(OSError):
            urls += _URL.findall((manifests / name).read_text(errors="replace"))
    addresses = set()
    for url in urls:
        with suppress(ValueError):
            addresses.add(url_host_port(url))
    return addresses


def _is_local(cluster: ClusterSection, addresses: set[HostPort]) -> bool:
    """Return whether the cluster is the etcd of this node's Kubernetes. A release can also protect other clusters."""
    if cluster.etcd is None or cluster.pods is not None or cluster.external_backups is not None:
        return False
    ports = {port for _, port in addresses}
    endpoints = map(url_host_port, cluster.etcd.endpoints)
    return cluster.etcd.kubeadm or any(
        (host, port) in addresses or (port in ports and is_own_address(host)) for host, port in endpoints
    )


def _is_selected(reader: ReleaseReader, cluster: ClusterSection, name: str | None, store: StoreSection | None) -> bool:
    names = (cluster.store, *(copy.store for copy in cluster.copies))
    stores = [reader.with_pod_defaults(reader.pod_config.store(used)) for used in names]
    return name in (None, cluster.name) and (store is None or any(is_same_bucket(store, other) for other in stores))


def is_same_bucket(first: StoreSection, second: StoreSection) -> bool:
    """Return whether the locations are equal, including the endpoint, so that credentials go to no other server."""
    left, right = (location_of(store)._replace(connection_string_file="") for store in (first, second))
    return left == right


def _raise_if_ignored(releases: Sequence[Release], trusted: Sequence[Release], name: str | None) -> None:
    if untrusted := [release.name for release in releases if release not in trusted]:
        raise _error(
            f"the release {', '.join(untrusted)} is not trusted, because it is outside "
            f"{TRUSTED_NAMESPACE} and has no pod with the keys of a control-plane node"
        )
    if trusted:
        wanted = f"this node's etcd under the name {name}" if name else "this node's etcd"
        raise _error(f"no installed release ({', '.join(release.name for release in trusted)}) backs up {wanted}")


def _ambiguous(matches: Sequence[tuple[ReleaseReader, ClusterSection]]) -> ConfigError:
    names = [cluster.name for _, cluster in matches]
    choices = ", ".join(f"{reader.release.name} (cluster {cluster.name})" for reader, cluster in matches)
    selection = "Select one with --cluster NAME." if len(set(names)) > 1 else ""
    return _error(f"several releases back up this node's etcd: {choices}", selection)


def _unusable(release: Release, cause: ConfigError) -> ConfigError:
    state = "" if release.has_ready_pod else ", which has no ready pod,"
    command = f"kubectl -n {release.namespace} exec deployment/{release.deployment_name} -- etcd-dr status"
    return _error(
        f"the release {release.name}{state} cannot be used on this machine: {cause.message}",
        hint("Check the backups in the operator's pod:", ShellCommand(command)) if release.has_ready_pod else "",
    )


def _error(reason: str, advice: str = "") -> ConfigError:
    return ConfigError(
        escape_unprintable(f"no store is configured, and {reason}"), next_step=hint(advice, _SPECIFY_STORE)
    )
