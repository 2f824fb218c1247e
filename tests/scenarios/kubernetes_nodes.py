"""Control-plane nodes with the files that kubeadm gives them, and snapshots that keep these beside the database.

world = KubernetesNodes(tmp_path)
world.take()
world.rebuild("cp1")
assert world.codes() == ["tokens.refused", "authority.changed"]
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from etcd_dr.adapters.companions import NodeFiles
from etcd_dr.adapters.kubernetes.encryption import parse_encryption_config, read_keys
from etcd_dr.config import Target
from etcd_dr.domain.nodes.surroundings import Difference
from etcd_dr.domain.snapshots.catalogue import Snapshot
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.nodes.compare import Surroundings, compare_surroundings
from etcd_dr.workflows.snapshots.companions import CompanionOrder
from etcd_dr.workflows.snapshots.expectations import KeyFiles
from etcd_dr.workflows.snapshots.take import SnapshotOrder, take_snapshot
from fakes.control_plane import FakeControlPlane
from fakes.node_keys import NodeAuthority, NodeKey
from fakes.sealed_values import encryption_config
from scenarios.world import World

SA_KEY, SA_PUB, CA = (f"/etc/kubernetes/pki/{name}" for name in ("sa.key", "sa.pub", "ca.crt"))
ENC, MANIFEST = "/etc/kubernetes/enc/enc.yaml", "/etc/kubernetes/manifests/kube-apiserver.yaml"
NODES = ("cp1", "cp2", "cp3")
SECRET = bytes(range(32))


def api_server(*more: str, issuer: str = "https://kubernetes.default.svc") -> bytes:
    """Return a manifest as kubeadm writes it, with flags of one's own."""
    flags = [
        f"service-account-issuer={issuer}",
        f"service-account-key-file={SA_PUB}",
        f"encryption-provider-config={ENC}",
    ]
    lines = [f"    - --{flag}" for flag in (*flags, f"service-account-signing-key-file={SA_KEY}", *more)]
    return "\n".join(["spec:", "  containers:", "  - command:", "    - kube-apiserver", *lines, ""]).encode()


class KubernetesNodes:
    """Three nodes with one key for service accounts, and one authority."""

    def __init__(self, directory: Path, *, nodes: tuple[str, ...] = NODES) -> None:
        self.snapshots = World(directory, keys=100)
        self.plane = FakeControlPlane.of(*nodes)
        self.key, self.authority = NodeKey(), NodeAuthority()
        for node in self.plane.nodes:
            self.give(node.name, self.key, self.authority)
            node.files |= {ENC: encryption_config(("aescbc", "key1", SECRET)), MANIFEST: api_server()}

    def give(self, name: str, key: NodeKey, authority: NodeAuthority | None = None) -> None:
        """Put a key pair for service accounts on a node, and an authority."""
        files = self.plane.node(name).files
        files |= {SA_KEY: key.traditional, SA_PUB: key.public}
        if authority is not None:
            files[CA] = authority.certificate

    def take(self, *paths: str) -> Snapshot:
        """Take a snapshot with these files of each node, or with all."""
        order = CompanionOrder([NodeFiles(lambda: self.plane, paths=paths or (SA_KEY, SA_PUB, CA, ENC, MANIFEST))])
        ports = replace(self.snapshots.ports, companions=order, key_files=KeyFiles(read_keys))
        self.snapshots.clock.advance(60)
        said = SnapshotOrder(reason="on-demand", taken_by="test")
        return take_snapshot(said, ports=ports).snapshot

    def compare(
        self,
        snapshot: Snapshot,
        *,
        can_open: bool = True,
        restores: bool = True,
        put_back: Mapping[str, tuple[str, ...]] | None = None,
    ) -> tuple[Difference, ...]:
        """Return what plans, drills, readiness and kits say of this snapshot. `can_open`: a key is at hand."""
        decoder = self.snapshots.decoder if can_open else type(self.snapshots.decoder)(identities=())
        surroundings = Surroundings(
            target=Target(),
            archive=Archive(self.snapshots.store, self.snapshots.layout, self.snapshots.context),
            decoder=lambda: decoder,
            control_plane=self.plane,
            restores=restores,
            put_back=put_back or {},
            list_keys=parse_encryption_config,
        )
        return compare_surroundings(snapshot, surroundings)
