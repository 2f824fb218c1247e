"""Finds the manual edits in a static pod manifest, and turns them into a kubeadm patch for a new machine.

An edit is any difference between an old manifest and the manifest that kubeadm writes from the cluster's settings.
Such edits are common and can be essential: the Kubernetes documentation enables encryption at rest with one. All edits
are carried over, except the image and the settings that describe the old machine.
"""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import yaml

from etcd_dr.domain.kubeadm.settings import MACHINE_FLAGS, mentions_address, replace_address
from etcd_dr.domain.nodes.api_endpoint import API_PORT
from etcd_dr.domain.nodes.pod_spec import PodSpec
from etcd_dr.domain.nodes.removed_settings import REMOVED_SETTINGS
from etcd_dr.domain.yaml_loader import load_yaml

_CONTAINER = "/spec/containers/0"
_STARTUP_PROBE = "startupProbe"
_JOIN_FLAGS = frozenset({"name", "initial-cluster", "initial-cluster-state"})
"""The flags of etcd that always differ between nodes."""
_PORTABLE_FLAGS = frozenset({"bind-address", "listen-metrics-urls", "secure-port"})
"""The flags in `MACHINE_FLAGS` that are often set to the same value on all nodes, such as 0.0.0.0."""
_GENERATED_METADATA = ("kubeadm.kubernetes.io/", "kubernetes.io/config.", "etcd-dr.io/")
# kubeadm mounts whichever of these directories the machine has.
_SYSTEM_DIRECTORIES = ("/etc/ssl", "/etc/pki", "/etc/ca-certificates", "/usr/")


@dataclass(slots=True)
class ManifestEdits:
    """The edits of one manifest. `carried` and `dropped` name the edited flags and fields, without their values."""

    operations: list[dict[str, Any]] = field(default_factory=list)
    carried: list[str] = field(default_factory=list)
    dropped: list[str] = field(default_factory=list)
    startup_threshold: int | None = None
    """The old `failureThreshold` of the startup probe, if nothing else in that probe differs."""

    @property
    def json_patch(self) -> bytes:
        return json.dumps(self.operations).encode()

    def add(self, path: str, value: object) -> None:
        self.operations.append({"op": "add", "path": path, "value": value})


def api_server_address(manifest: bytes) -> tuple[str, int]:
    """Return the address and the port that a kube-apiserver manifest advertises. The address is empty if unknown."""
    pod = PodSpec.parse(manifest)
    port = pod.flag_value("secure-port") if pod else ""
    return pod.flag_value("advertise-address") if pod else "", int(port) if port.isdigit() else API_PORT


def find_edits(old_manifest: bytes, generated_manifest: bytes, *, old_address: str, new_address: str) -> ManifestEdits:
    """Compare the manifest of the machine at `old_address` with the one that kubeadm generated for a new machine."""
    edits = ManifestEdits()
    old = PodSpec.parse(old_manifest)
    generated = PodSpec.parse(generated_manifest)
    if old is None or generated is None:
        edits.dropped.append("the entire manifest, which cannot be parsed")
        return edits

    def for_new_machine(value: object) -> Any:
        return json.loads(replace_address(json.dumps(value, default=str), old_address, new_address))

    _compare_flags(old, generated, edits, old_address=old_address, new_address=new_address)
    _compare_volumes(old, generated, edits)
    for name, value in old.container.items():
        if name in ("command", "args", "name", "volumeMounts") or for_new_machine(value) == generated.container.get(
            name
        ):
            continue
        if name == "image":
            edits.dropped.append(f"image {value}")
        else:
            edits.add(f"{_CONTAINER}/{name}", for_new_machine(value))
            edits.carried.append(name)
    edits.startup_threshold = _changed_threshold(
        for_new_machine(old.container.get(_STARTUP_PROBE)), generated.container.get(_STARTUP_PROBE)
    )
    for name, value in old.spec.items():
        if name not in ("containers", "volumes") and value != generated.spec.get(name):
            edits.add(f"/spec/{name}", for_new_machine(value))
            edits.carried.append(name)
    for container in old.spec["containers"][1:]:
        edits.add("/spec/containers/-", for_new_machine(container))
        edits.carried.append(f"container {container.get('name')}")
    _compare_metadata(for_new_machine(old.metadata), generated.metadata, edits)
    return edits


def drop_timeout_edits(edits: Collection[ManifestEdits]) -> None:
    """Stop reporting the startup probes as edits if kubeadm has written them. They are still carried over.

    kubeadm derives the probes' `failureThreshold` from `timeouts.controlPlaneComponentHealthCheck`, which it does not
    store in the cluster. That setting gives every component the same value.
    """
    if len(edits) > 1 and len({edit.startup_threshold for edit in edits}) == 1:
        for edit in edits:
            if edit.startup_threshold is not None:
                edit.carried.remove(_STARTUP_PROBE)


def _changed_threshold(old: object, generated: object) -> int | None:
    """Return the old probe's `failureThreshold` if that is the only difference."""
    threshold = _mapping(old).get("failureThreshold")
    is_only_difference = old != generated and old == {**_mapping(generated), "failureThreshold": threshold}
    return threshold if is_only_difference and isinstance(threshold, int) else None


def _compare_metadata(old: Mapping[str, Any], generated: Mapping[str, Any], edits: ManifestEdits) -> None:
    for section in ("labels", "annotations"):
        existing = _mapping(generated.get(section))
        changed = {
            name: value
            for name, value in _mapping(old.get(section)).items()
            if value != existing.get(name) and not name.startswith(_GENERATED_METADATA)
        }
        if changed:
            edits.add(f"/metadata/{section}", {**existing, **changed})
            edits.carried += (f"{section.removesuffix('s')} {name}" for name in changed)


def _compare_flags(
    old: PodSpec, generated: PodSpec, edits: ManifestEdits, *, old_address: str, new_address: str
) -> None:
    # `kubeadm join` changes etcd's command line, so it cannot be replaced as a whole. etcd uses a flag's last value.
    can_only_append = generated.command[:1] == ["etcd"]
    flags = generated.flags
    old_flags = _with_spelling_of(flags, old.flags) if can_only_append else old.flags
    changed: list[str] = []
    for name in dict.fromkeys((*flags, *old_flags)):
        words = old_flags.get(name, [])
        if name in _JOIN_FLAGS or words == flags.get(name):
            continue
        if name == "etcd-servers" and mentions_address(generated.flag_value(name), new_address):
            continue  # The members of an external etcd have changed.
        if name in MACHINE_FLAGS:
            moved = [replace_address(word, old_address, new_address) for word in words]
            if moved == flags.get(name):
                continue
            if name not in _PORTABLE_FLAGS:
                edits.dropped.append(f"--{name}")
                continue
            words = moved
        if not words and can_only_append:
            edits.dropped.append(f"the removal of --{name}")
            continue
        flags[name] = words
        changed += words
        note = " (it contains the old address)" if mentions_address(" ".join(words), old_address) else ""
        edits.carried.append(f"--{name}{note if old_address != new_address else ''}" if words else f"no --{name}")
    if can_only_append:
        for word in changed:
            edits.add(f"{_CONTAINER}/command/-", word)
    elif flags != generated.flags:
        edits.add(
            f"{_CONTAINER}/command", [generated.command[0], *(word for words in flags.values() for word in words)]
        )


def _with_spelling_of(generated: Mapping[str, list[str]], old: Mapping[str, list[str]]) -> dict[str, list[str]]:
    """Rename etcd's old flags to the names that kubeadm now uses for the same settings.

    etcd 3.6 has two names for each formerly experimental setting, and exits if it gets both (server/embed/config.go).
    """
    flags = dict(old)
    gates = _feature_gates(old)
    for experimental, successor in REMOVED_SETTINGS[3, 7].items():
        name, _, gate = successor.rstrip("=").partition("=")
        if gate in _feature_gates(generated) and experimental in flags:
            gates[gate] = _last_value(flags.pop(experimental))
        elif gate in gates and experimental in generated:
            flags[experimental] = [f"--{experimental}={gates.pop(gate)}"]
        elif name and not gate:
            for source, target in ((experimental, name), (name, experimental)):
                if source in old and target in generated:
                    flags[target] = [f"--{target}={_last_value(flags.pop(source))}"]
    flags.pop("feature-gates", None)
    if gates:
        flags["feature-gates"] = [f"--feature-gates={','.join(f'{gate}={value}' for gate, value in gates.items())}"]
    return flags


def _feature_gates(flags: Mapping[str, list[str]]) -> dict[str, str]:
    return dict(re.findall(r"([A-Z]\w*)=(\w+)", " ".join(flags.get("feature-gates", ()))))


def _last_value(words: Sequence[str]) -> str:
    word = words[-1]
    return (word.partition("=")[2] or "true") if word.startswith("-") else word


def _compare_volumes(old: PodSpec, generated: PodSpec, edits: ManifestEdits) -> None:
    generated_volumes = _by_name(generated.spec.get("volumes"))
    generated_mounts = {mount.get("mountPath") for mount in generated.container.get("volumeMounts") or ()}
    for name, volume in _by_name(old.spec.get("volumes")).items():
        path = _host_path(volume)
        if name in generated_volumes:
            if path != _host_path(generated_volumes[name]):
                edits.dropped.append(f"the path {path} of volume {name}")
            continue
        is_system_directory = path.startswith(_SYSTEM_DIRECTORIES) and name == _kubeadm_volume_name(path)
        if is_system_directory:
            continue
        edits.add("/spec/volumes/-", volume)
        edits.carried.append(f"volume {path or name}")
        for mount in _mappings(old.container.get("volumeMounts")):
            if mount.get("name") == name and mount.get("mountPath") not in generated_mounts:
                edits.add(f"{_CONTAINER}/volumeMounts/-", mount)


def _kubeadm_volume_name(path: str) -> str:
    return path.strip("/").replace("/", "-")


def _host_path(volume: Mapping[str, Any]) -> str:
    source = volume.get("hostPath")
    return str(source.get("path", "")) if isinstance(source, dict) else ""


def _by_name(entries: object) -> dict[str, Mapping[str, Any]]:
    return {str(entry.get("name")): entry for entry in _mappings(entries)}


def _mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def _mappings(entries: object) -> Sequence[Mapping[str, Any]]:
    return [entry for entry in entries if isinstance(entry, dict)] if isinstance(entries, list) else []


def with_encryption_config(manifest: bytes, path: str, *, kms_sockets: Sequence[str] = ()) -> bytes:
    """Return a generated kube-apiserver manifest with the edit that enables encryption at rest."""
    pod = load_yaml(manifest)
    container = pod["spec"]["containers"][0]
    directory = posixpath.dirname(path)
    container["command"].append(f"--encryption-provider-config={path}")
    container["volumeMounts"].append({"name": "enc", "mountPath": directory, "readOnly": True})
    pod["spec"]["volumes"].append({"name": "enc", "hostPath": {"path": directory, "type": "DirectoryOrCreate"}})
    for number, parent in enumerate(sorted({*map(posixpath.dirname, kms_sockets)} - {"", directory})):
        container["volumeMounts"].append({"name": f"kms{number}", "mountPath": parent})
        pod["spec"]["volumes"].append({"name": f"kms{number}", "hostPath": {"path": parent}})
    return yaml.safe_dump(pod).encode()


def with_signing_key(manifest: bytes, certificates_directory: str) -> bytes:
    """Return a controller manager's manifest that signs certificates with the cluster's CA, as joining nodes require."""
    pod = load_yaml(manifest)
    container = pod["spec"]["containers"][0]
    flags = {"--cluster-signing-cert-file": "ca.crt", "--cluster-signing-key-file": "ca.key"}
    container["command"] = [word for word in container["command"] if word.partition("=")[0] not in flags]
    container["command"] += (f"{flag}={certificates_directory}/{name}" for flag, name in flags.items())
    return yaml.safe_dump(pod).encode()
