"""A snapshot is compared with the nodes of today: their keys for tokens, their authorities, their API servers' flags.

A row has orders for `KubernetesNodes` (see `rows.bend`), and the codes of the differences that are then found.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from builders.planning import PlanningHarness
from etcd_dr.adapters.companions import NodeCompanionSource
from etcd_dr.adapters.kubernetes.encryption import parse_encryption_config, read_keys
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.candidate import MissingCompanions
from etcd_dr.domain.recovery.new_cluster_candidates import RecoverySituation
from etcd_dr.domain.recovery.planner import build_plan
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.workflows.companions import CompanionRequest, choose_replacement_files, read_companions
from etcd_dr.workflows.nodes.compare import RestoreEnvironment, compare_environment
from etcd_dr.workflows.recovery.plan import PlanAuthor
from etcd_dr.workflows.snapshots.key_files import KeyFiles
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from fakes.codec import FakeDecoder
from fakes.control_plane import FakeControlPlane
from fakes.node_keys import NodeAuthority, NodeKey
from fakes.sealed_values import encryption_config
from rows import bend, rows

SA_KEY, SA_PUB, CA = (f"/etc/kubernetes/pki/{name}" for name in ("sa.key", "sa.pub", "ca.crt"))
ENC, MANIFEST = "/etc/kubernetes/enc/enc.yaml", "/etc/kubernetes/manifests/kube-apiserver.yaml"
NODES = ("cp1", "cp2", "cp3")
SECRET = bytes(range(32))


SECRETS = {"old": SECRET, "new": bytes(32)}


def api_server(*more: str, issuer: str = "https://kubernetes.default.svc") -> bytes:
    """Return a manifest as kubeadm writes it, with flags of one's own."""
    flags = [
        f"service-account-issuer={issuer}",
        f"service-account-key-file={SA_PUB}",
        f"encryption-provider-config={ENC}",
    ]
    lines = [f"    - --{flag}" for flag in (*flags, f"service-account-signing-key-file={SA_KEY}", *more)]
    return "\n".join(["spec:", "  containers:", "  - command:", "    - kube-apiserver", *lines, ""]).encode()


class KubernetesNodes(FakeEnvironment):
    """Three nodes with the files that kubeadm gives them: one key for service accounts, and one authority."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, keys=10)
        self.plane = FakeControlPlane.of(*NODES)
        self.key, self.authority = NodeKey(), NodeAuthority()
        self.put_back: dict[str, tuple[str, ...]] = {}
        self.give({SA_KEY: self.key.traditional, SA_PUB: self.key.public, CA: self.authority.certificate})
        self.flags("service-cluster-ip-range=10.96.0.0/16")
        self.encryption(key1="old")

    def give(self, files: Mapping[str, bytes], *names: str) -> None:
        """Put files on these nodes, or on all."""
        for name in names or NODES:
            self.plane.node(name).files |= files

    def new_key(self, *names: str) -> None:
        key = NodeKey()
        self.give({SA_KEY: key.traditional, SA_PUB: key.public}, *names)

    def new_private_key(self, *names: str) -> None:
        self.give({SA_KEY: NodeKey().pkcs8}, *names)

    def new_authority(self, name: str) -> None:
        self.give({CA: NodeAuthority().certificate}, name)

    def rotate(self) -> None:
        """Another form, an old key beside the new one, a renewed authority, and one more in the same file."""
        new, authorities = NodeKey(), NodeAuthority().certificate + self.authority.renewed
        self.give({SA_KEY: new.pkcs8, SA_PUB: new.public + self.key.public, CA: authorities})

    def keep_old_key(self, path: str) -> None:
        self.give({path: self.key.public, MANIFEST: api_server(f"service-account-key-file={path}")})

    def flags(self, *more: str, **issuer: str) -> None:
        self.give({MANIFEST: api_server(*more, **issuer)})

    def drop_flag(self, flag: str) -> None:
        self.give({MANIFEST: api_server().replace(f"--{flag}=".encode(), b"--v=")})

    def encryption(self, *names: str, **keys: str) -> None:
        self.give({ENC: encryption_config(*(("aescbc", name, SECRETS[age]) for name, age in keys.items()))}, *names)

    def lose(self, *paths: str) -> None:
        for node in self.plane.nodes:
            node.files = {path: body for path, body in node.files.items() if paths and path not in paths}

    def ask_for_old_key(self) -> None:
        self.put_back = dict.fromkeys(NODES, (SA_KEY, SA_PUB))

    def lose_identity(self) -> None:
        self.decoder = FakeDecoder(identities=())

    def save(self, *paths: str) -> None:
        """Take a snapshot with these files of each node, or with all."""
        order = CompanionRequest(
            [NodeCompanionSource(lambda: self.plane, paths=paths or (SA_KEY, SA_PUB, CA, ENC, MANIFEST))]
        )
        ports = replace(self.ports, companions=order, key_files=KeyFiles(read_keys))
        self.snapshot = take_snapshot(
            TakeSnapshotRequest(reason="on-demand", taken_by="test"), dependencies=ports
        ).snapshot

    def save_bare(self) -> None:
        self.snapshot = self.take().snapshot

    def save_as_an_older_release(self) -> None:
        self.save()
        self.snapshot = Snapshot.of(self.snapshot.manifest.replace(expects=None), self.snapshot.verifications)

    def compare(self) -> tuple[EnvironmentDifference, ...]:
        """Return what plans, drills, readiness and kits say of the snapshot."""
        surroundings = RestoreEnvironment(
            target=Target(),
            archive=self.archive,
            decoder=lambda: self.decoder,
            control_plane=self.plane,
            restores_database=True,
            replaced_files=self.put_back,
            list_keys=parse_encryption_config,
        )
        return compare_environment(self.snapshot, surroundings)

    def choose(self, *asked: str) -> Mapping[str, Mapping[str, str]]:
        """Return which companions would take the place of which files."""
        facts = self.snapshot.manifest.companions
        assert facts is not None
        files = read_companions(self.archive, self.snapshot.id, facts, decoder=self.decoder)
        return choose_replacement_files(self.plane, files, asked, deadline=1.0)


FITTING = "service-account-issuer=https://kubernetes.default.svc service-cluster-ip-range=10.96.0.0/12,fd00::/108"
DIFFERENCES = {
    "nodes as they were": ("save", ""),
    "an older snapshot is compared by its companions": ("save_as_an_older_release; new_key", "tokens.refused"),
    "of what cannot be opened nothing is claimed": ("save_as_an_older_release; new_key; lose_identity", ""),
    "two new keys differ from each other too": ("save; new_key cp2; new_key cp3", "tokens.refused tokens.nodes_differ"),
    "nodes are compared without companions": ("new_key cp3; save_bare", "tokens.nodes_differ"),
    "private keys are left alone where snapshots keep none": ("new_private_key cp3; save_bare", ""),
    "what is still accepted is no difference": ("save; rotate", ""),
    "a second flag accepts the old key": ("save; new_key; keep_old_key /etc/kubernetes/pki/old.pub", ""),
    "a public key without its private one refuses new tokens": ("save; new_private_key", "tokens.nodes_differ"),
    "a lost file counts as the snapshot's own": ("save; lose", ""),
    "so does one that is put back": ("save; lose; new_key cp1; new_key cp2 cp3; ask_for_old_key", ""),
    "another issuer": ("save; flags issuer=https://other.example", "apiserver.service_account_issuer"),
    "other audiences": ("save; flags api-audiences=other", "apiserver.api_audiences"),
    "another prefix": ("save; flags etcd-prefix=/other", "apiserver.etcd_prefix"),
    "another range": ("save; flags service-cluster-ip-range=10.97.0.0/16", "apiserver.service_cluster_ip_range"),
    "no encryption": ("save; drop_flag encryption-provider-config", "apiserver.encryption_provider_config"),
    "more issuers, a wider range, a default": (f"save; flags {FITTING} etcd-prefix=registry issuer=https://new", ""),
    "one more encryption key does no harm": ("save; encryption key2=new key1=old", ""),
    "a missing one is known only with a key at hand": ("save; encryption cp3 key1=new; lose_identity", ""),
    "without a manifest the companion says where keys lie": (f"lose {MANIFEST}; save {ENC}", ""),
    "and they are missed there": (f"lose {MANIFEST}; save {ENC}; encryption cp2 key2=new", "encryption.keys_missing"),
}


@rows("orders, codes", DIFFERENCES)
def test_differences_are_found(world: KubernetesNodes, orders: str, codes: str) -> None:
    assert [each.code for each in bend(world, orders).compare()] == codes.split()


@pytest.mark.parametrize("orders", ["save; new_key", "save; new_key; lose_identity"])
def test_new_key_for_tokens_is_told_with_both_readings(world: KubernetesNodes, orders: str) -> None:
    [found] = bend(world, orders).compare()

    assert (found.code, found.hinders) == ("tokens.refused", True)
    assert f"etcd-dr recover plan --put-back {SA_KEY} --put-back {SA_PUB}" in found.before
    assert "--service-account-key-file" in found.after


def test_one_rebuilt_node_is_told_from_the_others(world: KubernetesNodes) -> None:
    tokens, authority = bend(world, "save; new_key cp2; new_authority cp2").compare()

    assert tokens.summary.startswith("the service account key on cp2 (")
    assert "has changed since the snapshot was taken" in tokens.summary
    assert "the key on cp1 and cp3 is unchanged" in tokens.summary
    assert (authority.code, authority.summary[:15]) == ("authority.changed", "the CA on cp2 (")


def test_what_cannot_be_read_is_not_claimed(world: KubernetesNodes) -> None:
    bend(world, "save; new_key; new_key cp3")
    world.plane.node("cp1").deny("read_file")
    world.plane.node("cp2").vanish("read_file", times=1000)

    [found] = world.compare()

    assert found.summary.startswith("the service account key on cp3 (")


def test_encryption_key_is_missed_where_another_one_has_its_name_and_is_not_in_the_manifest(
    world: KubernetesNodes,
) -> None:
    [found] = bend(world, "save; encryption cp3 key1=new").compare()

    assert (found.code, found.hinders, "cp3" in found.summary) == ("encryption.keys_missing", True, True)
    in_clear = canonical_json(world.snapshot.manifest)
    assert b"PRIVATE" not in in_clear
    assert world.plane.node("cp1").files[ENC][-80:] not in in_clear


def test_all_is_what_was_said_to_differ(world: KubernetesNodes) -> None:
    """Another encryption key of today stays; with an authority goes all that it signed."""
    found = bend(world, "save; new_key cp1; new_key cp2; new_authority cp2; encryption key2=new key1=old").choose("all")

    assert {node: sorted(found[node]) for node in found} == {"cp1": [SA_KEY, SA_PUB], "cp2": [ENC, CA, SA_KEY, SA_PUB]}


def test_node_that_was_built_anew_gets_the_others_key_before_its_api_server_starts(world: KubernetesNodes) -> None:
    """The newest snapshot has its wrong one already; it would answer 401 to a third of all requests."""
    found = bend(world, "new_key cp1; save").choose(SA_KEY, SA_PUB)
    cluster = bend(PlanningHarness(), "wipe cp1; cluster.leader=cp2")
    survey, key = cluster.assess(), MissingCompanions(replaced=found, snapshot_id=str(world.snapshot.id))
    origin = PlanAuthor("test", "0", cluster.context).new_origin()

    plan = build_plan(
        RecoverySituation(survey.assessment, survey.catalog), cluster.plan().chosen, origin=origin, lost_files=key
    )

    assert found == {"cp1": {SA_KEY: f"cp2{SA_KEY}", SA_PUB: f"cp2{SA_PUB}"}}
    wanted = ["fence-writers", "stop-etcd", "set-data-aside", "replace-files", "start-etcd", "lift-fence"]
    assert [step.kind for step in plan.steps if step.node == "cp1" and step.kind in wanted] == wanted
