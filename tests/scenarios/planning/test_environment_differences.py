"""Comparison of a snapshot with the nodes' current service account keys, CAs and kube-apiserver settings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from builders.planning import PlanningHarness
from etcd_dr.adapters.control_plane_files import NodeControlPlaneFileSource
from etcd_dr.adapters.kubernetes.encryption import parse_encryption_config, read_keys
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.candidate import MissingControlPlaneFiles
from etcd_dr.domain.recovery.planning.planner import build_plan
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.workflows.control_plane_files import (
    ControlPlaneFileRequest,
    choose_replacement_files,
    read_control_plane_files,
)
from etcd_dr.workflows.nodes.compare import RestoreEnvironment, compare_environment
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor
from etcd_dr.workflows.snapshots.key_files import KeyFiles
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from fakes.codec import FakeDecoder
from fakes.control_plane import FakeControlPlane
from fakes.encrypted_values import encryption_config
from fakes.node_keys import NodeAuthority, NodeKey

SA_KEY = "/etc/kubernetes/pki/sa.key"
SA_PUB = "/etc/kubernetes/pki/sa.pub"
CA = "/etc/kubernetes/pki/ca.crt"
ENCRYPTION_CONFIG = "/etc/kubernetes/enc/enc.yaml"
MANIFEST = "/etc/kubernetes/manifests/kube-apiserver.yaml"
ALL_FILES = (SA_KEY, SA_PUB, CA, ENCRYPTION_CONFIG, MANIFEST)
NODES = ("cp1", "cp2", "cp3")
ORIGINAL_SECRET = bytes(range(32))
NEW_SECRET = bytes(32)


def api_server_manifest(*extra_flags: str, issuer: str = "https://kubernetes.default.svc") -> bytes:
    """Return a kube-apiserver manifest in kubeadm's format."""
    flags = [
        f"service-account-issuer={issuer}",
        f"service-account-key-file={SA_PUB}",
        f"encryption-provider-config={ENCRYPTION_CONFIG}",
    ]
    lines = [f"    - --{flag}" for flag in (*flags, f"service-account-signing-key-file={SA_KEY}", *extra_flags)]
    return "\n".join(["spec:", "  containers:", "  - command:", "    - kube-apiserver", *lines, ""]).encode()


class KubernetesNodes:
    """The files of three kubeadm nodes that share a service account key, a CA and an encryption key."""

    def __init__(self, env: FakeEnvironment) -> None:
        self._env = env
        self.plane = FakeControlPlane.of(*NODES)
        self.original_key = NodeKey()
        self.original_ca = NodeAuthority()
        self.write_file(SA_KEY, self.original_key.traditional)
        self.write_file(SA_PUB, self.original_key.public)
        self.write_file(CA, self.original_ca.certificate)
        self.write_file(MANIFEST, api_server_manifest("service-cluster-ip-range=10.96.0.0/16"))
        self.set_encryption_keys({"key1": ORIGINAL_SECRET})

    def write_file(self, path: str, content: bytes, *, on: Sequence[str] = NODES) -> None:
        for name in on:
            self.plane.node(name).files[path] = content

    def delete_files(self, *paths: str) -> None:
        for node in self.plane.nodes:
            for path in paths:
                del node.files[path]

    def replace_key_pair(self, *names: str) -> None:
        """Generate one service account key pair and install it on these nodes."""
        key = NodeKey()
        self.write_file(SA_KEY, key.traditional, on=names)
        self.write_file(SA_PUB, key.public, on=names)

    def set_encryption_keys(self, secrets: Mapping[str, bytes], *, on: Sequence[str] = NODES) -> None:
        keys = [("aescbc", name, secret) for name, secret in secrets.items()]
        self.write_file(ENCRYPTION_CONFIG, encryption_config(*keys), on=on)

    def save_snapshot(self, *, paths: Sequence[str] = ALL_FILES) -> Snapshot:
        """Take a snapshot with these control-plane files from each node."""
        control_plane_files = ControlPlaneFileRequest(
            [NodeControlPlaneFileSource(lambda: self.plane, paths=tuple(paths))]
        )
        ports = replace(self._env.ports, control_plane_files=control_plane_files, key_files=KeyFiles(read_keys))
        return take_snapshot(TakeSnapshotRequest(reason="on-demand", taken_by="test"), dependencies=ports).snapshot

    def compare(
        self, snapshot: Snapshot, *, replaced_files: Mapping[str, tuple[str, ...]] | None = None
    ) -> tuple[EnvironmentDifference, ...]:
        """Return the differences that plans, drills, readiness checks and kits report for the snapshot."""
        environment = RestoreEnvironment(
            target=Target(),
            archive=self._env.archive,
            decoder=lambda: self._env.decoder,
            control_plane=self.plane,
            restores_database=True,
            replaced_files=replaced_files or {},
            list_keys=parse_encryption_config,
        )
        return compare_environment(snapshot, environment)

    def choose_replacements(
        self, snapshot: Snapshot, *, restore_files: Sequence[str]
    ) -> Mapping[str, Mapping[str, str]]:
        """Return the control-plane files that `--restore-file` selects, by node and path."""
        facts = snapshot.manifest.control_plane_files
        assert facts is not None
        files = read_control_plane_files(self._env.archive, snapshot.id, facts, decoder=self._env.decoder)
        return choose_replacement_files(self.plane, files, tuple(restore_files), deadline=1.0)


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=10)


@pytest.fixture
def nodes(env: FakeEnvironment) -> KubernetesNodes:
    return KubernetesNodes(env)


def without_recorded_environment(snapshot: Snapshot) -> Snapshot:
    """Return the snapshot as an older release would have written it."""
    return Snapshot.of(snapshot.manifest.replace(expects=None), snapshot.verifications)


def test_unchanged_nodes_have_no_differences(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()

    differences = nodes.compare(snapshot)

    assert not differences


def test_snapshot_from_an_older_release_is_compared_by_its_control_plane_files(nodes: KubernetesNodes) -> None:
    snapshot = without_recorded_environment(nodes.save_snapshot())
    nodes.replace_key_pair(*NODES)

    differences = nodes.compare(snapshot)

    assert [difference.code for difference in differences] == ["tokens.refused"]


def test_reports_nothing_for_an_older_snapshot_that_cannot_be_decrypted(
    nodes: KubernetesNodes, env: FakeEnvironment
) -> None:
    snapshot = without_recorded_environment(nodes.save_snapshot())
    nodes.replace_key_pair(*NODES)
    env.decoder = FakeDecoder(identities=())

    differences = nodes.compare(snapshot)

    assert not differences


def test_reports_new_keys_that_also_differ_between_nodes(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()
    nodes.replace_key_pair("cp2")
    nodes.replace_key_pair("cp3")

    differences = nodes.compare(snapshot)

    assert [difference.code for difference in differences] == ["tokens.refused", "tokens.nodes_differ"]


def test_compares_nodes_with_each_other_without_control_plane_files(
    nodes: KubernetesNodes, env: FakeEnvironment
) -> None:
    nodes.replace_key_pair("cp3")
    snapshot = env.take_snapshot().snapshot

    differences = nodes.compare(snapshot)

    assert [difference.code for difference in differences] == ["tokens.nodes_differ"]


def test_ignores_private_keys_if_the_snapshot_contains_none(nodes: KubernetesNodes, env: FakeEnvironment) -> None:
    nodes.write_file(SA_KEY, NodeKey().pkcs8, on=["cp3"])
    snapshot = env.take_snapshot().snapshot

    differences = nodes.compare(snapshot)

    assert not differences


def test_accepts_a_rotation_that_still_trusts_the_original_key_and_ca(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()
    new_key = NodeKey()
    nodes.write_file(SA_KEY, new_key.pkcs8)
    nodes.write_file(SA_PUB, new_key.public + nodes.original_key.public)
    nodes.write_file(CA, NodeAuthority().certificate + nodes.original_ca.renewed)

    differences = nodes.compare(snapshot)

    assert not differences


def test_accepts_the_original_key_in_a_second_key_file(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()
    nodes.replace_key_pair(*NODES)
    nodes.write_file("/etc/kubernetes/pki/old.pub", nodes.original_key.public)
    nodes.write_file(MANIFEST, api_server_manifest("service-account-key-file=/etc/kubernetes/pki/old.pub"))

    differences = nodes.compare(snapshot)

    assert not differences


def test_reports_a_private_key_that_does_not_match_the_public_key(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()
    nodes.write_file(SA_KEY, NodeKey().pkcs8)

    differences = nodes.compare(snapshot)

    assert [difference.code for difference in differences] == ["tokens.nodes_differ"]


def test_assumes_that_missing_files_are_restored_from_the_snapshot(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()
    nodes.delete_files(*ALL_FILES)

    differences = nodes.compare(snapshot)

    assert not differences


def test_ignores_changed_files_that_the_recovery_replaces(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()
    nodes.delete_files(*ALL_FILES)
    nodes.replace_key_pair("cp1")
    nodes.replace_key_pair("cp2", "cp3")

    differences = nodes.compare(snapshot, replaced_files=dict.fromkeys(NODES, (SA_KEY, SA_PUB)))

    assert not differences


@pytest.mark.parametrize(
    ("manifest", "code"),
    [
        pytest.param(
            api_server_manifest(issuer="https://other.example"), "apiserver.service_account_issuer", id="issuer"
        ),
        pytest.param(api_server_manifest("api-audiences=other"), "apiserver.api_audiences", id="audiences"),
        pytest.param(api_server_manifest("etcd-prefix=/other"), "apiserver.etcd_prefix", id="etcd prefix"),
        pytest.param(
            api_server_manifest("service-cluster-ip-range=10.97.0.0/16"),
            "apiserver.service_cluster_ip_range",
            id="service IP range",
        ),
        pytest.param(
            api_server_manifest().replace(b"--encryption-provider-config=", b"--v="),
            "apiserver.encryption_provider_config",
            id="encryption disabled",
        ),
    ],
)
def test_reports_a_changed_api_server_flag(nodes: KubernetesNodes, manifest: bytes, code: str) -> None:
    snapshot = nodes.save_snapshot()
    nodes.write_file(MANIFEST, manifest)

    [difference] = nodes.compare(snapshot)

    assert difference.code == code


def test_accepts_an_additional_issuer_a_wider_ip_range_and_an_explicit_default(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()
    manifest = api_server_manifest(
        "service-account-issuer=https://kubernetes.default.svc",
        "service-cluster-ip-range=10.96.0.0/12,fd00::/108",
        "etcd-prefix=registry",
        issuer="https://new",
    )
    nodes.write_file(MANIFEST, manifest)

    differences = nodes.compare(snapshot)

    assert not differences


def test_accepts_an_additional_encryption_key(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()
    nodes.set_encryption_keys({"key2": NEW_SECRET, "key1": ORIGINAL_SECRET})

    differences = nodes.compare(snapshot)

    assert not differences


def test_cannot_detect_a_changed_encryption_key_without_decrypting_the_snapshot(
    nodes: KubernetesNodes, env: FakeEnvironment
) -> None:
    snapshot = nodes.save_snapshot()
    nodes.set_encryption_keys({"key1": NEW_SECRET}, on=["cp3"])
    env.decoder = FakeDecoder(identities=())

    differences = nodes.compare(snapshot)

    assert not differences


def test_finds_the_encryption_keys_by_the_control_plane_file_path_without_a_manifest(nodes: KubernetesNodes) -> None:
    nodes.delete_files(MANIFEST)
    snapshot = nodes.save_snapshot(paths=[ENCRYPTION_CONFIG])

    differences = nodes.compare(snapshot)

    assert not differences


def test_reports_a_missing_encryption_key_without_a_manifest(nodes: KubernetesNodes) -> None:
    nodes.delete_files(MANIFEST)
    snapshot = nodes.save_snapshot(paths=[ENCRYPTION_CONFIG])
    nodes.set_encryption_keys({"key2": NEW_SECRET}, on=["cp2"])

    differences = nodes.compare(snapshot)

    assert [difference.code for difference in differences] == ["encryption.keys_missing"]


@pytest.mark.parametrize(
    "can_decrypt", [pytest.param(True, id="with identity"), pytest.param(False, id="without identity")]
)
def test_changed_service_account_key_has_hints_for_before_and_after_the_restore(
    nodes: KubernetesNodes, env: FakeEnvironment, can_decrypt: bool
) -> None:
    snapshot = nodes.save_snapshot()
    nodes.replace_key_pair(*NODES)
    if not can_decrypt:
        env.decoder = FakeDecoder(identities=())

    [difference] = nodes.compare(snapshot)

    assert difference.code == "tokens.refused"
    assert difference.hinders
    assert f"etcd-dr recover plan --restore-file {SA_KEY} --restore-file {SA_PUB}" in difference.before
    assert "--service-account-key-file" in difference.after


def test_distinguishes_a_rebuilt_node_from_the_unchanged_nodes(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()
    nodes.replace_key_pair("cp2")
    nodes.write_file(CA, NodeAuthority().certificate, on=["cp2"])

    tokens, authority = nodes.compare(snapshot)

    assert tokens.summary.startswith("the service account key on cp2 (")
    assert "has changed since the snapshot was taken" in tokens.summary
    assert "the key on cp1 and cp3 is unchanged" in tokens.summary
    assert authority.code == "authority.changed"
    assert authority.summary.startswith("the CA on cp2 (")


def test_skips_nodes_whose_files_cannot_be_read(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()
    nodes.replace_key_pair(*NODES)
    nodes.replace_key_pair("cp3")
    nodes.plane.node("cp1").deny("read_file")
    nodes.plane.node("cp2").drop_connection("read_file", times=1000)

    [difference] = nodes.compare(snapshot)

    assert difference.summary.startswith("the service account key on cp3 (")


def test_detects_a_changed_encryption_key_without_storing_secrets_in_the_manifest(nodes: KubernetesNodes) -> None:
    snapshot = nodes.save_snapshot()
    nodes.set_encryption_keys({"key1": NEW_SECRET}, on=["cp3"])

    [difference] = nodes.compare(snapshot)

    assert difference.code == "encryption.keys_missing"
    assert difference.hinders
    assert "cp3" in difference.summary
    stored_manifest = canonical_json(snapshot.manifest)
    assert b"PRIVATE" not in stored_manifest
    assert nodes.plane.node("cp1").files[ENCRYPTION_CONFIG][-80:] not in stored_manifest


def test_put_back_all_selects_the_files_that_were_reported_as_different(nodes: KubernetesNodes) -> None:
    """An additional encryption key is kept. Replacing a CA also replaces the other changed files on its node."""
    snapshot = nodes.save_snapshot()
    nodes.replace_key_pair("cp1")
    nodes.replace_key_pair("cp2")
    nodes.write_file(CA, NodeAuthority().certificate, on=["cp2"])
    nodes.set_encryption_keys({"key2": NEW_SECRET, "key1": ORIGINAL_SECRET})

    replacements = nodes.choose_replacements(snapshot, restore_files=["all"])

    assert set(replacements) == {"cp1", "cp2"}
    assert set(replacements["cp1"]) == {SA_KEY, SA_PUB}
    assert set(replacements["cp2"]) == {ENCRYPTION_CONFIG, CA, SA_KEY, SA_PUB}


def test_rebuilt_node_gets_the_key_of_the_other_nodes_before_its_api_server_starts(
    nodes: KubernetesNodes, planning: PlanningHarness
) -> None:
    """The newest snapshot already has the node's wrong key, which would fail a third of all requests with HTTP 401."""
    nodes.replace_key_pair("cp1")
    snapshot = nodes.save_snapshot()
    planning.wipe("cp1")
    planning.cluster.leader = "cp2"
    result = planning.assess()

    replacements = nodes.choose_replacements(snapshot, restore_files=[SA_KEY, SA_PUB])
    plan = build_plan(
        RecoverySituation(result.assessment, result.observed.catalog),
        result.plan.chosen,
        origin=PlanAuthor("test", "0", planning.context).new_origin(),
        lost_files=MissingControlPlaneFiles(replaced=replacements, snapshot_id=str(snapshot.id)),
    )

    assert replacements == {"cp1": {SA_KEY: f"cp2{SA_KEY}", SA_PUB: f"cp2{SA_PUB}"}}
    expected = ["fence-writers", "stop-etcd", "set-data-aside", "replace-files", "start-etcd", "lift-fence"]
    assert [step.kind for step in plan.steps if step.node == "cp1" and step.kind in expected] == expected
