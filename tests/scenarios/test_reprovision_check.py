"""Verification of a snapshot's control-plane files against its database, for reprovisioning."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path
from unittest.mock import Mock

import pytest

from builders.environment import FakeEnvironment
from builders.kubeadm_files import (
    API_SERVER,
    MANIFESTS,
    PKI,
    api_server,
    as_control_plane_files,
    kubeadm_node,
    kubeadm_objects,
    kubeadm_settings,
    static_pod,
)
from builders.upgrade import NEW, OLD, cluster_objects
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.config.target import Target
from etcd_dr.domain.kubeadm import machine_requirements
from etcd_dr.domain.kubeadm.reprovision_files import select_reprovision_files
from etcd_dr.domain.kubeadm.settings import KubeadmSettings
from etcd_dr.domain.kubeadm.steps import CheckMachines, KubeadmMachine
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.readiness.reprovision import ReprovisionAnswer, evaluate_reprovision
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFileLimits
from etcd_dr.domain.snapshots.file_sources import find_files_snapshot
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import CheckFailed, IdentityMissing, RecoveryError, UsageError
from etcd_dr.hints import hint_commands
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.files import GatheredFiles
from etcd_dr.ports.kubeadm import MachineFile
from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest, choose_replacement_files
from etcd_dr.workflows.kubeadm.inherited_files import with_inherited_files
from etcd_dr.workflows.kubeadm.kms_check import KmsResult
from etcd_dr.workflows.kubeadm.machine_files import verify_files
from etcd_dr.workflows.kubeadm.reprovision_check import check_reprovision_files
from etcd_dr.workflows.snapshots.key_files import KeyFiles
from etcd_dr.workflows.snapshots.reprovision_check import with_stored_reprovision_check
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.snapshots.verify import verify_snapshot
from fakes.context import fake_context
from fakes.control_plane import FakeControlPlane
from fakes.encrypted_values import KEY, encrypt_value, encryption_config
from fakes.etcd_database import EtcdDatabase
from fakes.objects import snapshot_bytes_of

NODE = kubeadm_node()
OTHER = kubeadm_node(cluster="other")
OBJECTS = kubeadm_objects()
CLUSTER_INFO = b"/registry/configmaps/kube-public/cluster-info"
SECRET = b"a" * 32
ENCRYPTION = "/etc/kubernetes/enc/enc.yaml"
ENCRYPTING_NODE = NODE | {
    API_SERVER: api_server(f"--encryption-provider-config={ENCRYPTION}", mounts={"/etc/kubernetes/enc": "Directory"}),
    ENCRYPTION: encryption_config(("aescbc", "key1", SECRET)),
}
ENCRYPTED_OBJECTS = OBJECTS | {KEY: encrypt_value("aescbc", SECRET)}


def database_of(objects: Mapping[bytes, bytes]) -> EtcdDatabase:
    database = EtcdDatabase.with_keys(10)
    for key, value in objects.items():
        database.put(key, value)
    return database


def without(files: Mapping[str, bytes], *prefixes: str) -> dict[str, bytes]:
    return {path: body for path, body in files.items() if not path.startswith(prefixes)}


def from_other_cluster(*names: str) -> dict[str, bytes]:
    return NODE | {f"{PKI}/{name}": OTHER[f"{PKI}/{name}"] for name in names}


def check(directory: Path, files: Mapping[str, bytes], objects: Mapping[bytes, bytes] = OBJECTS) -> dict[str, str]:
    """Return `no` or `unknown` for the code of each problem."""
    database = directory / "snapshot.db"
    database.write_bytes(snapshot_bytes_of(database_of(objects)))
    problems = check_reprovision_files(
        database, as_control_plane_files(files), read_keys=read_keys, context=fake_context()
    )
    return {problem.code: "unknown" if problem.is_unknown else "no" for problem in problems}


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        pytest.param(NODE, {}, id="complete"),
        pytest.param({}, {"rebuild.identity_missing": "no"}, id="no files"),
        pytest.param(without(NODE, f"{PKI}/ca.key"), {"rebuild.identity_missing": "no"}, id="no CA key"),
        pytest.param(without(NODE, MANIFESTS), {"rebuild.manifests_missing": "unknown"}, id="no manifests"),
        pytest.param(from_other_cluster("ca.crt", "ca.key"), {"rebuild.ca_mismatch": "no"}, id="other CA"),
        pytest.param(
            from_other_cluster("front-proxy-ca.crt", "front-proxy-ca.key"),
            {"rebuild.ca_mismatch": "no"},
            id="other front proxy CA",
        ),
        pytest.param(from_other_cluster("etcd/ca.key"), {"rebuild.key_mismatch": "no"}, id="other CA key"),
        pytest.param(from_other_cluster("sa.pub"), {"rebuild.key_mismatch": "no"}, id="other sa.pub"),
        pytest.param(NODE | {f"{PKI}/sa.key": NODE[f"{PKI}/sa.pub"]}, {"rebuild.key_mismatch": "no"}, id="public key"),
        pytest.param(NODE | {f"{PKI}/ca.key": b""}, {"rebuild.key_mismatch": "no"}, id="empty key"),
        pytest.param(NODE | {f"{PKI}/sa.pub": OTHER[f"{PKI}/sa.pub"] + NODE[f"{PKI}/sa.pub"]}, {}, id="key rotation"),
        pytest.param(
            without(NODE, f"{PKI}/ca.key")
            | {f"{MANIFESTS}/kube-controller-manager.yaml": static_pod("manager", ["--cluster-signing-key-file="])},
            {"rebuild.external_ca": "no"},
            id="external CA",
        ),
    ],
)
def test_identity(tmp_path: Path, files: dict[str, bytes], expected: dict[str, str]) -> None:
    assert check(tmp_path, files) == expected


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        pytest.param(ENCRYPTING_NODE, {}, id="right key"),
        pytest.param(without(ENCRYPTING_NODE, ENCRYPTION), {"rebuild.file_missing": "no"}, id="not stored"),
        pytest.param(NODE, {"rebuild.secrets_unreadable": "no"}, id="not used by the API server"),
        pytest.param(
            ENCRYPTING_NODE | {ENCRYPTION: encryption_config(("aescbc", "key1", b"b" * 32))},
            {"rebuild.secrets_unreadable": "no"},
            id="wrong key",
        ),
        pytest.param(ENCRYPTING_NODE | {ENCRYPTION: b"[oops"}, {"rebuild.secrets_unreadable": "no"}, id="invalid"),
    ],
)
def test_encrypted_secrets(tmp_path: Path, files: dict[str, bytes], expected: dict[str, str]) -> None:
    assert check(tmp_path, files, ENCRYPTED_OBJECTS) == expected


def test_secrets_that_a_kms_encrypted_leave_the_answer_unknown(tmp_path: Path) -> None:
    objects = OBJECTS | {KEY: b"k8s:enc:kms:v2:vault:data"}

    assert check(tmp_path, ENCRYPTING_NODE, objects) == {"rebuild.kms": "unknown"}


def test_an_encrypted_cluster_info_is_decrypted_for_the_comparison(tmp_path: Path) -> None:
    foreign = kubeadm_objects(cluster="other")[CLUSTER_INFO]
    objects = OBJECTS | {CLUSTER_INFO: encrypt_value("aescbc", SECRET, value=foreign)}

    assert check(tmp_path, ENCRYPTING_NODE, objects) == {"rebuild.ca_mismatch": "no"}


def test_an_unreadable_cluster_info_leaves_the_answer_unknown(tmp_path: Path) -> None:
    assert check(tmp_path, NODE, OBJECTS | {CLUSTER_INFO: b"damaged"}) == {"rebuild.ca_not_compared": "unknown"}


@dataclass(frozen=True)
class FixedFiles:
    files: Mapping[str, bytes]

    def gather(self, *, limits: ControlPlaneFileLimits, cancellation: Cancellation) -> GatheredFiles:
        return GatheredFiles(tuple(as_control_plane_files(self.files)))


def take(env: FakeEnvironment, files: Mapping[str, bytes], objects: Mapping[bytes, bytes] = OBJECTS) -> Snapshot:
    env.set_database(database_of(objects))
    control_plane_files = ControlPlaneFileRequest([FixedFiles(files)]) if files else None
    dependencies = replace(env.ports, control_plane_files=control_plane_files, key_files=KeyFiles(read_keys))
    return take_snapshot(TakeSnapshotRequest(reason="on-demand", taken_by="test"), dependencies=dependencies).snapshot


def verify(env: FakeEnvironment) -> None:
    env.clock.advance(60)
    dependencies = replace(env.ports, key_files=KeyFiles(read_keys))
    verify_snapshot(env.catalog.snapshots[-1], up_to=VerificationLevel.INTACT, dependencies=dependencies)


def recorded_codes(env: FakeEnvironment) -> list[str] | None:
    problems = env.catalog.snapshots[-1].expects.reprovision
    return None if problems is None else [problem.code for problem in problems]


@pytest.mark.parametrize(
    ("files", "removed_key", "expected"),
    [
        pytest.param(NODE, b"", [], id="kubeadm"),
        pytest.param({}, b"", ["rebuild.identity_missing"], id="kubeadm without files"),
        pytest.param({}, b"kubeadm-config", ["rebuild.not_kubeadm"], id="other distribution"),
        pytest.param({}, b"kube-apiserver-cp1", ["rebuild.not_kubeadm"], id="hosted control plane"),
        pytest.param({}, b"namespaces/kube-system", None, id="not Kubernetes"),
    ],
)
def test_the_result_is_recorded_when_a_snapshot_is_taken(
    tmp_path: Path, files: dict[str, bytes], removed_key: bytes, expected: list[str] | None
) -> None:
    env = FakeEnvironment(tmp_path)
    objects = {key: value for key, value in OBJECTS.items() if not (removed_key and key.endswith(removed_key))}

    take(env, files, objects)

    assert recorded_codes(env) == expected


EXTERNAL_CA_NODE = without(NODE, f"{PKI}/ca.key") | {
    f"{MANIFESTS}/kube-controller-manager.yaml": static_pod("manager", ["--cluster-signing-key-file="])
}


@pytest.mark.parametrize(
    ("earlier", "later"),
    [
        pytest.param(EXTERNAL_CA_NODE, {}, id="external CA"),
        pytest.param(EXTERNAL_CA_NODE, without(EXTERNAL_CA_NODE, MANIFESTS), id="manifests moved away"),
        pytest.param({ENCRYPTION: ENCRYPTING_NODE[ENCRYPTION]}, {}, id="only the EncryptionConfiguration"),
    ],
)
def test_a_snapshot_does_not_hide_the_files_of_an_earlier_one(tmp_path: Path, earlier: dict, later: dict) -> None:
    env = FakeEnvironment(tmp_path)
    with_files = take(env, earlier)
    env.clock.advance(60)
    newest = take(env, later)

    assert find_files_snapshot(newest, env.catalog.snapshots).id == with_files.id


def test_an_earlier_snapshot_has_the_key_for_encrypted_settings(tmp_path: Path) -> None:
    env = FakeEnvironment(tmp_path)
    objects = OBJECTS | {
        key: encrypt_value("aescbc", SECRET, value=OBJECTS[key]) for key in OBJECTS if b"/configmaps/" in key
    }
    take(env, ENCRYPTING_NODE, objects)
    env.clock.advance(60)
    newest = take(env, {}, objects)

    status = evaluate_reprovision(newest, env.catalog.snapshots, remote_stores=frozenset({"main"}))

    assert status.answer is ReprovisionAnswer.YES


@pytest.mark.parametrize(("key_file", "is_external"), [("", True), (f"{PKI}/ca.key", False)])
def test_the_data_reveals_an_external_ca_without_any_files(tmp_path: Path, key_file: str, is_external: bool) -> None:
    command = encode_field(3, f"--cluster-signing-key-file={key_file}")
    objects = OBJECTS | {b"/registry/pods/kube-system/kube-controller-manager-cp1": command}

    assert ("rebuild.external_ca" in check(tmp_path, {}, objects)) == is_external


@pytest.mark.parametrize("authority", ["ca", "front-proxy-ca", "etcd/ca"])
def test_a_ca_without_its_key_is_replaced_only_with_consent(tmp_path: Path, authority: str) -> None:
    database = tmp_path / "snapshot.db"
    database.write_bytes(snapshot_bytes_of(database_of(OBJECTS)))
    files = {path: MachineFile(0o600, body) for path, body in without(NODE, f"{PKI}/{authority}.key").items()}

    def verify_with(*ignored_checks: str) -> list[str]:
        execution = Mock(context=fake_context(), plan=Mock(ignored_checks=ignored_checks))
        return verify_files(Mock(donor=""), execution, files, database, KmsResult(read_keys))

    with pytest.raises(CheckFailed) as error:
        verify_with()

    assert "--ignore-check rebuild.external_ca" in error.value.next_step
    assert verify_with("rebuild.external_ca") == [f"{PKI}/{authority}.crt"]


@pytest.mark.parametrize(("files", "has_files"), [(NODE, True), (EXTERNAL_CA_NODE, True), ({}, False)])
def test_the_snapshots_of_a_recovery_have_files_if_regular_ones_do(
    tmp_path: Path, files: dict, has_files: bool
) -> None:
    env = FakeEnvironment(tmp_path)
    take(env, files)

    target = with_inherited_files(Target(), env.ports.archive)

    assert target.control_plane_files.kubeadm is has_files


def restore_accepts(config_maps: Mapping[str, Mapping[str, str]], *, etcd_version: str) -> bool:
    """Apply the rules of the step `check-machines` that precede the first access to a machine."""
    machine = KubeadmMachine(node="cp1", name="cp1", address="10.0.0.7")
    texts = {"donor": "", "files_snapshot_id": "", "endpoint": "", "etcd_version": etcd_version}
    step = CheckMachines(id="03-check-machines", phase=0, machines=(machine,), lost=(), kept=(), **texts)
    try:
        settings = KubeadmSettings.parse(config_maps)
        machine_requirements.check_settings(step, settings, select_reprovision_files(as_control_plane_files(NODE)))
        machine_requirements.check_names(step, ())
        machine_requirements.choose_endpoint(step, settings, port=6443)
    except RecoveryError:
        return False
    return True


EXTERNAL_ETCD = {"external": {"endpoints": ["https://10.0.0.9:2379"]}}
ETCD_SECTIONS = [{}, EXTERNAL_ETCD, *({"local": {"imageTag": tag}} for tag in ("3.5.21-0", "v3.7.0", "custom"))]
DAMAGED_SETTINGS = [
    {},
    {"kube-system/kubelet-config": {}},
    {"kube-system/kubeadm-config": {"ClusterConfiguration": "[oops"}},
]


@pytest.mark.parametrize("etcd_version", ["3.4.23", "3.5.30", "3.6.18"])
def test_readiness_promises_reprovisioning_exactly_if_the_restore_accepts_the_settings(
    tmp_path: Path, etcd_version: str
) -> None:
    database = tmp_path / "snapshot.db"
    versions = ["v1.33.4", "v1.34.3", "v1.37.0", "v1.99.0"]
    for version, etcd, endpoint, damage in product(versions, ETCD_SECTIONS, ["", "api:6443"], DAMAGED_SETTINGS):
        settings = kubeadm_settings(kubernetesVersion=version, etcd=etcd, controlPlaneEndpoint=endpoint) | damage
        database.write_bytes(snapshot_bytes_of(database_of(kubeadm_objects(settings=settings))))

        problems = check_reprovision_files(
            database,
            as_control_plane_files(NODE),
            read_keys=read_keys,
            context=fake_context(),
            etcd_version=etcd_version,
        )

        assert (not problems) == restore_accepts(settings, etcd_version=etcd_version), settings


@pytest.mark.parametrize(
    ("settings", "code", "answer"),
    [
        (kubeadm_settings(etcd=EXTERNAL_ETCD), "rebuild.external_etcd", ReprovisionAnswer.UNKNOWN),
        (kubeadm_settings(kubernetesVersion="v1.37.0"), "rebuild.version_conflict", ReprovisionAnswer.NO),
        (kubeadm_settings(kubernetesVersion="v1.38.0"), "rebuild.version_conflict", ReprovisionAnswer.NO),
        (kubeadm_settings(etcd={"local": {"imageTag": "3.4.13-0"}}), "rebuild.version_conflict", ReprovisionAnswer.NO),
        (kubeadm_settings() | DAMAGED_SETTINGS[1], "rebuild.settings_unreadable", ReprovisionAnswer.NO),
    ],
)
def test_settings_that_the_restore_rejects_are_a_reason_after_a_snapshot_and_after_a_verification(
    tmp_path: Path, settings: dict[str, dict[str, str]], code: str, answer: ReprovisionAnswer
) -> None:
    env = FakeEnvironment(tmp_path)

    snapshot = take(env, NODE, kubeadm_objects(settings=settings))
    verify(env)

    reprovision = evaluate_reprovision(snapshot, remote_stores=frozenset({"main"}))
    assert [reason.code for reason in reprovision.reasons if reason.next_step] == [code]
    assert reprovision.answer is answer
    assert recorded_codes(env) == [code]


def test_advice_for_an_interrupted_upgrade_clears_the_version_conflict(tmp_path: Path) -> None:
    env = FakeEnvironment(tmp_path)

    def advice_after_snapshot(**versions: str) -> dict[str, str]:
        snapshot = take(env, NODE, cluster_objects(versions))
        reasons = evaluate_reprovision(snapshot, remote_stores=frozenset({"main"})).reasons
        return {reason.code: reason.next_step for reason in reasons}

    advice = advice_after_snapshot(cp1=NEW, cp2=OLD)["rebuild.version_conflict"]

    assert advice.startswith("Finish the upgrade")
    assert hint_commands(advice) == ["etcd-dr snapshot save"]
    assert advice_after_snapshot(cp1=NEW, cp2=NEW) == {}


def test_a_key_that_only_other_resources_need_is_tested_too(tmp_path: Path) -> None:
    env = FakeEnvironment(tmp_path)
    config_map = {b"/registry/configmaps/shop/a": encrypt_value("aescbc", b"c" * 32, name="removed")}

    take(env, ENCRYPTING_NODE, ENCRYPTED_OBJECTS | config_map)

    assert recorded_codes(env) == ["rebuild.secrets_unreadable"]


def test_a_drill_without_an_identity_keeps_the_result_of_the_save(tmp_path: Path) -> None:
    """The operator drills its unencrypted scratch copy, but cannot decrypt the stored files."""
    env = FakeEnvironment(tmp_path)
    snapshot = take(env, NODE)
    decoder = Mock(**{"decode.side_effect": IdentityMissing("no identity is configured")})
    dependencies = replace(env.ports, decoder=decoder, key_files=KeyFiles(read_keys))

    expects = with_stored_reprovision_check(
        snapshot.expects, tmp_path / "scratch.db", snapshot, trials=(), dependencies=dependencies
    )

    assert expects.reprovision == ()


def test_a_verification_records_that_the_stored_files_were_damaged_and_later_repaired(tmp_path: Path) -> None:
    env = FakeEnvironment(tmp_path)
    key = env.layout.control_plane_files(take(env, NODE).id)
    intact = env.store.body(key)

    env.store.add_object(key, bytes(len(intact)))
    verify(env)
    when_damaged = recorded_codes(env)
    env.store.add_object(key, intact)
    verify(env)

    assert when_damaged == ["rebuild.files_unreadable"]
    assert recorded_codes(env) == []


def test_put_back_does_not_replace_a_ca_without_the_certificates_that_it_issued() -> None:
    """The operator stores only the identity. A reinstalled node's own certificates would not match the old CA."""
    plane = FakeControlPlane.of("cp1")
    for path, body in OTHER.items():
        plane.node("cp1").put_file(path, body, mode=0o600, deadline=1.0)

    with pytest.raises(UsageError, match="cannot restore the CA on cp1"):
        choose_replacement_files(
            plane, as_control_plane_files(without(NODE, f"{PKI}/apiserver")), ["all"], deadline=1.0
        )
    assert (
        f"{PKI}/ca.crt"
        in choose_replacement_files(plane, as_control_plane_files(NODE, "cp1"), ["all"], deadline=1.0)["cp1"]
    )
