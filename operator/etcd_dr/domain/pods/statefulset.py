"""Accessors for the Kubernetes API objects of an etcd StatefulSet and its pods, PVCs and volumes.

To block pod scheduling, a recovery adds a scheduling gate to the pod template and sets the update strategy to OnDelete.
Running pods are unaffected, and new pods wait until their gate is removed (Kubernetes 1.30, "Pod Scheduling
Readiness"). etcd's settings are always read from the original template, without the recovery's changes.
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

from etcd_dr.domain.members.observation import NOT_PROBED, ProbeResult
from etcd_dr.domain.nodes.pod_variables import expand_references

Document = Mapping[str, Any]
ReferencedData = Mapping[tuple[str, str], Mapping[str, str]]
"""ConfigMap and Secret data, keyed by kind (`configMap` or `secret`) and name. Unread objects are omitted."""

RECOVERY_GATE = "etcd-dr.io/recovery"
"""The name of the recovery's scheduling gate, and of the annotation that stores the original settings."""
ABANDONED_ANNOTATION = "etcd-dr.io/given-up"
"""The annotation that marks a volume as abandoned. Its value records who made the decision."""
BITNAMI_CONFIG_FILE = "/opt/bitnami/etcd/conf/etcd.yaml"
"""The file that Bitnami's start script passes as --config-file if it exists.

The script ignores other files in that directory, including the `etcd.conf.yml` that some chart versions create
(bitnami/containers, run.sh and etcd-env.sh).
"""
_VARIABLE = re.compile(r"\$(?:\{(\w+)\}|(\w+))")
_VERSION = re.compile(r":v?(\d+\.\d+\.\d+)[^/]*$")
_SHELLS = ("sh", "bash", "ash", "dash")
_METADATA_FIELD = re.compile(r"metadata\.(labels|annotations)\['(.+)'\]")


@dataclass(frozen=True, slots=True)
class EtcdCommand:
    """The arguments and environment of etcd in one pod.

    `arguments` excludes the program name. `script` is the wrapper that starts etcd, if any. If etcd's actual flags may
    differ from `arguments`, `uncertainty` explains why.
    """

    arguments: tuple[str, ...]
    environment: Mapping[str, str]
    script: str = ""
    uncertainty: str = ""


@dataclass(frozen=True, slots=True)
class StatefulSet:
    """A StatefulSet that runs etcd. If `container_name` is empty, the etcd container is detected automatically."""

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
        """Whether each pod is created only after the previous pods are ready."""
        return bool(self.spec.get("podManagementPolicy") != "Parallel")

    @property
    def is_scheduling_blocked(self) -> bool:
        return is_gated(self.spec["template"])

    @property
    def saved_state(self) -> dict[str, Any]:
        """The state that a recovery saved in an annotation on the StatefulSet.

        The `updateStrategy` key contains the original update strategy. The `ran` key records which pods were running at
        the time of each recovery.
        """
        return recovery_annotation(self.document)

    @property
    def template(self) -> dict[str, Any]:
        """A copy of the original pod template, without the scheduling gate or a recovery's container overrides."""
        template: dict[str, Any] = copy.deepcopy(self.spec["template"])
        spec = template["spec"]
        metadata = template["metadata"]
        original_fields = recovery_annotation(template).get("container", {})
        metadata["annotations"] = {
            name: text for name, text in metadata.get("annotations", {}).items() if name != RECOVERY_GATE
        }
        spec["schedulingGates"] = [gate for gate in spec.get("schedulingGates", ()) if gate["name"] != RECOVERY_GATE]
        etcd = self.container_in(template)
        etcd |= original_fields
        for name, value in original_fields.items():
            if value is None:
                del etcd[name]
        return template

    @property
    def container(self) -> Document:
        return self.container_in(self.template)

    @property
    def has_bitnami_script(self) -> bool:
        """Whether etcd uses Bitnami's startup script without any `ETCD_CFG_*` variables."""
        container = self.container
        names = {entry["name"] for entry in container.get("env") or ()}
        is_plain = not (container.get("command") or container.get("args") or any("ETCD_CFG_" in name for name in names))
        return "ETCD_ON_K8S" in names and is_plain

    @property
    def etcd_version(self) -> str | None:
        match = _VERSION.search(self.container.get("image", "").partition("@")[0])
        return match[1] if match else None

    @property
    def owner_reference(self) -> Document:
        uid = self.document["metadata"]["uid"]
        return {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": self.name, "uid": uid}

    def container_in(self, pod: Document) -> dict[str, Any]:
        """Return the container in a pod or pod template that is most likely to run etcd."""

        def score(container: Document) -> tuple[bool, ...]:
            program = posixpath.basename(next(iter(container.get("command") or ()), ""))
            name = container["name"]
            image = container.get("image", "")
            return name == self.container_name, name == "etcd", program == "etcd", "etcd" in image

        best_match: dict[str, Any] = max(pod["spec"]["containers"], key=score)
        return best_match

    def pod_name(self, index: int) -> str:
        return f"{self.name}-{self.spec.get('ordinals', {}).get('start', 0) + index}"

    def pvc_names(self, pod: str) -> dict[str, str]:
        names = (claim["metadata"]["name"] for claim in self.spec.get("volumeClaimTemplates") or ())
        return {name: f"{name}-{pod}" for name in names}

    def mount_for_path(self, path: str) -> Document | None:
        mounts = self.container.get("volumeMounts") or ()
        enclosing = [mount for mount in mounts if f"{path}/".startswith(f"{mount['mountPath'].rstrip('/')}/")]
        return max(enclosing, key=lambda mount: len(mount["mountPath"]), default=None)

    def pvc_for_path(self, path: str, pod: str) -> str | None:
        mount = self.mount_for_path(path)
        return self.pvc_names(pod).get(mount["name"]) if mount is not None else None

    def is_mounted_from_api(self, path: str) -> bool:
        """Return whether `path` is on a PVC, Secret or ConfigMap volume, which another pod can also mount."""
        volume_name = (self.mount_for_path(path) or {}).get("name")
        volumes = self.template["spec"].get("volumes") or ()
        volume: Document = next((candidate for candidate in volumes if candidate["name"] == volume_name), {})
        return volume_name in self.pvc_names("") or any(kind in volume for kind in ("secret", "configMap", "projected"))

    def keys_at(self, path: str, environment: Mapping[str, str]) -> list[tuple[str, str, str]]:
        """Return the Secret and ConfigMap entries that may be mounted at `path` in the etcd container.

        Each entry is a (kind, name, key) tuple. There can be several candidates, because a projected volume does not
        specify which of its sources contains which key.
        """
        path = posixpath.normpath(path)
        mount = self.mount_for_path(path) if path.startswith("/") else None
        if mount is None:
            return []
        sub_path = mount.get("subPath") or expand_references(mount.get("subPathExpr", ""), environment)
        path_in_volume = posixpath.normpath(posixpath.join(sub_path, posixpath.relpath(path, mount["mountPath"])))
        candidates = []
        for volume in self.template["spec"].get("volumes") or ():
            if volume["name"] != mount["name"]:
                continue
            for kind, name, source in volume_sources(volume):
                keys = {posixpath.normpath(item["path"]): item["key"] for item in source.get("items") or ()}
                key = keys.get(path_in_volume) if keys else path_in_volume
                if key:
                    candidates.append((kind, name, key))
        return candidates

    def _has_bitnami_config_file(self, values: ReferencedData, environment: Mapping[str, str]) -> bool:
        """Return whether Bitnami's etcd configuration file is mounted in the container.

        If a ConfigMap that could provide the file is unreadable, the file is assumed to exist.
        """
        if not self.has_bitnami_script:
            return False
        candidates = self.keys_at(BITNAMI_CONFIG_FILE, environment)
        return any((kind, name) not in values or key in values[kind, name] for kind, name, key in candidates)

    @property
    def references(self) -> frozenset[tuple[str, str]]:
        """The kind and name of each ConfigMap and Secret that affects etcd's environment or flags."""
        container = self.container
        references = set()
        for kind in ("configMap", "secret"):
            sources = [entry.get(f"{kind}Ref") for entry in container.get("envFrom") or ()]
            sources += [entry.get("valueFrom", {}).get(f"{kind}KeyRef") for entry in container.get("env") or ()]
            references |= {(kind, source["name"]) for source in sources if source}
        if self.has_bitnami_script:
            references |= {(kind, name) for kind, name, _ in self.keys_at(BITNAMI_CONFIG_FILE, {})}
        return frozenset(references)

    def command(self, pod: str, values: ReferencedData, *, running: Document | None = None) -> EtcdCommand:
        """Resolve etcd's arguments and environment for a pod. `running` is the live pod object."""
        container = self.container
        environment = {"HOSTNAME": pod}
        for name, value in self._variables(container, pod, values, running or {}):
            environment[name] = expand_references(value, environment) if isinstance(value, _InlineValue) else value
        if self._has_bitnami_config_file(values, environment):
            return EtcdCommand((f"--config-file={BITNAMI_CONFIG_FILE}",), environment)
        program = [expand_references(word, environment) for word in container.get("command") or ()]
        arguments = [expand_references(word, environment) for word in container.get("args") or ()]
        words = [*program, *arguments]
        # Without a command, the image's entrypoint runs. The official etcd image has no entrypoint, so the first
        # argument can be the etcd binary.
        if not words or words[0].startswith("-"):
            return EtcdCommand(tuple(words), environment)
        if posixpath.basename(words[0]) == "etcd":
            return EtcdCommand(tuple(words[1:]), environment)
        is_inline = posixpath.basename(words[0]) in _SHELLS and len(words) > 2 and words[1].endswith("c")
        flags = _flags_in_script(words[2], environment) if is_inline else None
        if flags is not None:
            return EtcdCommand(flags, environment, script=words[0])
        uncertainty = (
            f"etcd is started through {words[0]}, so it may not receive the flags and environment variables in the "
            "pod template"
        )
        return EtcdCommand((), environment, script=words[0], uncertainty=uncertainty)

    def _variables(
        self, container: Document, pod: str, values: ReferencedData, running: Document
    ) -> Iterator[tuple[str, str]]:
        """Yield the container's environment variables in the order in which the kubelet evaluates them.

        Variables whose values cannot be determined are skipped.
        """
        for source in container.get("envFrom") or ():
            for kind in ("configMap", "secret"):
                data = values.get((kind, source.get(f"{kind}Ref", {}).get("name", "")), {})
                yield from ((f"{source.get('prefix', '')}{name}", value) for name, value in data.items())
        for entry in container.get("env") or ():
            source = entry.get("valueFrom") or {}
            if not source:
                yield entry["name"], _InlineValue(entry.get("value", ""))
            elif "fieldRef" in source and (
                value := self._resolve_field_ref(source["fieldRef"]["fieldPath"], pod, running)
            ):
                yield entry["name"], value
            for kind in ("configMap", "secret"):
                key_ref = source.get(f"{kind}KeyRef") or {}
                if key_ref.get("key") in (data := values.get((kind, key_ref.get("name", "")), {})):
                    yield entry["name"], data[key_ref["key"]]

    def _resolve_field_ref(self, path: str, pod: str, running: Document) -> str:
        if match := _METADATA_FIELD.fullmatch(path):
            pod_labels = {
                "statefulset.kubernetes.io/pod-name": pod,
                "apps.kubernetes.io/pod-index": pod.rpartition("-")[2],
            }
            return str({**self.template["metadata"].get(match[1], {}), **pod_labels}.get(match[2], ""))
        static_fields = {"metadata.name": pod, "metadata.namespace": self.namespace}
        part, _, name = path.partition(".")
        return static_fields.get(path) or str(running.get(part, {}).get(name, ""))


class _InlineValue(str):
    """An environment value defined directly in the template. Only these values can contain `$(NAME)` references."""

    __slots__ = ()


def volume_sources(volume: Document) -> Iterator[tuple[str, str, Document]]:
    for source in volume.get("projected", {}).get("sources") or (volume,):
        for kind in ("secret", "configMap"):
            if definition := source.get(kind):
                yield kind, definition.get("secretName") or definition["name"], definition


def _flags_in_script(script: str, environment: Mapping[str, str]) -> tuple[str, ...] | None:
    """Return the flags that a shell script passes to etcd, or None if they cannot be determined statically."""
    lines = re.findall(
        r"(?:^|&&|;)\s*(?:exec\s+)?(?:\S*/)?etcd(?=\s|$)(.*)$", script.replace("\\\n", " "), re.MULTILINE
    )
    if len(lines) != 1:
        return None
    assigned_names = frozenset(re.findall(r"(\w+)=", script))
    variables = {name: value for name, value in environment.items() if name not in assigned_names}
    try:
        words = shlex.split(lines[0], comments=True)
    except ValueError:
        return None
    flags = tuple(_VARIABLE.sub(lambda match: variables.get(match[1] or match[2], match[0]), word) for word in words)
    return None if any(character in flag for flag in flags for character in "$`") else flags


def recovery_annotation(document: Document) -> dict[str, Any]:
    try:
        parsed = json.loads(document["metadata"].get("annotations", {}).get(RECOVERY_GATE) or "{}")
    except ValueError:
        return {}
    return parsed if isinstance(parsed, dict) else {}


def is_gated(pod: Document) -> bool:
    return any(gate["name"] == RECOVERY_GATE for gate in pod["spec"].get("schedulingGates") or ())


def container_status(pod: Document, name: str) -> Document:
    statuses = pod.get("status", {}).get("containerStatuses") or ()
    return next((status for status in statuses if status["name"] == name), {})


@dataclass(frozen=True, slots=True)
class StatefulSetReport:
    """The observed state of a StatefulSet and its pods, PVCs and volumes.

    `statefulset` is None if the StatefulSet does not exist. `volumes` contains the PersistentVolumes that are or were
    bound to its PVCs. Listing them requires a cluster-wide permission.
    """

    namespace: str
    name: str
    statefulset: StatefulSet | None = None
    values: ReferencedData = field(default_factory=dict, repr=False)
    pods: Mapping[str, Document] = field(default_factory=dict)
    claims: Mapping[str, Document] = field(default_factory=dict)
    volumes: ProbeResult[tuple[Document, ...]] = NOT_PROBED

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"

    @property
    def members(self) -> tuple[str, ...]:
        """The names of the expected pods.

        If the StatefulSet was deleted or scaled to zero, the names are derived from its PVCs and volumes.
        """
        if self.statefulset is not None and self.statefulset.replicas:
            return tuple(map(self.statefulset.pod_name, range(self.statefulset.replicas)))
        claims = [*self.claims, *(volume["spec"]["claimRef"]["name"] for volume in self.volumes.value or ())]
        return tuple(f"{self.name}-{number}" for number in sorted({int(name.rpartition("-")[2]) for name in claims}))

    def command(self, pod: str) -> EtcdCommand | None:
        return self.statefulset.command(pod, self.values, running=self.pods.get(pod)) if self.statefulset else None

    def status(self, pod: str) -> Document:
        document = self.pods.get(pod)
        return container_status(document, self.statefulset.container["name"]) if document and self.statefulset else {}

    def kubectl(self, *arguments: str) -> str:
        return shlex.join(["kubectl", "-n", self.namespace, *arguments])

    def fill_placeholders(self, advice: str, *, pod: str, serving: str) -> str:
        advice = advice.replace("-n NAMESPACE exec POD", f"-n NAMESPACE exec {serving}")
        return re.sub(r"\bPOD\b", pod, advice.replace("-n NAMESPACE", f"-n {self.namespace}"))


STATEFULSET_LABEL = "etcd-dr.io/keeper-of"
