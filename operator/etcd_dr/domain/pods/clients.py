"""Client connection settings (URLs, TLS files and credentials) derived from a StatefulSet's pod template.

A member's advertised URL is used only if it contains the pod's name. A shared Service URL or a pod IP address does not
reliably identify a member, so it is replaced with the pod's DNS name in the headless Service.

If a script starts etcd, the settings are inferred from literal flags in the script. At worst, the connection fails.
Certificates are not validated against each other, because that would require the cryptography library.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from etcd_dr.domain.members.urls import is_loopback, url_host_port
from etcd_dr.domain.pods.statefulset import EtcdCommand, StatefulSet, volume_sources

_CLIENT_PORT = 2379
_LITERAL_FLAG = re.compile(r"""--([a-z-]+)[= ]["']?([^\s"'`$;-][^\s"'`$;]*)["']?(?=[\s;]|$)""")
_PROBES = ("readinessProbe", "livenessProbe", "startupProbe")
_WILDCARD_ADDRESSES = ("0.0.0.0", "::", "")  # noqa: S104 - compared, not bound


class ResourceKeyRef(NamedTuple):
    """A reference to a key in a Secret or ConfigMap. `kind` is `secret` or `configMap`."""

    kind: str
    name: str
    key: str

    def display_name(self, namespace: str) -> str:
        return f"{self.kind.lower()}/{namespace}/{self.name}[{self.key}]"


def print_key_command(file: str) -> str:
    """Return the kubectl command that prints the value of a Secret or ConfigMap key.

    `file` identifies the key in the format of `ResourceKeyRef.display_name`. If `file` is an ordinary path instead, an
    empty string is returned.
    """
    if (match := re.fullmatch(r"(secret|configmap)/(.+)/(.+)\[(.+)\]", file)) is None:
        return ""
    kind, namespace, name, key = match.groups()
    field = "jsonpath={.data." + key.replace(".", r"\.") + "}"
    command = shlex.join(["kubectl", "-n", namespace, "get", kind, name, "-o", field])
    return f"{command} | base64 -d" if kind == "secret" else command


def mounted_resources(statefulset: StatefulSet) -> list[tuple[str, str]]:
    volumes = statefulset.template["spec"].get("volumes") or ()
    return list(dict.fromkeys((kind, name) for volume in volumes for kind, name, _ in volume_sources(volume)))


@dataclass(frozen=True, slots=True)
class PodEtcd:
    """The etcd configuration of one pod."""

    statefulset: StatefulSet
    pod: str
    command: EtcdCommand
    setting: Callable[[str], str | None]

    def get(self, flag: str) -> str:
        container = self.statefulset.container
        script = " ".join([*(container.get("command") or ()), *(container.get("args") or ())])
        script_flags = dict(_LITERAL_FLAG.findall(script)) if self.command.uncertainty else {}
        return self.setting(flag) or script_flags.get(flag, "")

    def urls(self, flag: str) -> list[str]:
        return [url.strip().rstrip("/") for url in self.get(flag).split(",") if url.strip().startswith("http")]

    @property
    def dns_names(self) -> list[str]:
        """The DNS names that the headless Service provides for the pod.

        The first name can be resolved from any namespace, regardless of the cluster's DNS domain.
        """
        short = f"{self.pod}.{self.statefulset.spec.get('serviceName') or self.statefulset.name}"
        namespace = self.statefulset.namespace
        return [f"{short}.{namespace}.svc", f"{short}.{namespace}.svc.cluster.local", f"{short}.{namespace}", short]

    @property
    def advertised_url(self) -> str | None:
        pod_urls = (
            url for url in self.urls("advertise-client-urls") if url_host_port(url)[0].partition(".")[0] == self.pod
        )
        return next((url for url in pod_urls if "$" not in url and url_host_port(url)[1]), None)

    def pod_for_host(self, host: str) -> str | None:
        """Return the pod name for a hostname, or None if the host is not part of this StatefulSet.

        The pod does not have to exist.
        """
        pod, _, domain = host.partition(".")
        hostnames = (*self.dns_names, *(url_host_port(url)[0] for url in self.urls("advertise-client-urls")))
        domains = {name.partition(".")[2] for name in hostnames if name.startswith(f"{self.pod}.")}
        is_service_domain = domain in domains or f"{self.pod}.{domain}".startswith(f"{self.dns_names[0]}.")
        return pod if is_service_domain and re.fullmatch(rf"{re.escape(self.statefulset.name)}-\d+", pod) else None

    def url_for_host(self, host: str) -> str:
        listening = sorted(self.urls("listen-client-urls"), key=is_loopback)
        urls = [url for url in (*listening, *self.urls("advertise-client-urls")) if url_host_port(url)[1]]
        if urls:
            return f"{urls[0].partition(':')[0]}://{host}:{url_host_port(urls[0])[1]}"
        ports = (
            port["containerPort"]
            for port in self.statefulset.container.get("ports") or ()
            if "client" in port.get("name", "")
        )
        return f"{'https' if self.get('cert-file') else 'http'}://{host}:{next(ports, _CLIENT_PORT)}"

    def is_unreachable_by_port_forward(self, port: int) -> bool:
        """Return whether etcd binds the port only to a specific non-loopback address.

        Port forwarding connects to localhost, so it cannot reach such a listener.
        """
        flags = (f"listen-{kind}-urls" for kind in ("client", "peer", "metrics", "client-http"))
        urls = [url for flag in flags for url in self.urls(flag) if url_host_port(url)[1] == port]
        return bool(urls) and not any(is_loopback(url) or url_host_port(url)[0] in _WILDCARD_ADDRESSES for url in urls)

    def keys_at(self, path: str) -> list[ResourceKeyRef]:
        return [ResourceKeyRef(*candidate) for candidate in self.statefulset.keys_at(path, self.command.environment)]

    @property
    def etcdctl_options(self) -> Mapping[str, str]:
        probes = (self.statefulset.container.get(name, {}).get("exec", {}).get("command") or () for name in _PROBES)
        variables = self.command.environment.items()
        options = {
            name.removeprefix("ETCDCTL_").lower(): text for name, text in variables if name.startswith("ETCDCTL_")
        }
        return dict(_LITERAL_FLAG.findall(" ".join(word for probe in probes for word in probe))) | options

    @property
    def root_password_key(self) -> ResourceKeyRef | None:
        """The Secret key that contains the root password in Bitnami's chart, or None if it is not set."""
        for entry in self.statefulset.container.get("env") or ():
            if entry["name"] == "ETCD_ROOT_PASSWORD" and (source := entry.get("valueFrom", {}).get("secretKeyRef")):
                return ResourceKeyRef("secret", source["name"], source["key"])
        return None
