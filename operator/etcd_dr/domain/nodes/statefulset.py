"""etcd in the pods of a StatefulSet, as the Kubernetes API describes it: the set, its pods, their claims and volumes.

- Objects stay the API's own JSON. What is asked of them here is what `health`, the doctor and recoveries share.
- A set is *held* while its template has our scheduling gate and its update strategy is OnDelete: pods that run are left
  alone, and a new one waits until the gate is taken from it (Kubernetes 1.30, "Pod Scheduling Readiness").
- Settings are those of the set's own template, without what a hold has changed in it.
"""

from __future__ import annotations

import copy
import json
import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from etcd_dr.domain.members.observation import NOT_ASKED, Answer

Document = Mapping[str, Any]
Values = Mapping[tuple[str, str], Mapping[str, str]]
"""The data of ConfigMaps and Secrets, by kind (`configMap`, `secret`) and name; one that was not read is not there."""

GATE = "etcd-dr.io/recovery"
"""The name of our scheduling gate, and of the annotations by which a held set and its template tell what they were."""
BITNAMI_CONFIG_FILE = "/opt/bitnami/etcd/conf/etcd.yaml"
"""Bitnami's start script passes this file as --config-file if it exists (bitnami/containers, run.sh and etcd-env.sh).
It ignores other names in that directory, including the `etcd.conf.yml` that some chart versions create."""
_REFERENCE = re.compile(r"\$\$|\$\((\w+)\)")
_VARIABLE = re.compile(r"\$(?:\{(\w+)\}|(\w+))")
_VERSION = re.compile(r":v?(\d+\.\d+\.\d+)[^/]*$")
_SHELLS = ("sh", "bash", "ash", "dash")
_OF_METADATA = re.compile(r"metadata\.(labels|annotations)\['(.+)'\]")


@dataclass(frozen=True, slots=True)
class Command:
    """What etcd is started with in one pod: `arguments` follow the program's name, `environment` is the container's.

    `script`: the program that starts etcd, where that is not the container itself. `hidden`: why etcd may see other
    flags than these; empty: it does not.
    """

    arguments: tuple[str, ...]
    environment: Mapping[str, str]
    script: str = ""
    hidden: str = ""


@dataclass(frozen=True, slots=True)
class StatefulSet:
    """One set. `container_name` is that of etcd's container; empty: the one that looks most like it."""

    document: Document
    container_name: str = ""

    @property
    def name(self) -> str:
        return str(self.document["metadata"]["name"])

    @property
    def namespace(self) -> str:
        return str(self.document["metadata"]["namespace"])

    @property
    def spec(self) -> Document:
        spec: Document = self.document["spec"]
        return spec

    @property
    def replicas(self) -> int:
        return int(self.spec.get("replicas", 1))

    @property
    def is_ordered(self) -> bool:
        """Whether a pod is made only once those before it are ready."""
        return bool(self.spec.get("podManagementPolicy") != "Parallel")

    @property
    def is_held(self) -> bool:
        return is_gated(self.spec["template"])

    @property
    def notes(self) -> dict[str, Any]:
        """What a hold keeps in the set's annotation: its `updateStrategy`, and by recovery which pods `ran`."""
        return annotation(self.document)

    @property
    def template(self) -> dict[str, Any]:
        """A copy of the set's own template: without our gate, and without what lets one member join."""
        template: dict[str, Any] = copy.deepcopy(self.spec["template"])
        spec = template["spec"]
        metadata = template["metadata"]
        before = annotation(template).get("container", {})
        metadata["annotations"] = {name: text for name, text in metadata.get("annotations", {}).items() if name != GATE}
        spec["schedulingGates"] = [gate for gate in spec.get("schedulingGates", ()) if gate["name"] != GATE]
        etcd = self.container_in(template)
        etcd |= before
        for name in (name for name, value in before.items() if value is None):
            del etcd[name]
        return template

    @property
    def container(self) -> Document:
        """etcd's container in the set's own template."""
        return self.container_in(self.template)

    @property
    def has_bitnami_script(self) -> bool:
        """Whether Bitnami's image starts etcd by its script, with only settings that etcd can also read without it."""
        container = self.container
        names = {entry["name"] for entry in container.get("env") or ()}
        is_plain = not (container.get("command") or container.get("args") or any("ETCD_CFG_" in n for n in names))
        return "ETCD_ON_K8S" in names and is_plain

    @property
    def etcd_version(self) -> str | None:
        """What the tag of etcd's image says; None where it is no version."""
        found = _VERSION.search(self.container.get("image", "").partition("@")[0])
        return found[1] if found else None

    @property
    def as_owner(self) -> Document:
        """What an object has in its `ownerReferences` that goes with the set."""
        uid = self.document["metadata"]["uid"]
        return {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": self.name, "uid": uid}

    def container_in(self, pod: Document) -> dict[str, Any]:
        """Return etcd's container of a pod or a template."""

        def likeness(container: Document) -> tuple[bool, ...]:
            program = posixpath.basename(next(iter(container.get("command") or ()), ""))
            name = container["name"]
            image = container.get("image", "")
            return name == self.container_name, name == "etcd", program == "etcd", "etcd" in image

        found: dict[str, Any] = max(pod["spec"]["containers"], key=likeness)
        return found

    def pod_name(self, number: int) -> str:
        """Return the name of the first pod for 0, and so on."""
        return f"{self.name}-{self.spec.get('ordinals', {}).get('start', 0) + number}"

    def claims_of(self, pod: str) -> dict[str, str]:
        """Return the names of a pod's claims, by the name of their volume in it."""
        names = (claim["metadata"]["name"] for claim in self.spec.get("volumeClaimTemplates") or ())
        return {name: f"{name}-{pod}" for name in names}

    def mount_of(self, path: str) -> Document | None:
        """Return the volume mount of etcd's container in which a path lies."""
        mounts = self.container.get("volumeMounts") or ()
        around = [mount for mount in mounts if f"{path}/".startswith(f"{mount['mountPath'].rstrip('/')}/")]
        return max(around, key=lambda mount: len(mount["mountPath"]), default=None)

    def claim_of(self, path: str, pod: str) -> str | None:
        """Return the claim of a pod in which a path lies; None: what is written there is gone with the pod."""
        mount = self.mount_of(path)
        return self.claims_of(pod).get(mount["name"]) if mount is not None else None

    def is_mounted_from_api(self, path: str) -> bool:
        """Say whether a path lies in a claim, a Secret or a ConfigMap, which other pods can mount too."""
        mounted = (self.mount_of(path) or {}).get("name")
        volumes = self.template["spec"].get("volumes") or ()
        volume: Document = next((each for each in volumes if each["name"] == mounted), {})
        return mounted in self.claims_of("") or any(kind in volume for kind in ("secret", "configMap", "projected"))

    def keys_at(self, path: str, environment: Mapping[str, str]) -> list[tuple[str, str, str]]:
        """Return the kind, name and key of each Secret or ConfigMap entry that may provide a file in etcd's container.

        There can be several candidates, because a projected volume does not specify which source has which key.
        """
        path = posixpath.normpath(path)
        mount = self.mount_of(path) if path.startswith("/") else None
        if mount is None:
            return []
        sub_path = mount.get("subPath") or expanded(mount.get("subPathExpr", ""), environment)
        path_in_volume = posixpath.normpath(posixpath.join(sub_path, posixpath.relpath(path, mount["mountPath"])))
        candidates = []
        for volume in self.template["spec"].get("volumes") or ():
            if volume["name"] != mount["name"]:
                continue
            for kind, name, source in volume_sources(volume):
                keys = {posixpath.normpath(item["path"]): item["key"] for item in source.get("items") or ()}
                if key := keys.get(path_in_volume) if keys else path_in_volume:
                    candidates.append((kind, name, key))
        return candidates

    def _has_bitnami_config_file(self, values: Values, environment: Mapping[str, str]) -> bool:
        """Return whether Bitnami's script finds its configuration file. An unreadable ConfigMap may contain it."""
        if not self.has_bitnami_script:
            return False
        candidates = self.keys_at(BITNAMI_CONFIG_FILE, environment)
        return any((kind, name) not in values or key in values[kind, name] for kind, name, key in candidates)

    @property
    def references(self) -> frozenset[tuple[str, str]]:
        """The ConfigMaps and Secrets that determine etcd's variables and flags, as keys of `Values`."""
        container = self.container
        found = set()
        for kind in ("configMap", "secret"):
            sources = [entry.get(f"{kind}Ref") for entry in container.get("envFrom") or ()]
            sources += [entry.get("valueFrom", {}).get(f"{kind}KeyRef") for entry in container.get("env") or ()]
            found |= {(kind, source["name"]) for source in sources if source}
        if self.has_bitnami_script:
            found |= {(kind, name) for kind, name, _ in self.keys_at(BITNAMI_CONFIG_FILE, {})}
        return frozenset(found)

    def command(self, pod: str, values: Values, *, running: Document | None = None) -> Command:
        """Return what etcd is started with in this pod. `running` is the pod as it is now, which knows its address."""
        container = self.container
        environment = {"HOSTNAME": pod}
        for name, value in self._variables(container, pod, values, running or {}):
            environment[name] = expanded(value, environment) if isinstance(value, _Written) else value
        if self._has_bitnami_config_file(values, environment):
            return Command((f"--config-file={BITNAMI_CONFIG_FILE}",), environment)
        program = [expanded(word, environment) for word in container.get("command") or ()]
        arguments = [expanded(word, environment) for word in container.get("args") or ()]
        words = [*program, *arguments]
        # Without a command the image says what runs. etcd's own has no entry point, so its arguments may begin with etcd.
        if not words or words[0].startswith("-"):
            return Command(tuple(words), environment)
        if posixpath.basename(words[0]) == "etcd":
            return Command(tuple(words[1:]), environment)
        is_inline = posixpath.basename(words[0]) in _SHELLS and len(words) > 2 and words[1].endswith("c")
        flags = _flags_in_script(words[2], environment) if is_inline else None
        if flags is not None:
            return Command(flags, environment, script=words[0])
        hidden = (
            f"etcd is started through {words[0]}, so it may not receive the flags and environment variables in the "
            "pod template"
        )
        return Command((), environment, script=words[0], hidden=hidden)

    def _variables(self, container: Document, pod: str, values: Values, running: Document) -> Iterator[tuple[str, str]]:
        """Yield the container's variables in the order in which the kubelet sets them; one that is not known is left out."""
        for source in container.get("envFrom") or ():
            for kind in ("configMap", "secret"):
                found = values.get((kind, source.get(f"{kind}Ref", {}).get("name", "")), {})
                yield from ((f"{source.get('prefix', '')}{name}", value) for name, value in found.items())
        for entry in container.get("env") or ():
            source = entry.get("valueFrom") or {}
            if not source:
                yield entry["name"], _Written(entry.get("value", ""))
            elif "fieldRef" in source and (value := self._field(source["fieldRef"]["fieldPath"], pod, running)):
                yield entry["name"], value
            for kind in ("configMap", "secret"):
                named = source.get(f"{kind}KeyRef") or {}
                if named.get("key") in (found := values.get((kind, named.get("name", "")), {})):
                    yield entry["name"], found[named["key"]]

    def _field(self, path: str, pod: str, running: Document) -> str:
        if found := _OF_METADATA.fullmatch(path):
            own = {"statefulset.kubernetes.io/pod-name": pod, "apps.kubernetes.io/pod-index": pod.rpartition("-")[2]}
            return str({**self.template["metadata"].get(found[1], {}), **own}.get(found[2], ""))
        known = {"metadata.name": pod, "metadata.namespace": self.namespace}
        part, _, name = path.partition(".")
        return known.get(path) or str(running.get(part, {}).get(name, ""))


class _Written(str):
    """A value that stands in the template itself: only there are references to other variables filled in."""

    __slots__ = ()


def expanded(text: str, environment: Mapping[str, str]) -> str:
    """Return a text with `$(NAME)` filled in as the kubelet does: one that is not known stays, and `$$` is a `$`."""
    return _REFERENCE.sub(lambda found: environment.get(found[1], found[0]) if found[1] else "$", text)


def volume_sources(volume: Document) -> Iterator[tuple[str, str, Document]]:
    """Yield the kind, name and definition of each Secret and ConfigMap in a volume."""
    for source in volume.get("projected", {}).get("sources") or (volume,):
        for kind in ("secret", "configMap"):
            if definition := source.get(kind):
                yield kind, definition.get("secretName") or definition["name"], definition


def _flags_in_script(script: str, environment: Mapping[str, str]) -> tuple[str, ...] | None:
    """Return the flags of the one line of a script that starts etcd; None where that is not plain to see."""
    lines = re.findall(
        r"(?:^|&&|;)\s*(?:exec\s+)?(?:\S*/)?etcd(?=\s|$)(.*)$", script.replace("\\\n", " "), re.MULTILINE
    )
    if len(lines) != 1:
        return None
    is_set_here = frozenset(re.findall(r"(\w+)=", script))
    known = {name: value for name, value in environment.items() if name not in is_set_here}
    try:
        words = shlex.split(lines[0], comments=True)
    except ValueError:
        return None
    flags = tuple(_VARIABLE.sub(lambda found: known.get(found[1] or found[2], found[0]), word) for word in words)
    return None if any(sign in flag for flag in flags for sign in "$`") else flags


def annotation(document: Document) -> dict[str, Any]:
    """Return what a hold has noted on a set, a template or a pod."""
    try:
        found = json.loads(document["metadata"].get("annotations", {}).get(GATE) or "{}")
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}


def is_gated(pod: Document) -> bool:
    """Say whether a pod, or a template, has our gate."""
    return any(gate["name"] == GATE for gate in pod["spec"].get("schedulingGates") or ())


def container_status(pod: Document, name: str) -> Document:
    """Return what the kubelet says of one container of a pod; nothing before it has tried to start it."""
    statuses = pod.get("status", {}).get("containerStatuses") or ()
    return next((status for status in statuses if status["name"] == name), {})


@dataclass(frozen=True, slots=True)
class StatefulSetReport:
    """What the API said of a set at one moment. `statefulset` None: there is none of this name.

    `pods` and `claims` are the set's own, by name. `volumes` are the PersistentVolumes that are or were bound to such a
    claim; to list them takes a right for the whole cluster.
    """

    namespace: str
    name: str
    statefulset: StatefulSet | None = None
    values: Values = field(default_factory=dict, repr=False)
    pods: Mapping[str, Document] = field(default_factory=dict)
    claims: Mapping[str, Document] = field(default_factory=dict)
    volumes: Answer[tuple[Document, ...]] = NOT_ASKED

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"

    @property
    def members(self) -> tuple[str, ...]:
        """The names of the pods that are meant to run. Of a set that is gone, or scaled to 0: those that had a claim."""
        if self.statefulset is not None and self.statefulset.replicas:
            return tuple(map(self.statefulset.pod_name, range(self.statefulset.replicas)))
        claims = [*self.claims, *(volume["spec"]["claimRef"]["name"] for volume in self.volumes.value or ())]
        return tuple(f"{self.name}-{number}" for number in sorted({int(name.rpartition("-")[2]) for name in claims}))

    def command(self, pod: str) -> Command | None:
        """Return what etcd is started with in a pod; None where the set is gone."""
        return self.statefulset.command(pod, self.values, running=self.pods.get(pod)) if self.statefulset else None

    def status(self, pod: str) -> Document:
        """Return what the kubelet says of etcd's container in a pod; nothing where there is none."""
        found = self.pods.get(pod)
        return container_status(found, self.statefulset.container["name"]) if found and self.statefulset else {}

    def kubectl(self, *words: str) -> str:
        """Return a command for the set's namespace that can be pasted."""
        return shlex.join(["kubectl", "-n", self.namespace, *words])

    def named_in(self, advice: str, *, pod: str, serving: str) -> str:
        """Return advice whose commands stood for any set (`platforms.Pods`) for this one. etcdctl runs in `serving`."""
        advice = advice.replace("-n NAMESPACE exec POD", f"-n NAMESPACE exec {serving}")
        return re.sub(r"\bPOD\b", pod, advice.replace("-n NAMESPACE", f"-n {self.namespace}"))
