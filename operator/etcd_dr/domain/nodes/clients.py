"""What the template of a StatefulSet tells a client: each member's URL, and the files and the login that it needs.

- A member's URL is the one that it advertises, where that has the pod's name. One that all share (a Service), or an
  address that changes with the pod, gives way to the pod's name in the headless Service.
- A script may hide etcd's flags. What stands in it in plain words is a hint that is good enough to connect: a wrong one
  fails, and changes nothing.
- Which certificate fits which is not decided here: that takes cryptography.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from etcd_dr.domain.members.cluster_view import is_loopback, place_of
from etcd_dr.domain.nodes.statefulset import Command, StatefulSet, volume_sources

_CLIENT_PORT = 2379
_PLAIN_FLAG = re.compile(r"""--([a-z-]+)[= ]["']?([^\s"'`$;-][^\s"'`$;]*)["']?(?=[\s;]|$)""")
_PROBES = ("readinessProbe", "livenessProbe", "startupProbe")
_EVERYWHERE = ("0.0.0.0", "::", "")  # noqa: S104 - compared, not bound


class Key(NamedTuple):
    """One key of a `secret` or a `configMap`."""

    kind: str
    name: str
    key: str

    def in_words(self, namespace: str) -> str:
        """Return what it is called where a file would be named."""
        return f"{self.kind.lower()}/{namespace}/{self.name}[{self.key}]"


def printed_by(file: str) -> str:
    """Return a command that prints what `Key.in_words` has named; nothing for a file."""
    if (found := re.fullmatch(r"(secret|configmap)/(.+)/(.+)\[(.+)\]", file)) is None:
        return ""
    kind, namespace, name, key = found.groups()
    field = "jsonpath={.data." + key.replace(".", r"\.") + "}"
    return shlex.join(["kubectl", "-n", namespace, "get", kind, name, "-o", field]) + " | base64 -d" * (
        kind == "secret"
    )


def mounted(statefulset: StatefulSet) -> list[tuple[str, str]]:
    """Return kind and name of the Secrets and ConfigMaps among the pods' volumes, those of side containers too."""
    volumes = statefulset.template["spec"].get("volumes") or ()
    return list(dict.fromkeys((kind, name) for volume in volumes for kind, name, _ in volume_sources(volume)))


@dataclass(frozen=True, slots=True)
class PodEtcd:
    """etcd in one pod. `setting` returns a flag by its name, wherever it is set."""

    statefulset: StatefulSet
    pod: str
    command: Command
    setting: Callable[[str], str | None]

    def get(self, flag: str) -> str:
        """Return a setting, else what a script plainly says of it; empty where there is none."""
        container = self.statefulset.container
        script = " ".join([*(container.get("command") or ()), *(container.get("args") or ())])
        hints = dict(_PLAIN_FLAG.findall(script)) if self.command.hidden else {}
        return self.setting(flag) or hints.get(flag, "")

    def urls(self, flag: str) -> list[str]:
        return [url.strip().rstrip("/") for url in self.get(flag).split(",") if url.strip().startswith("http")]

    @property
    def names(self) -> list[str]:
        """The pod's names in its headless Service; the first one holds in every namespace and cluster domain."""
        short = f"{self.pod}.{self.statefulset.spec.get('serviceName') or self.statefulset.name}"
        namespace = self.statefulset.namespace
        return [f"{short}.{namespace}.svc", f"{short}.{namespace}.svc.cluster.local", f"{short}.{namespace}", short]

    @property
    def own_url(self) -> str | None:
        """The client URL that it advertises under its own name."""
        own = (url for url in self.urls("advertise-client-urls") if place_of(url)[0].partition(".")[0] == self.pod)
        return next((url for url in own if "$" not in url and place_of(url)[1]), None)

    def pod_named_by(self, host: str) -> str | None:
        """Return the pod of this set that a host is a name of, also one that the set no longer has, or not yet."""
        pod, _, domain = host.partition(".")
        known = (*self.names, *(place_of(url)[0] for url in self.urls("advertise-client-urls")))
        domains = {name.partition(".")[2] for name in known if name.startswith(f"{self.pod}.")}
        is_ours = domain in domains or f"{self.pod}.{domain}".startswith(f"{self.names[0]}.")
        return pod if is_ours and re.fullmatch(rf"{re.escape(self.statefulset.name)}-\d+", pod) else None

    def url_at(self, host: str) -> str:
        """Return its client URL under another name."""
        listening = sorted(self.urls("listen-client-urls"), key=is_loopback)
        known = [url for url in (*listening, *self.urls("advertise-client-urls")) if place_of(url)[1]]
        if known:
            return f"{known[0].partition(':')[0]}://{host}:{place_of(known[0])[1]}"
        ports = (
            port["containerPort"]
            for port in self.statefulset.container.get("ports") or ()
            if "client" in port.get("name", "")
        )
        return f"{'https' if self.get('cert-file') else 'http'}://{host}:{next(ports, _CLIENT_PORT)}"

    def is_deaf_to_forwards(self, port: int) -> bool:
        """Say whether it listens on a port at the pod's own address alone: a port-forward arrives at localhost."""
        flags = (f"listen-{kind}-urls" for kind in ("client", "peer", "metrics", "client-http"))
        urls = [url for flag in flags for url in self.urls(flag) if place_of(url)[1] == port]
        return bool(urls) and not any(is_loopback(url) or place_of(url)[0] in _EVERYWHERE for url in urls)

    def key_at(self, path: str) -> list[Key]:
        """Return what may be the file at a path of etcd's container: a volume of several sources does not say which."""
        return [Key(*candidate) for candidate in self.statefulset.keys_at(path, self.command.environment)]

    @property
    def etcdctl(self) -> Mapping[str, str]:
        """What etcdctl is told in the container, by variables or in a probe: `cacert`, `cert`, `key`, `user`, `password`."""
        probes = (self.statefulset.container.get(name, {}).get("exec", {}).get("command") or () for name in _PROBES)
        variables = self.command.environment.items()
        said = {name.removeprefix("ETCDCTL_").lower(): text for name, text in variables if name.startswith("ETCDCTL_")}
        return dict(_PLAIN_FLAG.findall(" ".join(word for probe in probes for word in probe))) | said

    @property
    def password_variable(self) -> Key | None:
        """Where root's password comes from, as Bitnami's chart has it."""
        for entry in self.statefulset.container.get("env") or ():
            if entry["name"] == "ETCD_ROOT_PASSWORD" and (source := entry.get("valueFrom", {}).get("secretKeyRef")):
                return Key("secret", source["name"], source["key"])
        return None
