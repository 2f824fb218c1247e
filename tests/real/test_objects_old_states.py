"""What was changed since a snapshot, on a real API server: shown, and put back with a person's own rights."""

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
from uuid import uuid4

import pytest
import yaml

from builders.command_line import Done
from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.domain.objects.plan import ObjectOutcome
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.objects.selector import ObjectSelector, parse_names
from etcd_dr.domain.yaml_text import dump_yaml
from etcd_dr.errors import ApiDenied, ResourceMissing
from etcd_dr.ports.kubernetes import KubernetesObject
from etcd_dr.wiring import load_value_decryptor
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions
from fakes.objects import document, owner
from real.lost_objects import administrator, bring_back, command_for, outcomes
from real.peers.kube_apiserver import KubeApiserver
from real.shop_manifests import NEW_IMAGE

SECRET, NEW_SECRET = "test-payment-key", "test-other-key"
IMAGE = "registry.shop.example/web:1"
GROUPS = {"deployments": "apps", "jobs": "batch", "horizontalpodautoscalers": "autoscaling"}
GROUPS |= {"ingresses": "networking.k8s.io", "rolebindings": "rbac.authorization.k8s.io"}


class Shop:
    """A namespace of its own, whose objects are named as `configmaps/web`, and commands that read its snapshot."""

    def __init__(self, server: KubeApiserver, api: KubernetesApi, directory: Path) -> None:
        self.server, self.api, self.cli = server, api, command_for(server, directory)
        self.namespace, self.file = server.make_namespace(f"old-{uuid4().hex[:8]}"), directory / "then.db"

    def path(self, what: str) -> str:
        group = GROUPS.get(what.partition("/")[0])
        return f"{f'/apis/{group}' if group else '/api'}/v1/namespaces/{self.namespace}/{what}"

    def make(self, what: str, **fields: object) -> KubernetesObject:
        kind, _, name = what.partition("/")
        with suppress(ResourceMissing):
            self.api.delete(self.path(what))
        return self.api.create(self.path(kind), {"metadata": {"name": name, "labels": {"app": name}}, **fields})

    def get(self, what: str) -> KubernetesObject:
        return self.api.get(self.path(what))

    def edit(self, what: str, **fields: object) -> None:
        self.api.merge(self.path(what), fields)

    def save(self) -> None:
        assert self.cli("snapshot", "save", self.file).status == 0

    def say(self, words: str, *more: object) -> Done:
        return self.cli("objects", *words.split(), *more, "-n", self.namespace, "--from", self.file)

    def ask(self, words: str, *more: object) -> KubernetesObject:
        done = self.say(words, *more, "-o", "json")
        assert done.status == 0, done.err
        return done.document

    def currencies(self) -> list[str]:
        return [self.get(f"configmaps/{name}")["data"]["currency"] for name in ("web", "other")]


@pytest.fixture
def shop(kube_apiserver: KubeApiserver, tmp_path: Path) -> Iterator[Shop]:
    with administrator(kube_apiserver) as api:
        yield Shop(kube_apiserver, api, tmp_path)


@pytest.fixture
def changed(shop: Shop) -> Shop:
    """A Deployment, two ConfigMaps and a Secret were changed after the snapshot."""
    template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": IMAGE}]}}
    shop.make(
        "deployments/web", spec={"selector": {"matchLabels": {"app": "web"}}, "replicas": 2, "template": template}
    )
    for name in ("web", "other"):
        shop.make(f"configmaps/{name}", data={"currency": "EUR"})
    shop.make("secrets/payment", stringData={"key": SECRET})
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    shop.make("horizontalpodautoscalers/web", spec={"scaleTargetRef": target, "maxReplicas": 5})
    # Up to 1.21 it is stored in another version than it is listed in.
    shop.make("ingresses/web", spec={"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}})
    shop.save()
    template["spec"]["containers"][0]["image"] = NEW_IMAGE
    shop.edit("deployments/web", spec={"replicas": 4, "template": template})
    for name in ("web", "other"):
        shop.edit(f"configmaps/{name}", data={"currency": "USD", "added": "since"})
    shop.edit("secrets/payment", stringData={"key": NEW_SECRET})
    return shop


def told(objects: list[KubernetesObject], field: str) -> str:
    return ", ".join(sorted(f"{each['kind']}/{each['name']} {each[field]}" for each in objects))


def test_old_states_and_differences_are_shown_and_secrets_only_where_they_are_asked_for(changed: Shop) -> None:
    """What controllers made or wrote since, and what is merely listed in another version, is no difference."""
    changed.make("configmaps/new")
    changed.edit("deployments/web/status", status={"replicas": 77})
    owned = {"name": "web-1-x", "ownerReferences": [owner("ReplicaSet/web-1")]}
    changed.make("pods/web-1-x", metadata=owned, spec={"containers": [{"name": "web", "image": IMAGE}]})
    commands = ("list", "show secret/payment", "diff secret/payment", "restore secret/payment --dry-run")

    shown = changed.ask("show deployment/web")
    looks = [changed.say(f"{command} {output}") for command in commands for output in ("", "-o json")]

    assert told(changed.ask("diff")["objects"], "state") == (
        "ConfigMap/new created, ConfigMap/other changed, ConfigMap/web changed, Deployment/web changed, "
        "Secret/payment changed"
    )
    assert (shown["spec"]["template"]["spec"]["containers"][0]["image"], shown["spec"]["replicas"]) == (IMAGE, 2)
    assert shown.get("status", {}).get("replicas", 0) <= 2
    then, now = (b64encode(value.encode()).decode() for value in (SECRET, NEW_SECRET))
    said = "".join(look.out + look.err for look in looks)
    assert ({look.status for look in looks}, [v for v in (SECRET, NEW_SECRET, then, now) if v in said]) == ({0}, []), (
        said
    )
    assert changed.ask("show secret/payment --show-secrets")["data"] == {"key": then}
    [secret] = changed.ask("diff secret/payment --show-secrets")["objects"]
    assert secret["changes"] == [{"path": "data.key", "then": then, "now": now}]


def test_old_states_are_given_by_name_by_label_and_to_a_namespace(changed: Shop) -> None:
    """Only to what is meant, and not to how many replicas an autoscaler wants. What was added since is gone."""
    [different] = changed.ask("diff deployment/web")["objects"]
    assert different["changes"] == [
        {"path": "spec.template.spec.containers[web].image", "then": IMAGE, "now": NEW_IMAGE}
    ]
    assert told(changed.ask("restore deployment/web --yes")["results"], "outcome") == "Deployment/web put-back"
    live = changed.get("deployments/web")
    assert (live["spec"]["template"]["spec"]["containers"][0]["image"], live["spec"]["replicas"]) == (IMAGE, 4)
    assert "etcd-dr" not in {each["manager"] for each in live["metadata"]["managedFields"]}
    assert changed.ask("diff deployment/web")["objects"] == []

    by_label = "restore -l app=web --kind configmaps --yes"
    assert (told(changed.ask(by_label)["plan"], "action"), changed.currencies()) == (
        "ConfigMap/web changed",
        ["USD"] * 2,
    )
    assert (changed.say(by_label, "--put-back").status, changed.currencies()) == (0, ["EUR", "USD"])
    assert changed.get("configmaps/web")["data"] == {"currency": "EUR"}

    rest = told(changed.ask("restore --put-back --yes")["results"], "outcome")
    assert (rest, changed.currencies()) == ("ConfigMap/other put-back, Secret/payment put-back", ["EUR"] * 2)


def test_only_the_rights_of_a_kubeconfig_count(changed: Shop, tmp_path: Path) -> None:
    """Who acts as somebody else has the rights of that one. Where a login fails, nothing is tried as nobody."""
    content = yaml.safe_load(changed.server.admin_kubeconfig.read_text())
    admin, file = content["users"][0]["user"], tmp_path / "person.kubeconfig"

    def restore(user: KubernetesObject, words: str = "") -> Done:
        content["users"][0]["user"] = user
        file.write_text(yaml.safe_dump(content))
        return changed.say(f"restore configmap/web --yes -o json {words} --kubeconfig", file)

    for refused in (restore({**admin, "as": "jane"}), restore(admin, "--as jane --as-group system:authenticated")):
        assert refused.status == ApiDenied.exit_status
        assert 'User "jane" cannot get resource "configmaps"' in refused.error["message"]
    plugin = {"apiVersion": "client.authentication.k8s.io/v1", "command": "false", "interactiveMode": "Never"}
    failed = restore({"exec": plugin})
    assert (failed.status != 0, "the credential plugin false returned no credentials" in failed.error["message"]) == (
        True,
        True,
    )
    assert changed.currencies() == ["USD", "USD"]
    assert (restore(admin, "--as jane --as-group system:masters").status, changed.currencies()) == (0, ["EUR", "USD"])


def test_a_volume_gets_its_old_state_and_keeps_the_claim_that_it_has_now(shop: Shop) -> None:
    """Led to the claim of then, it would be released, and its disk deleted."""
    volumes, name, now = "/api/v1/persistentvolumes", shop.namespace, str(uuid4())
    spec = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/data"}}
    spec["claimRef"] = {"kind": "PersistentVolumeClaim", "namespace": name, "name": "data", "uid": str(uuid4())}
    shop.api.create(volumes, {"metadata": {"name": name, "labels": {"tier": "fast"}}, "spec": spec})
    shop.save()
    shop.api.merge(f"{volumes}/{name}", {"spec": {"claimRef": {"uid": now}}, "metadata": {"labels": {"tier": "slow"}}})

    done = shop.cli("objects", "restore", f"pv/{name}", "--from", shop.file, "--yes", "-o", "json")

    volume = shop.api.get(f"{volumes}/{name}")
    assert [each["reason"] for each in done.document["plan"]] == ["metadata.labels.tier is slow (was fast)"]
    assert (volume["metadata"]["labels"], volume["spec"]["claimRef"]["uid"]) == ({"tier": "fast"}, now)


def test_what_cannot_be_changed_in_place_is_made_anew_where_a_person_allows_it(shop: Shop) -> None:
    """Another role, an immutable Secret, and Services that have lost or got an address of their own."""

    def states() -> list[object]:
        addresses = [shop.get(f"services/{name}")["spec"]["clusterIP"] for name in ("one", "other")]
        return [shop.get("rolebindings/web")["roleRef"], shop.get("secrets/fixed")["data"], addresses]

    def make_all(word: str, *, headless: str) -> list[object]:
        shop.make("rolebindings/web", roleRef={"apiGroup": GROUPS["rolebindings"], "kind": "ClusterRole", "name": word})
        shop.make("secrets/fixed", immutable=True, stringData={"key": word})
        for name in ("one", "other"):  # in this order, the address that the second one had is not given to the first
            shop.make(f"services/{name}", spec={"ports": [{"port": 80}], "clusterIP": "None" * (name == headless)})
        return states()

    then, _, now = make_all("view", headless="one"), shop.save(), make_all("edit", headless="other")
    names = ("rolebinding/web", "secret/fixed", "service/one", "service/other")
    wanted = ObjectSelector(names=parse_names(names), namespaces=(shop.namespace,))
    restore = partial(bring_back, shop.server, wanted, file=shop.file)

    assert (restore(terms=ObjectRestoreOptions(selection=wanted)), states()) == ((), now)
    done = restore(terms=ObjectRestoreOptions(selection=wanted, allowed=frozenset({RestoreApproval.REPLACE})))
    assert (outcomes(done), states()) == (dict.fromkeys(names, ObjectOutcome.CREATED), then)


def admitted(create: Callable[[], KubernetesObject]) -> KubernetesObject:
    """Create what has a new PriorityClass: the server's admission hears of that a moment later."""
    ends = time.monotonic() + 60
    while time.monotonic() < ends:
        with suppress(ApiDenied):
            return create()
    return create()


def test_deleted_pods_and_jobs_are_shown_and_can_be_created_again(shop: Shop, tmp_path: Path) -> None:
    """Also while their account and their priority class are gone. Their old uids are in none of them."""
    classes, priority = "/apis/scheduling.k8s.io/v1/priorityclasses", {"metadata": {"name": shop.namespace}, "value": 1}
    spec = {
        "containers": [{"name": "web", "image": IMAGE}],
        "restartPolicy": "Never",
        "priorityClassName": shop.namespace,
    }
    shop.api.create(classes, priority)
    then = {"pods/web": admitted(partial(shop.make, "pods/web", spec=spec))}
    then["jobs/report"] = shop.make("jobs/report", spec={"template": {"spec": spec}})
    shop.save()
    for path in (*map(shop.path, then), f"{classes}/{shop.namespace}"):
        shop.api.delete(path)

    shown = {name: shop.say("show", name).out for name in then}

    assert {name: shop.ask("show", name)["spec"] for name in then} == {
        name: each["spec"] for name, each in then.items()
    }
    assert [name for name, each in then.items() if each["metadata"]["uid"] in shown[name]] == []
    shop.api.create(classes, priority)
    other = Shop(shop.server, shop.api, tmp_path)  # no controller takes the old Job away for good
    for name, text in shown.items():
        again = yaml.safe_load(text.replace(f"namespace: {shop.namespace}", f"namespace: {other.namespace}"))
        made = admitted(partial(other.make, name, **again))
    assert made["spec"]["selector"] != then["jobs/report"]["spec"]["selector"]


WORDS = "y n Y No on OFF true Null ~ = << 0 017 0o17 0x1F 0b11 0b-1 1_000 1e3 1E+3 12345e67 5. -.5 +.inf .NaN 1_e_3"
PIECES = [*WORDS.split(), "1:30:00", "190:20:30.15", "2020-01-01", "2020-1-1T0:0:0Z", "", "b: c", " # d", "- ", "---"]
PIECES += [*" \t\n\r\x00\x1b\x7f\x85\xa0\u2028\u2029\ufeff☕😀ä\U0010ffffa'\"\\%&!|>{", "\n\n", "\r\n", "x" * 130]


@pytest.mark.quick
def test_kubectl_reads_every_text_as_it_was(stock_program: Callable[[str], Path]) -> None:
    """Its YAML is another one than Python's: `y`, `1e3` and `0o17` are no texts to it."""
    chance = random.Random(7)
    texts = [*PIECES, *("".join(chance.choices(PIECES, k=chance.randint(2, 6))) for _ in range(600))]
    data, notes = {f"k{place}": text for place, text in enumerate(texts)}, {text: text for text in texts}
    words = [stock_program("kubectl"), "label", "--local", "-f", "-", "a=b", "-o", "json"]
    written = dump_yaml(document("ConfigMap", annotations=notes, data=data)).encode()

    said = json.loads(subprocess.run(words, input=written, capture_output=True, check=True).stdout)

    assert (said["data"], said["metadata"]["annotations"]) == (data, notes)


# k3s and RKE2 name rotated keys by their time.
SEALED = {
    "secret/payment": ("aescbc", "aescbckey-2026-03-09T09:46:54+01:00", {"data": {"key": "dGhlbg=="}}),
    "configmap/web": ("aesgcm", "2026-03-09", {"data": {"key": "then"}}),
    "serviceaccount/web": ("secretbox", "key1", {"imagePullSecrets": [{"name": "then"}]}),
}


@pytest.mark.matrix
def test_encrypted_objects_come_back_with_the_api_servers_own_keys(
    fresh_kube_apiserver: Callable[..., KubeApiserver], shop: Shop, tmp_path: Path
) -> None:
    """Without the keys, or of a kms, kinds and names are listed. With them the namespace moves to another cluster."""
    keys, secret, resources = tmp_path / "encryption.yaml", f"{b64encode(bytes(range(32))).decode()}\n", []
    for what, (provider, name, _) in SEALED.items():
        providers = [{provider: {"keys": [{"name": name, "secret": secret}]}}, {"identity": {}}]
        resources += [{"resources": [f"{what.partition('/')[0]}s"], "providers": providers}]
    content = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}
    keys.write_text(yaml.safe_dump(content))
    server, paths = fresh_kube_apiserver(encryption_config=keys), {w.replace("/", "s/"): SEALED[w][2] for w in SEALED}
    with administrator(server) as api, server.etcd.gateway() as gateway:
        sealed = Shop(server, api, tmp_path)
        for path, fields in paths.items():
            sealed.make(path, **fields)
        gateway.put_through(f"/registry/secrets/{sealed.namespace}/far".encode(), b"k8s:enc:kms:v2:vault:\x0a\x05bytes")
        sealed.save()
        for path, fields in paths.items():
            sealed.edit(path, **dict.fromkeys(fields))

        listed, closed = sealed.ask("list"), sealed.say("restore --yes -o json", *SEALED).document
        opened = sealed.ask("restore --yes --encryption-config", keys, *SEALED)

        assert [fields.items() <= sealed.get(path).items() for path, fields in paths.items()] == [True] * 3
    moved = bring_back(
        shop.server, ObjectSelector((sealed.namespace,)), file=sealed.file, open_value=load_value_decryptor(keys)
    )
    namespace, shop.namespace = f"namespace/{sealed.namespace}", sealed.namespace

    ways = {f"{each['kind'].lower()}/{each['name']}": each["encrypted"] for each in listed["objects"]}
    assert ways == {namespace: None, "secret/far": "kms vault", **{w: " ".join(SEALED[w][:2]) for w in SEALED}}
    assert {each["action"] for each in closed["plan"]} == {"refused"}
    assert [each["outcome"] for each in opened["results"]] == ["put-back"] * 3
    assert outcomes(moved) == dict.fromkeys((namespace, *SEALED), ObjectOutcome.CREATED)
    assert shop.get("secrets/payment")["data"] == {"key": "dGhlbg=="}
