"""Shows, compares and reverts objects that changed after a snapshot, on a real API server."""

from __future__ import annotations

import json
import random
import subprocess
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple
from uuid import uuid4

import pytest
import yaml

from builders.command_line import CommandResult
from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.domain.objects.plan import ObjectOutcome
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.objects.selector import ObjectSelector, parse_names
from etcd_dr.domain.yaml_text import dump_yaml
from etcd_dr.errors import ApiDenied, ResourceMissing
from etcd_dr.ports.kubernetes import KubernetesObject
from etcd_dr.wiring.clients import load_value_decryptor
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions
from fakes.objects import document, owner_reference
from real.lost_objects import kube_command_line, open_admin_api, outcomes, run_restore
from real.peers.kube_apiserver import KubeApiserver
from real.shop_manifests import NEW_IMAGE

pytestmark = pytest.mark.suite("kubernetes")

SECRET = "test-payment-key"
NEW_SECRET = "test-other-key"
IMAGE = "registry.shop.example/web:1"
GROUPS = {"deployments": "apps", "jobs": "batch", "horizontalpodautoscalers": "autoscaling"}
GROUPS |= {"ingresses": "networking.k8s.io", "rolebindings": "rbac.authorization.k8s.io"}


class ShopNamespace:
    """A new namespace and its snapshot file. Objects are specified by relative API path, such as `configmaps/web`."""

    def __init__(self, server: KubeApiserver, api: KubernetesApi, directory: Path) -> None:
        self.server = server
        self.api = api
        self.cli = kube_command_line(server, directory)
        self.namespace = server.make_namespace(f"old-{uuid4().hex[:8]}")
        self.file = directory / "then.db"

    def path(self, relative_path: str) -> str:
        group = GROUPS.get(relative_path.partition("/")[0])
        return f"{f'/apis/{group}' if group else '/api'}/v1/namespaces/{self.namespace}/{relative_path}"

    def create(self, relative_path: str, **fields: object) -> KubernetesObject:
        kind, _, name = relative_path.partition("/")
        with suppress(ResourceMissing):
            self.api.delete(self.path(relative_path))
        return self.api.create(self.path(kind), {"metadata": {"name": name, "labels": {"app": name}}, **fields})

    def get(self, relative_path: str) -> KubernetesObject:
        return self.api.get(self.path(relative_path))

    def edit(self, relative_path: str, **fields: object) -> None:
        self.api.merge(self.path(relative_path), fields)

    def save(self) -> None:
        assert self.cli("snapshot", "save", self.file).status == 0

    def run(self, *arguments: object) -> CommandResult:
        """Run an `etcd-dr objects` command for this namespace and its snapshot."""
        return self.cli("objects", *arguments, "-n", self.namespace, "--from", self.file)

    def run_json(self, *arguments: object) -> KubernetesObject:
        result = self.run(*arguments, "-o", "json")
        assert result.status == 0, result.err
        return result.document

    def currencies(self) -> list[str]:
        return [self.get(f"configmaps/{name}")["data"]["currency"] for name in ("web", "other")]


@pytest.fixture
def shop(kube_apiserver: KubeApiserver, tmp_path: Path) -> Iterator[ShopNamespace]:
    with open_admin_api(kube_apiserver) as api:
        yield ShopNamespace(kube_apiserver, api, tmp_path)


@pytest.fixture
def changed_shop(shop: ShopNamespace) -> ShopNamespace:
    """A Deployment, two ConfigMaps and a Secret were changed after the snapshot."""
    template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": IMAGE}]}}
    shop.create(
        "deployments/web", spec={"selector": {"matchLabels": {"app": "web"}}, "replicas": 2, "template": template}
    )
    for name in ("web", "other"):
        shop.create(f"configmaps/{name}", data={"currency": "EUR"})
    shop.create("secrets/payment", stringData={"key": SECRET})
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    shop.create("horizontalpodautoscalers/web", spec={"scaleTargetRef": target, "maxReplicas": 5})
    # Up to Kubernetes 1.21, an Ingress is stored and listed in different API versions.
    shop.create("ingresses/web", spec={"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}})
    shop.save()
    template["spec"]["containers"][0]["image"] = NEW_IMAGE
    shop.edit("deployments/web", spec={"replicas": 4, "template": template})
    for name in ("web", "other"):
        shop.edit(f"configmaps/{name}", data={"currency": "USD", "added": "since"})
    shop.edit("secrets/payment", stringData={"key": NEW_SECRET})
    return shop


def field_by_object(objects: list[KubernetesObject], field: str) -> list[tuple[str, str]]:
    return sorted((f"{item['kind']}/{item['name']}", item[field]) for item in objects)


def test_shows_old_states_and_differences_and_hides_secrets_by_default(changed_shop: ShopNamespace) -> None:
    """Status updates, objects created by controllers and different API versions do not count as differences."""
    changed_shop.create("configmaps/new")
    changed_shop.edit("deployments/web/status", status={"replicas": 77})
    owned = {"name": "web-1-x", "ownerReferences": [owner_reference("ReplicaSet/web-1")]}
    changed_shop.create("pods/web-1-x", metadata=owned, spec={"containers": [{"name": "web", "image": IMAGE}]})
    commands = [
        ["list"],
        ["show", "secret/payment"],
        ["diff", "secret/payment"],
        ["restore", "secret/payment", "--dry-run"],
    ]

    shown = changed_shop.run_json("show", "deployment/web")
    results = [changed_shop.run(*command, *output) for command in commands for output in ([], ["-o", "json"])]

    assert field_by_object(changed_shop.run_json("diff")["objects"], "state") == [
        ("ConfigMap/new", "created"),
        ("ConfigMap/other", "changed"),
        ("ConfigMap/web", "changed"),
        ("Deployment/web", "changed"),
        ("Secret/payment", "changed"),
    ]
    assert shown["spec"]["template"]["spec"]["containers"][0]["image"] == IMAGE
    assert shown["spec"]["replicas"] == 2
    assert shown.get("status", {}).get("replicas", 0) <= 2
    old_base64 = b64encode(SECRET.encode()).decode()
    new_base64 = b64encode(NEW_SECRET.encode()).decode()
    for result in results:
        assert result.status == 0, result.err
        for value in (SECRET, NEW_SECRET, old_base64, new_base64):
            assert value not in result.out + result.err
    assert changed_shop.run_json("show", "secret/payment", "--show-secrets")["data"] == {"key": old_base64}
    [secret] = changed_shop.run_json("diff", "secret/payment", "--show-secrets")["objects"]
    assert secret["changes"] == [{"path": "data.key", "then": old_base64, "now": new_base64}]


def test_reverts_objects_by_name_label_and_namespace(changed_shop: ShopNamespace) -> None:
    """Fields added after the snapshot are removed. An autoscaled replica count is kept."""
    [difference] = changed_shop.run_json("diff", "deployment/web")["objects"]
    assert difference["changes"] == [
        {"path": "spec.template.spec.containers[web].image", "then": IMAGE, "now": NEW_IMAGE}
    ]
    results = changed_shop.run_json("restore", "deployment/web", "--yes")["results"]
    assert field_by_object(results, "outcome") == [("Deployment/web", "put-back")]
    live = changed_shop.get("deployments/web")
    assert live["spec"]["template"]["spec"]["containers"][0]["image"] == IMAGE
    assert live["spec"]["replicas"] == 4
    assert "etcd-dr" not in {item["manager"] for item in live["metadata"]["managedFields"]}
    assert changed_shop.run_json("diff", "deployment/web")["objects"] == []

    by_label = ("restore", "-l", "app=web", "--kind", "configmaps", "--yes")
    assert field_by_object(changed_shop.run_json(*by_label)["plan"], "action") == [("ConfigMap/web", "changed")]
    assert changed_shop.currencies() == ["USD", "USD"]
    assert changed_shop.run(*by_label, "--overwrite").status == 0
    assert changed_shop.currencies() == ["EUR", "USD"]
    assert changed_shop.get("configmaps/web")["data"] == {"currency": "EUR"}

    results = changed_shop.run_json("restore", "--overwrite", "--yes")["results"]
    assert field_by_object(results, "outcome") == [("ConfigMap/other", "put-back"), ("Secret/payment", "put-back")]
    assert changed_shop.currencies() == ["EUR", "EUR"]


def test_restore_uses_only_the_permissions_of_the_kubeconfig(changed_shop: ShopNamespace, tmp_path: Path) -> None:
    """Impersonation is honored, and a failed login does not fall back to anonymous access."""
    content = yaml.safe_load(changed_shop.server.admin_kubeconfig.read_text())
    admin = content["users"][0]["user"]
    file = tmp_path / "person.kubeconfig"

    def restore(user: KubernetesObject, *flags: str) -> CommandResult:
        content["users"][0]["user"] = user
        file.write_text(yaml.safe_dump(content))
        return changed_shop.run("restore", "configmap/web", "--yes", "-o", "json", *flags, "--kubeconfig", file)

    by_kubeconfig = restore({**admin, "as": "jane"})
    by_flags = restore(admin, "--as", "jane", "--as-group", "system:authenticated")
    for denied in (by_kubeconfig, by_flags):
        assert denied.status == ApiDenied.exit_status
        assert 'User "jane" cannot get resource "configmaps"' in denied.error["message"]

    plugin = {"apiVersion": "client.authentication.k8s.io/v1", "command": "false", "interactiveMode": "Never"}
    failed = restore({"exec": plugin})
    assert failed.status != 0
    assert "the credential plugin false returned no credentials" in failed.error["message"]
    assert changed_shop.currencies() == ["USD", "USD"]

    assert restore(admin, "--as", "jane", "--as-group", "system:masters").status == 0
    assert changed_shop.currencies() == ["EUR", "USD"]


def test_reverted_volume_stays_bound_to_its_current_pvc(shop: ShopNamespace) -> None:
    """With the old PVC's UID, the volume would be released and its disk deleted."""
    volumes = "/api/v1/persistentvolumes"
    name = shop.namespace
    current_uid = str(uuid4())
    spec = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/data"}}
    spec["claimRef"] = {"kind": "PersistentVolumeClaim", "namespace": name, "name": "data", "uid": str(uuid4())}
    shop.api.create(volumes, {"metadata": {"name": name, "labels": {"tier": "fast"}}, "spec": spec})
    shop.save()
    shop.api.merge(
        f"{volumes}/{name}", {"spec": {"claimRef": {"uid": current_uid}}, "metadata": {"labels": {"tier": "slow"}}}
    )

    result = shop.cli("objects", "restore", f"pv/{name}", "--from", shop.file, "--yes", "-o", "json")

    volume = shop.api.get(f"{volumes}/{name}")
    assert [item["reason"] for item in result.document["plan"]] == ["metadata.labels.tier is slow (was fast)"]
    assert volume["metadata"]["labels"] == {"tier": "fast"}
    assert volume["spec"]["claimRef"]["uid"] == current_uid


def test_objects_with_immutable_changes_are_replaced_only_with_approval(shop: ShopNamespace) -> None:
    """Covers a changed roleRef, an immutable Secret, and Services that lost or gained a cluster IP."""

    def states() -> list[object]:
        addresses = [shop.get(f"services/{name}")["spec"]["clusterIP"] for name in ("one", "other")]
        return [shop.get("rolebindings/web")["roleRef"], shop.get("secrets/fixed")["data"], addresses]

    def create_all(value: str, *, headless: str) -> list[object]:
        shop.create(
            "rolebindings/web", roleRef={"apiGroup": GROUPS["rolebindings"], "kind": "ClusterRole", "name": value}
        )
        shop.create("secrets/fixed", immutable=True, stringData={"key": value})
        for name in ("one", "other"):  # In this order, the first Service cannot get the old IP of the second.
            shop.create(f"services/{name}", spec={"ports": [{"port": 80}], "clusterIP": "None" * (name == headless)})
        return states()

    original = create_all("view", headless="one")
    shop.save()
    current = create_all("edit", headless="other")
    names = ("rolebinding/web", "secret/fixed", "service/one", "service/other")
    selector = ObjectSelector(names=parse_names(names), namespaces=(shop.namespace,))
    restore = partial(run_restore, shop.server, selector, file=shop.file)

    assert restore(options=ObjectRestoreOptions(selection=selector)) == ()
    assert states() == current
    result = restore(options=ObjectRestoreOptions(selection=selector, allowed=frozenset({RestoreApproval.REPLACE})))
    assert outcomes(result) == dict.fromkeys(names, ObjectOutcome.CREATED)
    assert states() == original


def create_when_admitted(create: Callable[[], KubernetesObject]) -> KubernetesObject:
    """Retry the creation until the admission controller sees a new PriorityClass."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with suppress(ApiDenied):
            return create()
    return create()


def test_deleted_pods_and_jobs_are_shown_and_can_be_created_again(shop: ShopNamespace, tmp_path: Path) -> None:
    """`show` works without their service account and PriorityClass, and omits the old UIDs."""
    classes = "/apis/scheduling.k8s.io/v1/priorityclasses"
    priority = {"metadata": {"name": shop.namespace}, "value": 1}
    spec = {
        "containers": [{"name": "web", "image": IMAGE}],
        "restartPolicy": "Never",
        "priorityClassName": shop.namespace,
    }
    shop.api.create(classes, priority)
    original = {"pods/web": create_when_admitted(partial(shop.create, "pods/web", spec=spec))}
    original["jobs/report"] = shop.create("jobs/report", spec={"template": {"spec": spec}})
    shop.save()
    for path in (*map(shop.path, original), f"{classes}/{shop.namespace}"):
        shop.api.delete(path)

    shown = {name: shop.run("show", name).out for name in original}

    assert {name: shop.run_json("show", name)["spec"] for name in original} == {
        name: item["spec"] for name, item in original.items()
    }
    assert [name for name, item in original.items() if item["metadata"]["uid"] in shown[name]] == []
    shop.api.create(classes, priority)
    # Without controllers, the old Job's deletion never finishes.
    other = ShopNamespace(shop.server, shop.api, tmp_path)
    for name, text in shown.items():
        manifest = yaml.safe_load(text.replace(f"namespace: {shop.namespace}", f"namespace: {other.namespace}"))
        created = create_when_admitted(partial(other.create, name, **manifest))
    assert created["spec"]["selector"] != original["jobs/report"]["spec"]["selector"]


KEYWORDS = ["y", "n", "Y", "No", "on", "OFF", "true", "Null", "~", "=", "<<"]
INTEGERS = ["0", "017", "0o17", "0x1F", "0b11", "0b-1", "1_000"]
FLOATS = ["1e3", "1E+3", "12345e67", "5.", "-.5", "+.inf", ".NaN", "1_e_3"]
TIMES = ["1:30:00", "190:20:30.15", "2020-01-01", "2020-1-1T0:0:0Z"]
SYNTAX = ["", "b: c", " # d", "- ", "---"]
CHARACTERS = " \t\n\r\x00\x1b\x7f\x85\xa0\u2028\u2029\ufeff☕😀ä\U0010ffffa'\"\\%&!|>{"
PIECES = [*KEYWORDS, *INTEGERS, *FLOATS, *TIMES, *SYNTAX, *CHARACTERS, "\n\n", "\r\n", "x" * 130]


@pytest.mark.suite("quick")
def test_kubectl_reads_every_dumped_string_unchanged(stock_program: Callable[[str], Path]) -> None:
    """Unlike PyYAML, kubectl does not parse an unquoted `y`, `1e3` or `0o17` as a string."""
    generator = random.Random(7)
    texts = [*PIECES, *("".join(generator.choices(PIECES, k=generator.randint(2, 6))) for _ in range(600))]
    data = {f"k{index}": text for index, text in enumerate(texts)}
    annotations = {text: text for text in texts}
    arguments = [stock_program("kubectl"), "label", "--local", "-f", "-", "a=b", "-o", "json"]
    written = dump_yaml(document("ConfigMap", annotations=annotations, data=data)).encode()

    parsed = json.loads(subprocess.run(arguments, input=written, capture_output=True, check=True).stdout)

    assert parsed["data"] == data
    assert parsed["metadata"]["annotations"] == annotations


class EncryptedObject(NamedTuple):
    resource: str
    name: str
    provider: str
    key_name: str
    fields: KubernetesObject

    @property
    def path(self) -> str:
        return f"{self.resource}/{self.name}"


# k3s and RKE2 name rotated keys by their time.
ENCRYPTED = {
    "secret/payment": EncryptedObject(
        "secrets", "payment", "aescbc", "aescbckey-2026-03-09T09:46:54+01:00", {"data": {"key": "dGhlbg=="}}
    ),
    "configmap/web": EncryptedObject("configmaps", "web", "aesgcm", "2026-03-09", {"data": {"key": "then"}}),
    "serviceaccount/web": EncryptedObject(
        "serviceaccounts", "web", "secretbox", "key1", {"imagePullSecrets": [{"name": "then"}]}
    ),
}


@pytest.fixture
def encryption_config(tmp_path: Path) -> Path:
    secret = f"{b64encode(bytes(range(32))).decode()}\n"
    resources = []
    for item in ENCRYPTED.values():
        providers = [{item.provider: {"keys": [{"name": item.key_name, "secret": secret}]}}, {"identity": {}}]
        resources.append({"resources": [item.resource], "providers": providers})
    content = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}
    path = tmp_path / "encryption.yaml"
    path.write_text(yaml.safe_dump(content))
    return path


def test_restores_encrypted_objects_with_the_api_servers_keys(
    fresh_kube_apiserver: Callable[..., KubeApiserver], encryption_config: Path, shop: ShopNamespace, tmp_path: Path
) -> None:
    """Without keys, or with KMS, objects can only be listed. With keys, they can also move to another cluster."""
    server = fresh_kube_apiserver(encryption_config=encryption_config)
    with open_admin_api(server) as api, server.etcd.gateway() as gateway:
        source = ShopNamespace(server, api, tmp_path)
        for item in ENCRYPTED.values():
            source.create(item.path, **item.fields)
        gateway.put_with_retries(
            f"/registry/secrets/{source.namespace}/kms".encode(), b"k8s:enc:kms:v2:vault:\x0a\x05bytes"
        )
        source.save()
        for item in ENCRYPTED.values():
            source.edit(item.path, **dict.fromkeys(item.fields))

        listed = source.run_json("list")
        without_keys = source.run("restore", "--yes", "-o", "json", *ENCRYPTED).document
        with_keys = source.run_json("restore", "--yes", "--encryption-config", encryption_config, *ENCRYPTED)

        for item in ENCRYPTED.values():
            assert item.fields.items() <= source.get(item.path).items()
    decrypt = load_value_decryptor(encryption_config)
    moved = run_restore(shop.server, ObjectSelector((source.namespace,)), file=source.file, decrypt=decrypt)

    namespace = f"namespace/{source.namespace}"
    assert {f"{row['kind'].lower()}/{row['name']}": row["encrypted"] for row in listed["objects"]} == {
        namespace: None,
        "secret/kms": "kms vault",
        **{reference: f"{item.provider} {item.key_name}" for reference, item in ENCRYPTED.items()},
    }
    assert {row["action"] for row in without_keys["plan"]} == {"refused"}
    assert [row["outcome"] for row in with_keys["results"]] == ["put-back"] * 3
    assert outcomes(moved) == dict.fromkeys((namespace, *ENCRYPTED), ObjectOutcome.CREATED)
    assert shop.api.get(source.path("secrets/payment"))["data"] == {"key": "dGhlbg=="}
