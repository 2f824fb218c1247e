"""Security model: the records of an encrypted snapshot show no names, but the checks work without the key."""

from __future__ import annotations

import json
from base64 import b64encode
from dataclasses import replace
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from builders.recovery import make_empty_plan
from builders.sealing import unsealer_for, unsealer_with
from etcd_dr.adapters.control_plane_files import NodeControlPlaneFileSource
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.environment import LoginIdentity
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.sealed import SealedValues
from etcd_dr.domain.snapshots.key_files import newest_key_file_problem
from etcd_dr.domain.snapshots.key_loss import KeyLoss, LostPrefix
from etcd_dr.domain.snapshots.mass_deletion import MassDeletion
from etcd_dr.domain.snapshots.pin import KeyCountDrop
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Busy, IdentityMissing, ToolFailed
from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest
from etcd_dr.workflows.journal.sealing import JournalSealer, SealingKeys, UnsealedJournal
from etcd_dr.workflows.journal.store import UnverifiedJournal
from etcd_dr.workflows.nodes.compare import RestoreEnvironment, compare_environment
from etcd_dr.workflows.readiness.dry_runs import record_failed_dry_run
from etcd_dr.workflows.sealing import Unsealer
from etcd_dr.workflows.snapshots.key_files import KeyFiles
from etcd_dr.workflows.snapshots.lost_prefixes import seal_drop, unseal_deletion
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from fakes.clock import START_TIME
from fakes.codec import FakeEncoder
from fakes.control_plane import FakeControlPlane
from fakes.encrypted_values import encrypt_value, encryption_config
from fakes.login import fake_hash

NAMES = ["fraud-check", "project-merger", "payroll-robot", "oidc.acme", "key-of-2031"]
API_SERVER = "/etc/kubernetes/manifests/kube-apiserver.yaml"
KEY_FILE = "/etc/kubernetes/enc/enc.yaml"
WEBHOOK = {
    "apiVersion": "admissionregistration.k8s.io/v1",
    "kind": "ValidatingWebhookConfiguration",
    "metadata": {"name": "fraud-check"},
    "webhooks": [
        {
            "name": "check.example.com",
            "failurePolicy": "Fail",
            "clientConfig": {"service": {"namespace": "project-merger", "name": "hook"}},
            "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}],
        }
    ],
}
ENCODER = FakeEncoder(recipients=("age1alice",))
WITH_KEY = unsealer_with("age1alice")
WITHOUT_KEY = unsealer_with()


def names_in(text: str) -> list[str]:
    return [name for name in NAMES if name in text]


def names_in_store(env: FakeEnvironment) -> list[str]:
    return names_in(repr([env.store.body(key) for key in env.store.keys]))


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    env = FakeEnvironment(tmp_path, keys=10)
    env.database.put(b"/registry/validatingwebhookconfigurations/fraud-check", json.dumps(WEBHOOK).encode())
    env.database.put(b"/registry/secrets/shop/a", encrypt_value("aescbc", bytes(32), name="key-of-2031"))
    env.set_database(replace(env.database, users={"root": fake_hash("a"), "payroll-robot": fake_hash("b")}))
    return env


@pytest.fixture
def plane() -> FakeControlPlane:
    plane = FakeControlPlane.of("cp1")
    plane.node("cp1").files[API_SERVER] = b"kube-apiserver --service-account-issuer=https://oidc.acme"
    plane.node("cp1").files[KEY_FILE] = encryption_config(("aescbc", "other", bytes(32)))
    return plane


def save(env: FakeEnvironment, plane: FakeControlPlane, *, plaintext_names: bool = False) -> Snapshot:
    files = ControlPlaneFileRequest([NodeControlPlaneFileSource(lambda: plane, paths=(API_SERVER, KEY_FILE))])
    limits = replace(env.ports.limits, names_in_clear=plaintext_names)
    ports = replace(env.ports, control_plane_files=files, key_files=KeyFiles(read_keys), limits=limits)
    take_snapshot(TakeSnapshotRequest(reason="on-demand", taken_by="test"), dependencies=ports)
    env.verify(env.catalog.newest)
    return env.catalog.newest


def compare(env: FakeEnvironment, plane: FakeControlPlane, unsealer: Unsealer, *, user: str) -> dict[str, str]:
    environment = RestoreEnvironment(
        target=Target(etcd=EtcdSection(endpoints=("https://cp1:2379",))),
        archive=env.archive,
        decoder=lambda: env.decoder,
        control_plane=plane,
        login=LoginIdentity(user=user),
        unsealer=unsealer,
    )
    return {difference.code: repr(difference) for difference in compare_environment(env.catalog.newest, environment)}


@pytest.mark.parametrize("plaintext_names", [False, True])
def test_store_has_names_only_on_request(env: FakeEnvironment, plane: FakeControlPlane, plaintext_names: bool) -> None:
    snapshot = save(env, plane, plaintext_names=plaintext_names)
    record_failed_dry_run(env.archive, snapshot, at=env.clock.now(), by="root@cp1", reason="login: no payroll-robot")

    assert names_in_store(env) == (NAMES if plaintext_names else [])
    assert names_in(unsealer_for(snapshot).unseal(snapshot.manifest).model_dump_json()) == NAMES


@pytest.mark.parametrize(
    ("user", "issuer", "codes"),
    [
        ("payroll-robot", "https://oidc.acme", {"login.of_then"}),
        ("nobody", "https://other", {"login.unknown", "apiserver.service_account_issuer"}),
    ],
    ids=["unchanged", "changed"],
)
def test_checks_have_the_same_results_without_the_key(
    env: FakeEnvironment, plane: FakeControlPlane, user: str, issuer: str, codes: set[str]
) -> None:
    snapshot = save(env, plane)
    plane.node("cp1").files[API_SERVER] = f"kube-apiserver --service-account-issuer={issuer}".encode()

    without_key = compare(env, plane, WITHOUT_KEY, user=user)
    with_key = compare(env, plane, unsealer_for(snapshot), user=user)

    assert without_key.keys() == with_key.keys() == {*codes, "kubernetes.closed_webhooks"}
    assert "kubectl patch validatingwebhookconfiguration fraud-check" in with_key["kubernetes.closed_webhooks"]
    assert "(encrypted" not in str(with_key) + str(without_key)
    assert newest_key_file_problem(env.catalog).code == "secrets.closed"


DROP = KeyCountDrop(keys_before=900, before_at=START_TIME, keys_after=1, at=START_TIME)
LOSS = KeyLoss(prefixes=(LostPrefix(prefix="/payroll-robot/", keys=800),))


def test_key_reveals_the_names_in_a_pin() -> None:
    drop = DROP.replace(namespaces=("project-merger",), key_loss=LOSS)
    stored = KeyCountDrop.model_validate_json(canonical_json(seal_drop(drop, ENCODER)))
    deletion = MassDeletion(stored, "id", key_loss=stored.key_loss)

    assert names_in(stored.model_dump_json()) == []
    assert unseal_deletion(deletion, WITHOUT_KEY) == deletion
    assert unseal_deletion(deletion, WITH_KEY) == MassDeletion(drop, "id", key_loss=LOSS)


def encrypt(content: bytes) -> str:
    encoded = bytearray()
    ENCODER.encode(iter([content]), encoded.extend)
    return b64encode(encoded).decode()


def test_key_reveals_the_prefixes_in_the_pin_of_an_earlier_release() -> None:
    loss = LOSS.without_names().replace(encrypted_names=encrypt(b"/payroll-robot/"), stages=ENCODER.stages)

    deletion = unseal_deletion(MassDeletion(DROP.replace(key_loss=loss), "id", key_loss=loss), WITH_KEY)

    assert deletion.key_loss.names == ("/payroll-robot/",)


@pytest.mark.parametrize(
    "data",
    ["not base64", *map(encrypt, [b"{", b"[1]", b"[[[], 1]]", b'[[["at", 9, 9], 1]]', b'[[["keys_after"], 899]]'])],
    ids=["base64", "JSON", "pair", "record", "path", "readable value"],
)
def test_invalid_or_contradicting_values_are_ignored(data: str) -> None:
    stored = DROP.replace(sealed=SealedValues(stages=ENCODER.stages, data=data))

    assert WITH_KEY.unseal(stored) == stored


def test_invalid_field_does_not_invalidate_the_record() -> None:
    assert KeyCountDrop.model_validate(DROP.model_dump() | {"sealed": 7}) == DROP


PLAN = make_empty_plan()
CHECKED = JournalEntry(
    recovery_id=PLAN.recovery_id,
    number=1,
    at=START_TIME,
    kind=EntryKind.DONE,
    facts={"webhooks": '["fraud-check"]', "pod_refused": "project-merger"},
)


class BrokenEncoder(FakeEncoder):
    def encode(self, *_: object) -> None:
        raise ToolFailed("the age plugin has crashed")


def journal(env: FakeEnvironment, keys: SealingKeys, unsealer: Unsealer = WITHOUT_KEY) -> UnsealedJournal:
    """Return the journal of a new process that has only the store."""
    return UnsealedJournal(
        UnverifiedJournal(env.archive, sealer=JournalSealer(lambda: keys)), unsealer, is_for_run=True
    )


@pytest.mark.parametrize(
    "keys",
    [SealingKeys(ENCODER), SealingKeys(), SealingKeys(BrokenEncoder(recipients=("age1alice",)), can_decrypt=True)],
    ids=["no identity", "no recipient", "encryption fails"],
)
def test_recovery_without_a_usable_key_keeps_the_names_that_its_steps_need(
    env: FakeEnvironment, keys: SealingKeys
) -> None:
    journal(env, keys).append(CHECKED)

    [entry] = journal(env, keys).entries(PLAN.recovery_id)

    assert entry.facts["webhooks"] == '["fraud-check"]'
    assert names_in_store(env) == ["fraud-check"]


def test_recovery_with_the_key_encrypts_those_names_and_needs_the_key_elsewhere(env: FakeEnvironment) -> None:
    keys = SealingKeys(ENCODER, can_decrypt=True)
    journal(env, keys).append(CHECKED)

    assert names_in_store(env) == []
    assert journal(env, keys, WITH_KEY).entries(PLAN.recovery_id) == (CHECKED,)
    with pytest.raises(IdentityMissing):
        journal(env, keys).entries(PLAN.recovery_id)


def test_entry_can_be_written_again_with_another_ciphertext(env: FakeEnvironment) -> None:
    other_keys = SealingKeys(FakeEncoder(recipients=("age1alice", "age1bob")))
    journal(env, SealingKeys(ENCODER)).append(CHECKED)

    journal(env, other_keys).append(CHECKED)

    with pytest.raises(Busy):
        journal(env, other_keys).append(CHECKED.replace(step="other"))
