"""Security model: no object in the store names the cluster's objects, and no recovery is blocked by that."""

import json
import shutil
from dataclasses import replace

import pytest

from etcd_dr.domain.recovery.steps import PlaceData, PromoteLearner
from etcd_dr.errors import NodeError
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from real.local_nodes import LocalNodes

pytestmark = pytest.mark.suite("integration")

NAMES = ("fraud-check", "project-merger", "tenant-acme", "ledger-7")
HOOK = {
    "name": "check.example.com",
    "failurePolicy": "Fail",
    "clientConfig": {"service": {"namespace": "project-merger", "name": "hook"}},
    "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}],
}


class EncryptedSite(LocalNodes):
    """A cluster with distinctive names. The configuration has only the public key."""

    def prepare(self):
        self.identity = ("--identity", self.directory / "key")
        recipient = self.cli("config", "keygen", "--to", self.directory / "key").out.strip()
        self.document["encryption"] = {"recipients": [recipient]}
        self.write()
        for name in ("kube-system", "default", "project-merger"):
            self.put("namespaces", name, apiVersion="v1", kind="Namespace")
        kind = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"}
        self.put("validatingwebhookconfigurations", "fraud-check", **kind, webhooks=[HOOK])
        assert self.cli("snapshot", "save").status == 0
        self.put("namespaces", "tenant-acme", apiVersion="v1", kind="Namespace")
        return self

    def put(self, resource, name, **fields):
        value = json.dumps({"metadata": {"name": name, "uid": f"uid-{len(name)}"}, **fields})
        with self.cluster.gateway() as gateway:
            gateway.put_with_retries(f"/registry/{resource}/{name}".encode(), value.encode())

    def interrupt(self, monkeypatch, step_type, *args):
        """Run a recovery in which a step fails, and delete its local records."""

        def fail(*_):
            raise NodeError('pods "ledger-7" is forbidden')

        handlers = step_handlers("local")
        plan = self.plan(*args)
        with monkeypatch.context() as patch:
            patch.setitem(handlers, step_type, replace(handlers[step_type], execute=fail))
            identity = self.identity if "--identity" in args else ()
            assert "ledger-7" in self.cli("recover", "run", "--plan", plan, "--yes", *identity).err
        shutil.rmtree(self.directory / "state")
        return json.loads(plan.read_text())["recovery_id"]

    def names_in_store(self):
        files = [path.read_bytes() for path in (self.directory / "store").rglob("*") if path.is_file()]
        return [name for name in NAMES if any(name.encode() in body for body in files)]


@pytest.mark.parametrize("has_key", [True, False], ids=["with the key", "without the key"])
@pytest.mark.parametrize("command", ["resume", "abort"])
def test_restore_is_continued_on_another_machine(fresh_cluster, tmp_path, monkeypatch, command, has_key):
    site = EncryptedSite(fresh_cluster(size=1), tmp_path).prepare()
    assert site.cli("snapshot", "verify", "latest", *site.identity).status == 0
    flags = ("--snapshot", "latest", "--allow-data-loss", *site.identity)
    recovery_id = site.interrupt(monkeypatch, PlaceData, *flags)
    identity = site.identity if has_key else ()

    status = site.cli("recover", "status", recovery_id, *identity)
    result = site.cli("recover", command, "--yes", *identity)

    assert ("ledger-7" in status.out) is has_key
    assert result.status == 0, result.err
    assert site.names_in_store() == []


def test_replacement_without_any_key_is_resumed_on_another_machine(fresh_cluster, tmp_path, monkeypatch):
    site = EncryptedSite(fresh_cluster(size=3), tmp_path).prepare()
    site.wipe("m3")
    recovery_id = site.interrupt(monkeypatch, PromoteLearner, "--method", "replace", "--member", "m3")

    result = site.cli("recover", "resume", "--yes")

    assert result.status == 0, result.err
    assert site.names_in_store() == []
    assert "ledger-7" in site.cli("recover", "resume", recovery_id, "-o", "json", *site.identity).out
    assert site.names_in_store() == []


def test_snapshot_show_decrypts_the_names(fresh_cluster, tmp_path):
    site = EncryptedSite(fresh_cluster(size=1), tmp_path).prepare()

    assert "fraud-check" not in site.cli("snapshot", "show", "-o", "json").out
    assert "fraud-check" in site.cli("snapshot", "show", "-o", "json", *site.identity).out
