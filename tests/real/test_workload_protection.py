"""The comparison of a restore point with a newer state, and the edits of the restored data, on a real etcd."""

from __future__ import annotations

import json
import re
import shutil
from base64 import b64decode, b64encode
from dataclasses import replace

import pytest

from builders.workloads import (
    CLAIM_VOLUME,
    DELETING,
    SYSTEM_NAMESPACES,
    claim,
    compressed,
    entry,
    key_of,
    make,
    node,
    pod,
    pod_spec,
    volume,
)
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.operator.recovery_requests import plan_fields
from etcd_dr.domain.recovery.execution.journal import parse_plan_file
from etcd_dr.domain.recovery.steps import PlaceData
from etcd_dr.errors import NodeError
from etcd_dr.workflows.recovery.checks import consent
from etcd_dr.workflows.recovery.execution import gate
from etcd_dr.workflows.recovery.steps import compare_workloads, workload_step
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from fakes.encrypted_values import KEY, encrypt_value, encryption_config
from real.local_nodes import LocalNodes
from real.lost_objects import open_admin_api
from real.peers.kube_apiserver import KubeApiserver
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("integration")

NEWER_NODE = node("w2", labels={"confidential": "value"})


class ChangedCluster(LocalNodes):
    """At the snapshot, a claim was being deleted. Afterward, a Node was replaced, and a Secret was created."""

    def live(self):
        self.put(*SYSTEM_NAMESPACES, volume(), claim(**DELETING), node("w1"))
        self.compact()
        self.snapshot = self.save()
        self.call("deleterange", node("w1"))
        self.put(NEWER_NODE, make("Secret", "key"))
        self.compact()
        return self

    def put(self, *documents):
        with self.cluster.gateway() as gateway:
            for document in documents:
                self.revision = gateway.put_with_retries(*entry(document))

    def compact(self):
        with self.cluster.gateway() as gateway:
            gateway.call("/v3/kv/compaction", {"revision": self.revision, "physical": True})

    def call(self, method, document):
        with self.cluster.gateway() as gateway:
            return gateway.call_with_retries(f"/v3/kv/{method}", {"key": b64encode(key_of(document)).decode()})

    def get(self, document):
        return next((json.loads(b64decode(kv["value"])) for kv in self.call("range", document).get("kvs", ())), None)

    def save(self):
        return re.search(r"\d{8}T\d{6}Z-[0-9a-f]+", self.cli("snapshot", "save").out)[0]

    def restore(self, *flags, **options):
        return self.cli("restore", self.snapshot, "--allow-data-loss", *flags, **options)

    def save_plan(self, *flags):
        return self.plan("--snapshot", self.snapshot, "--allow-data-loss", *flags)

    @property
    def policy(self):
        return self.get(volume())["spec"]["persistentVolumeReclaimPolicy"]


@pytest.fixture
def site(fresh_cluster, tmp_path):
    return ChangedCluster(fresh_cluster(size=1), tmp_path).live()


def fail(*_, **__):
    raise NodeError("injected")


def test_every_output_has_the_same_consequences(site):
    dry_run = site.cli("restore", "--dry-run")
    impact = site.restore("--dry-run", "-o", "json").document["workloads"]
    plan = parse_plan_file(site.save_plan().read_bytes(), subject="plan")
    result = site.restore("--yes", "-o", "json")

    assert (dry_run.status, result.status) == (0, 0), dry_run.out + result.err
    report = result.document["report"]
    assert report["workloads"] == impact == plan.workloads.model_dump(mode="json")
    assert list(differences(examples()["restore --dry-run"]["workloads"], impact)) == []
    assert {row.kind for row in plan.chosen.given_up.kinds} == {"nodes", "secrets"}
    [markdown] = (site.directory / "state").rglob("report.md")
    for text in (dry_run.out, result.err, markdown.read_text(), str(plan_fields(plan)["plan"])):
        for name in ("the running cluster", "pv/disk", "nodes/w1", "nodes/w2", "secrets/key"):
            assert name in text
    assert "change the reclaim policy from Delete to Retain" in markdown.read_text()
    assert f"restore secrets/key -n shop --from {report['safety_snapshot']['snapshot_id']}" in markdown.read_text()
    assert report["verification"]["is_as_predicted"] is True
    assert (site.policy, site.get(NEWER_NODE)) == ("Retain", NEWER_NODE)
    assert site.get(node("w1"))
    assert not site.get(make("Secret", "key"))


def test_removed_node_is_deleted_with_consent(site):
    with site.spawn("restore", site.snapshot, "--allow-data-loss") as terminal:
        terminal.answer("Leave 1 Node deleted", "yes")
        terminal.sendline(terminal.confirmation())
        assert terminal.status_after("recovered and verified") == 0

    assert site.get(node("w1")) is None
    assert site.get(NEWER_NODE)


def test_exact_restore_changes_nothing_and_needs_consent_to_destroy_data(site):
    plan = site.save_plan("--exact")
    for refused in (site.restore("--exact", "--yes"), site.cli("recover", "run", "--plan", plan, "--yes")):
        assert refused.status != 0
        assert "DATA IS DELETED: pv/disk" in " ".join(refused.err.split())
    assert site.get(NEWER_NODE)

    assert site.restore("--exact", "--yes", "--ignore-check", "workloads.data").status == 0
    assert (site.policy, site.get(NEWER_NODE), site.get(node("w1"))) == ("Delete", None, node("w1"))


def database(uid, image="db:16"):
    spec = pod_spec(image, volumes=[CLAIM_VOLUME])
    return pod("db", "w2", uid=uid, owner=make("Database", "db"), spec=spec)


@pytest.fixture
def site_with_database(site):
    site.put(database("old"))
    site.snapshot = site.save()
    return site


def test_downgrade_stops_yes_and_is_asked_about(site_with_database):
    site = site_with_database
    site.put(database("new", "db:17"))

    plan = site.save_plan()
    for refused in (site.restore("--yes"), site.cli("recover", "run", "--plan", plan, "--yes")):
        assert refused.status != 0
        assert "pods/db in shop (db:17 to db:16, on w2)" in " ".join(refused.err.split())
    assert re.search(r"warning +after the restore, 1 workload", site.restore("--dry-run").out)
    assert re.search(r"(?i)failed +after the restore, 1 workload", site.restore("--dry-run", "--yes").out)

    with site.spawn("restore", site.snapshot, "--allow-data-loss") as terminal:
        terminal.answer("Accept the risk to this data", "yes")
        terminal.sendline(terminal.confirmation())
        assert terminal.status_after("recovered and verified") == 0


def test_downgrade_that_a_saved_plan_does_not_state_stops_it(site_with_database):
    site = site_with_database
    plan = site.save_plan()
    site.put(newer := database("new", "db:17"))

    refused = site.cli("recover", "run", "--plan", plan, "--yes")

    assert refused.status != 0
    assert "The plan did not state this" in " ".join(refused.err.split())
    assert site.get(newer) == newer


def test_pod_that_is_replaced_again_during_the_preparation_stops_first(site_with_database, monkeypatch):
    site = site_with_database
    site.put(database("new"))
    is_stale = gate.is_protection_stale

    def replace_pod_first(*arguments):
        site.put(database("newest"))
        return is_stale(*arguments)

    monkeypatch.setattr(gate, "is_protection_stale", replace_pod_first)

    assert site.restore("--yes").status == 0
    metadata = site.get(database("old"))["metadata"]
    assert (metadata["uid"], "deletionTimestamp" in metadata) == ("newest", True)


def test_changes_after_the_plan_are_protected_too(site):
    plan = site.save_plan("--no-bump")
    site.put(node("w3"))

    assert site.cli("recover", "run", "--plan", plan, "--yes").status == 0
    assert site.get(node("w3"))


def test_database_of_a_stopped_member_is_compared(site):
    site.stop("m1")

    result = site.cli("restore", "--revision", "6", "--allow-data-loss", "--yes")

    assert "compared with the data of member m1" in result.err
    assert site.get(NEWER_NODE)


def test_later_snapshot_is_compared_instead_of_an_emptied_cluster(site):
    later = site.save()
    site.call("deleterange", SYSTEM_NAMESPACES[0])
    site.call("deleterange", NEWER_NODE)
    site.put(make("Namespace", "kube-system", uid="recreated"), node("stranger"))

    report = site.restore("--yes", "-o", "json").document["report"]

    assert report["workloads"]["compared_with"] == f"snapshot {later}"
    assert f"secrets/key -n shop --from {later}" in "\n".join(report["afterwards"])
    assert site.get(NEWER_NODE)
    assert not site.get(node("stranger"))


@pytest.mark.parametrize("evidence", ["contents", "history"])
def test_cluster_that_was_restored_to_an_earlier_point_does_not_count_as_newer(site, monkeypatch, evidence):
    unused = "find_shared_revision" if evidence == "contents" else "has_older_records"
    monkeypatch.setattr(compare_workloads, unused, lambda *_, **__: None)
    later = site.save()
    assert site.restore("--exact", "--yes", "--ignore-check", "workloads.data").status == 0

    result = site.cli("restore", later, "--allow-data-loss", "--yes")

    assert "continues from an earlier restore point" in " ".join(result.err.split())
    assert (site.get(NEWER_NODE), site.get(node("w1"))) == (NEWER_NODE, None)


def test_cluster_that_was_restored_to_the_same_point_counts_as_newer(site):
    assert site.restore("--yes").status == 0

    impact = site.restore("--dry-run", "-o", "json").document["workloads"]

    assert impact["compared_with"] == "the running cluster"
    assert "w2" in [edit["name"] for edit in impact["edits"]]


@pytest.mark.parametrize("source", ["configuration", "snapshot"])
def test_encrypted_and_compressed_volume_is_protected_with_the_available_keys(fresh_cluster, tmp_path, source):
    secret = bytes(32)
    key_file = tmp_path / "enc.yaml"
    key_file.write_bytes(encryption_config(("aescbc", "key1", secret)))
    site = ChangedCluster(fresh_cluster(size=1), tmp_path)
    recipient = site.cli("config", "keygen", "--to", tmp_path / "key").out.strip()
    site.document["encryption"] = {"recipients": [recipient], "identity_files": [str(tmp_path / "key")]}
    files = {"encryption_config": str(key_file)} if source == "configuration" else {"files": [str(key_file)]}
    site.document["clusters"][0]["control_plane_files"] = files
    site.write()
    with site.cluster.gateway() as gateway:
        for key, value in map(entry, (*SYSTEM_NAMESPACES, volume(), claim(owner=pod("db")), pod("db", **DELETING))):
            gateway.put_with_retries(key, encrypt_value("aescbc", secret, key=key, value=compressed(value)))
    site.snapshot = site.save()

    result = site.restore("--yes")

    assert result.status == 0, result.err
    [stored] = site.call("range", volume())["kvs"]
    assert b64decode(stored["value"]).startswith(b"k8s:enc:aescbc:v1:key1:")
    shown = site.cli("objects", "show", "pv/disk", "--from", site.save(), "--encryption-config", key_file)
    assert "Retain" in shown.out


@pytest.mark.parametrize("provider", ["aescbc", "aesgcm", "secretbox"])
def test_api_server_reads_an_encrypted_edit(encrypting_server, provider):
    server, config = encrypting_server
    document = make("Secret", provider, namespace="default")
    key, value = entry(document)
    model = KeyVersion(KEY, 1, encrypt_value(provider, bytes(32)))

    with server.etcd.gateway() as gateway:
        gateway.put(key, read_keys(config, "test").encrypt_like(key, value, model))

    with open_admin_api(server) as api:
        assert api.get(f"/api/v1/namespaces/default/secrets/{provider}")["metadata"]["uid"] == f"uid-{provider}"


@pytest.fixture(scope="module")
def encrypting_server(kube_apiserver_program, kube_etcd, tmp_path_factory):
    directory = tmp_path_factory.mktemp("encrypting")
    path = directory / "enc.yaml"
    path.write_bytes(encryption_config(*((name, "key1", bytes(32)) for name in ("aescbc", "aesgcm", "secretbox"))))
    with KubeApiserver(
        directory, program=kube_apiserver_program, etcd_binaries=kube_etcd, encryption_config=path
    ) as server:
        yield server, path.read_bytes()


def test_slow_comparison_is_abandoned_but_the_volume_is_still_protected(site, monkeypatch):
    monkeypatch.setattr(RecoveryLimits, "comparison_deadline", lambda *_: 0)

    result = site.restore("--yes")

    assert result.status == 0, result.err
    assert "took longer" in result.err
    assert "No newer state is readable" in result.err
    assert site.policy == "Retain"


def test_failed_comparison_stops_only_a_plan_that_has_promised_changes(site, monkeypatch):
    plan = site.save_plan()
    monkeypatch.setattr(compare_workloads, "analyze", fail)

    assert "cannot make the confirmed" in " ".join(site.cli("recover", "run", "--plan", plan, "--yes").err.split())
    assert site.cli("recover", "abort", "--yes").status == 0
    result = site.restore("--yes")

    assert result.status == 0, result.err
    assert "the comparison failed" in result.err


def test_interrupted_edit_is_repeated_on_a_new_download(site, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(workload_step, "describe_edited_source", fail)
        assert "protect-workloads failed" in " ".join(site.restore("--yes").err.split())

    report = site.cli("recover", "resume", "-o", "json").document["report"]

    assert report["verification"]["is_as_predicted"] is True
    assert len(report["workloads"]["edits"]) == 3


def encrypted_site(cluster, directory, **snapshot_settings):
    site = ChangedCluster(cluster, directory)
    recipient = site.cli("config", "keygen", "--to", directory / "key").out.strip()
    site.document["encryption"] = {"recipients": [recipient], "identity_files": [str(directory / "key")]}
    site.document["clusters"][0]["snapshot"] = snapshot_settings
    site.write()
    return site.live()


@pytest.mark.parametrize("plaintext_names", [False, True])
def test_store_has_the_names_of_objects_and_keys_only_on_request(fresh_cluster, tmp_path, plaintext_names):
    """Security model: `plaintext_names` governs plans, journals and reports."""
    site = encrypted_site(fresh_cluster(size=1), tmp_path, plaintext_names=plaintext_names)
    site.put(make("Secret", "payroll-token"))
    site.call("deleterange", claim())
    with site.cluster.gateway() as gateway:
        gateway.put_with_retries(b"/vault/tenant-a", b"value")
    names = ("payroll-token", "shop", '"disk"', "pv/disk", "vault", "tenant-a")

    result = site.restore("--yes", "-o", "json")

    def visible(directory):
        paths = (path for path in (tmp_path / directory).rglob("*") if path.suffix in (".json", ".md"))
        text = "".join(path.read_text() for path in paths if "recoveries" in path.parts or directory == "state")
        return [name for name in names if name in re.sub(r'"edits":"[^"]*"', "", text)]

    assert result.status == 0, result.err
    assert "payroll-token" in result.out
    assert visible("state") == list(names)
    assert visible("store") == (list(names) if plaintext_names else [])
    assert site.cli("recover", "status").status == 0


def test_recovery_without_names_in_the_store_is_resumed_on_two_machines(fresh_cluster, tmp_path, monkeypatch):
    """The confirmed deletion of a volume needs no new consent, and the first machine accepts the other's entries."""
    site = encrypted_site(fresh_cluster(size=1), tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(workload_step, "compare_workloads", fail)
        patch.setattr(consent, "find_workload_risks", lambda _: [])  # as if confirmed in a terminal
        assert "injected" in site.restore("--exact", "--yes").err

    elsewhere = site.cli("recover", "resume", "--state-dir", tmp_path / "other", "--force-unlock", "-o", "json")
    at_home = site.cli("recover", "resume", elsewhere.document["recovery_id"])

    assert (elsewhere.status, at_home.status) == (0, 0), elsewhere.err + at_home.err
    assert site.policy == "Delete"


def test_another_machine_gives_the_remaining_members_the_same_edits(fresh_cluster, tmp_path, monkeypatch):
    site = encrypted_site(fresh_cluster(size=3), tmp_path)
    install = step_handlers("local")[PlaceData]
    failing = replace(install, execute=lambda step, run: (fail if step.node == "m3" else install.execute)(step, run))
    with monkeypatch.context() as patch:
        patch.setitem(step_handlers("local"), PlaceData, failing)
        assert "injected" in site.restore("--yes").err
    entries = [json.loads(path.read_text()) for path in (tmp_path / "state").rglob("0*.json")]
    shutil.rmtree(tmp_path / "state")
    monkeypatch.setattr(compare_workloads, "analyze", fail)

    report = site.cli("recover", "resume", "-o", "json").document["report"]

    assert (report["verification"]["is_as_predicted"], report["verification"]["members"]) == (True, 3)
    assert site.get(NEWER_NODE) == NEWER_NODE
    [edits] = [entry["facts"]["edits"] for entry in entries if "edits" in entry["facts"]]
    assert b64decode(edits).startswith(b"age-encryption.org")
    assert "confidential" not in str(entries)
