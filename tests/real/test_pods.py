"""What befalls etcd in a StatefulSet, on a real node: each disaster, the advice for it, and the way back.

A row has the set's settings, the orders that make the disaster (methods of `Story`), the recommended way, and the
flags that the person adds. Each ends alike: see `Story.is_whole`.
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import signal
import sys
from collections.abc import Callable, Iterator
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from cloud_environment import NO_CLOUD_ACCESS
from etcd_dr.config.stores import StoreSection
from etcd_dr.wiring import open_store
from real.chart_rig import CHART, PODS
from real.kubeadm.emulators import azure_container_for, gcs_bucket_for
from real.kubeadm.machines import CommandFailed, wait_for
from real.kubeadm.pods import KEEPER_IMAGE, EtcdSet, pause_dns
from real.kubeadm.store import WeedBeside
from real.recovery_parts import DYING
from real.slow_machine import LONG_ETCDCTL_TIMEOUTS
from real.store_settings import system_context
from rows import bend, rows
from tools.image_archive import build_from_checkout

pytestmark = pytest.mark.timeout(1800)

ALREADY_BOOTSTRAPPED = "has already been bootstrapped"
RAFT_LOG_LOST = "Was the raft log corrupted, truncated, or lost?"


class Story:
    """A set with some history and a snapshot. `kept`: what must be there in the end; None: all that is ever acknowledged."""

    def __init__(self, etcd: EtcdSet) -> None:
        self.etcd, self.client = etcd, etcd.client
        self.lose, self.scale, self.ready, self.kubectl = etcd.lose, etcd.scale, etcd.wait_until_ready, etcd.kubectl
        self.kept: list[str] | None = None
        for _ in range(100):
            self.client.put()
        self.saved = list(self.client.acknowledged)
        self.dr("snapshot", "save")
        self.client.wait_for_writes()
        self.before = self._set()

    def _set(self) -> Any:
        found = self.etcd.get("statefulset", "etcd")
        return found["spec"], set(found["metadata"]["annotations"]), found["status"]["updateRevision"]

    def _status(self, pod: str) -> Any:
        return self.etcd.etcdctl(pod, "endpoint", "status")[0]["Status"]

    def _id(self, pod: str) -> str:
        return f"{self._status(pod)['header']['member_id']:x}"

    def _try(self, pod: str, *words: str) -> bool:
        with contextlib.suppress(CommandFailed):
            return bool(self.kubectl("exec", pod, "--", "etcdctl", *words))
        return False

    def dr(self, *words: str) -> Any:
        done = self.etcd.run(*words, "-o", "json")
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    def _record_applied_writes(self) -> None:
        self.kept = list(self.client.acknowledged)
        self.etcd.etcdctl("etcd-2", "get", "/")  # a linearizable read waits until the member has applied them

    def stop(self) -> None:
        """Scale to 0, so that PVCs can be deleted without a new pod connecting to an old pod."""
        self._record_applied_writes()
        self.scale(0)

    def stop_survivor_first(self) -> None:
        """Stop etcd-2, record an upper bound for its Raft term, and then stop the other members.

        A leader transfers its leadership when it stops, which starts a new term. A term that is read before etcd-2 has
        stopped can therefore be too low.
        """
        self._record_applied_writes()
        self.scale(2)
        self.client.wait_for_writes()
        self.term = self._status("etcd-0")["raftTerm"]
        self.scale(0)

    def begin_anew(self, size: int) -> None:
        """Let so many empty pods make a cluster, which the client writes to, before the others are started.

        Left to themselves they race. In a higher term than the old cluster's, a survivor can only follow them.
        """
        self.client.pauses = True  # however slow this computer is, they get less than there was
        self.scale(size)
        self.ready(*self.etcd.pods[:size])
        while size == 2 and (status := self._status("etcd-0"))["raftTerm"] <= self.term:
            leader, other = ("etcd-0", "etcd-1")[:: 1 if status.get("leader") == status["header"]["member_id"] else -1]
            self._try(leader, "move-leader", self._id(other))
        self.client.pauses = False
        self.client.wait_for_writes()
        self.client.pauses = True
        self.scale(3)

    def make_follower(self, pod: str) -> None:
        status = self._status(pod)
        if status.get("leader") == status["header"]["member_id"]:
            successor = next(name for name in self.etcd.pods if name != pod)
            self.kubectl("exec", pod, "--", "etcdctl", "--command-timeout=60s", "move-leader", self._id(successor))
        self.etcd.etcdctl(pod, "get", "/")  # a linearizable read waits until the member has the leader's entries

    def lose_follower(self, pod: str) -> None:
        """Delete a follower's PVC while the cluster has quorum, and wait until the new, empty member crashes.

        The new member exits if a peer confirms within one second that the member already exists (etcd's
        `isMemberBootstrapped`). Otherwise, it starts and panics, because the leader expects entries that it has lost.
        A newly elected leader may have no such record and admit the member, so the leadership is moved first.
        """
        self.make_follower(pod)
        self.lose(pod)
        self.wait_for_log(pod, ALREADY_BOOTSTRAPPED, RAFT_LOG_LOST)

    def wait_for_log(self, pod: str, *messages: str) -> None:
        """Wait until the pod's log contains any of the messages."""

        def has_message() -> bool:
            log = self.etcd.read_log(pod)
            return any(message in log for message in messages)

        try:
            wait_for(f"one of {messages} in the log of {pod}", has_message, seconds=600, every=2)
        except TimeoutError as error:
            error.add_note(self.kubectl("get", "pods,persistentvolumeclaims"))
            error.add_note(self.etcd.read_log(pod)[-3000:])
            raise

    def remove(self, pod: str) -> None:
        """etcd refuses that while it has not been connected to all for five seconds."""
        member = self._id(pod)
        wait_for("its removal", lambda: self._try("etcd-0", "member", "remove", member), seconds=300, every=2)

    def stop_by_hand(self, pod: str) -> None:
        """Put it behind the gate. A release would start it again, and is refused unless confirmed."""
        assert self.dr("recover", "hold") == {"cluster": "shop", "is_held": True, "was_held": False}
        self.kubectl("delete", "pod", pod)
        self.kubectl("wait", "--for=create", f"pod/{pod}", "--timeout=5m")
        refused = self.etcd.run("recover", "release")
        assert (refused.returncode, pod in refused.stderr) == (64, True), refused.stderr

    def plan(self, advised: str, *flags: str) -> Any:
        """Make the plan; `advised` is the way that is recommended, if any."""
        assessed = self.etcd.run("recover", "assess", "-o", "json")
        assert assessed.stdout, assessed.stderr
        ways = [each["way"] for each in json.loads(assessed.stdout)["candidates"] if each["is_recommended"]]
        assert ways == advised.split(), assessed.stdout
        plan = self.dr("recover", "plan", *flags)
        (self.etcd.directory / "plan.json").write_text(json.dumps(plan))
        self.kept = self.saved if plan["chosen"]["way"] == "restore" and self.kept else self.kept
        self.client.pauses = False
        return plan

    def recover(self, advised: str, *flags: str) -> None:
        self.plan(advised, *flags)
        self.is_whole(self.dr("recover", "run", "--plan", "plan.json", "--yes"))

    def is_killed(self, plan: Any) -> None:
        """Run the plan until the first member is to be started; the set stays held."""
        entry = str(2 * [step["kind"] for step in plan["steps"]].index("start-etcd") + 3)
        words = ("recover", "run", "--plan", "plan.json", "--yes")
        done = self.etcd.run(entry, *words, program=[sys.executable, "-c", DYING])
        assert done.returncode == -signal.SIGKILL, done.stdout + done.stderr
        assert self._set() != self.before

    def is_whole(self, outcome: Any = None) -> None:
        """The client goes on and misses nothing, the set is as it was, no keeper is left, and no pod ends for that."""
        since = len(self.client.acknowledged)
        self.ready()
        self.client.wait_for_writes()
        wanted = self.client.acknowledged if self.kept is None else self.kept + self.client.acknowledged[since + 1 :]
        assert self.client.missing(wanted) == []
        assert self._set() == self.before
        pods = [each["metadata"] for each in self.etcd.get("pods")["items"]]
        assert [each["name"] for each in pods if "deletionTimestamp" not in each] == list(self.etcd.pods)
        for pod in (each for each in pods if each["name"] in self.etcd.pods):
            assert pod["labels"]["controller-revision-hash"] == self.before[2]
            if outcome is not None:
                last = outcome["report"]["timeline"][-1]["at"]
                assert datetime.fromisoformat(pod["creationTimestamp"]) < datetime.fromisoformat(last)


@pytest.fixture
def story(pods_set: Callable[..., EtcdSet]) -> Callable[..., Story]:
    return lambda orders, **settings: bend(Story(pods_set(**settings)), orders)


def rare(*row: object) -> Any:
    return pytest.param(*row, marks=pytest.mark.matrix)


_ALL_LOST = "stop; lose etcd-0 etcd-1 etcd-2; begin_anew 3"

DISASTERS = {
    "one claim deleted and its volume reserved": ("Retain", "lose_follower etcd-1", "reserve", ""),
    "one claim really lost": rare("Delete", "lose_follower etcd-1", "replace", ""),
    "empty member that was let in under its old id has all data, also after a restart": rare(
        "Delete",
        "stop; lose etcd-0; scale 1; wait_for_log etcd-0 'starting local member'; scale 3; is_whole; stop_by_hand etcd-0",
        "start",
        "",
    ),
    "two claims lost and an empty cluster pretends": (
        "Delete",
        "stop_survivor_first; lose etcd-0 etcd-1; begin_anew 2; wait_for_log etcd-2 'elected leader'",
        "",
        "--way rebuild --member etcd-2",
    ),
    "all claims lost and restored": ("Delete", _ALL_LOST, "", "--roll-back"),
    "all claims deleted and their volumes reserved": rare("Retain", _ALL_LOST, "", "--way reserve --roll-back"),
    "member removed with its data there": rare(
        "Retain", "remove etcd-1; wait_for_log etcd-1 'permanently removed'", "replace", ""
    ),
    "scaled to 0": rare("Retain", "scale 0", "start", ""),
}


@rows("reclaim, orders, advised, flags", DISASTERS)
def test_set_is_recovered(story: Callable[..., Story], reclaim: str, orders: str, advised: str, flags: str) -> None:
    story(orders, reclaim=reclaim).recover(advised, *flags.split())


@pytest.mark.matrix
@pytest.mark.parametrize(("reclaim", "method"), [("Retain", "reserve"), ("Delete", "replace")])
def test_recovers_an_empty_member_that_started_during_a_dns_outage(pods_set, reclaim, method):
    etcd = pods_set(reclaim=reclaim)
    scenario = Story(etcd)
    scenario.make_follower("etcd-1")
    with pause_dns(etcd.cluster):
        etcd.lose("etcd-1")
        scenario.wait_for_log("etcd-1", "starting local member")
    scenario.wait_for_log("etcd-1", RAFT_LOG_LOST)

    scenario.recover(method)


@pytest.mark.matrix
@pytest.mark.parametrize("command", ["restore", "recover run"])
def test_set_is_restored_without_a_configuration_or_a_recipient(story, command):
    lost = story("")
    etcd = lost.etcd
    recipient = etcd.run("keygen", "--to", "key").stdout.strip()
    etcd.config.write_text(json.dumps(etcd.configuration() | {"encryption": {"recipients": [recipient]}}))
    lost.dr("snapshot", "save")
    program = ["env", "-u", "ETCD_DR_CONFIG", f"ETCD_DR_PODS_KEEPER_IMAGE={KEEPER_IMAGE}", f"{sys.prefix}/bin/etcd-dr"]
    program += ["--statefulset", f"{etcd.namespace}/etcd", "--store", "./store", "--identity", "key"]
    dry_run = etcd.run("restore", "--dry-run", program=program)
    assert dry_run.returncode == 0, dry_run.stdout + dry_run.stderr
    bend(lost, _ALL_LOST)
    lost.kept, lost.client.pauses = lost.saved, False
    flags = ["--roll-back"]
    if command == "recover run":
        plan = etcd.run("recover", "plan", *flags, "-o", "json", program=program)
        assert plan.returncode == 0, plan.stderr
        (etcd.directory / "plan.json").write_text(plan.stdout)
        flags = ["--plan", "plan.json"]

    result = etcd.run(*command.split(), *flags, "--yes", "-o", "json", program=program)

    assert result.returncode == 0, result.stderr
    lost.is_whole(json.loads(result.stdout))


@pytest.mark.matrix
def test_restore_without_permission_to_port_forward_fails_in_the_preflight(story):
    """No member runs, so the assessment opens no port-forward. Only the verification at the end would need one.

    The resumed restore also has to scale the set up, because its PVCs no longer exist.
    """
    lost = story("stop; lose etcd-0 etcd-1 etcd-2")
    etcd = lost.etcd
    role = f"role/{etcd.namespace}-etcd-dr-recovery"
    remove_port_forward = [{"op": "replace", "path": "/rules/2/resources", "value": ["pods/exec"]}]
    etcd.kubectl("patch", role, "--type=json", "-p", json.dumps(remove_port_forward))
    plan = lost.plan("reserve", "--way", "restore", "--roll-back")

    result = etcd.run("recover", "run", "--plan", "plan.json", "--yes")

    assert result.returncode != 0
    assert "preflight" in result.stderr
    assert "pods/portforward" in result.stderr
    assert etcd.get("persistentvolumeclaims")["items"] == []
    etcd.grant()
    lost.is_whole(lost.dr("recover", "resume", plan["recovery_id"]))


@pytest.mark.matrix
def test_killed_pods_need_nothing_and_a_restore_that_is_killed_is_aborted(story: Callable[..., Story]) -> None:
    """They come back by themselves. Who restores all the same has what came after the snapshot again, after the abort."""
    told = story("kubectl delete pods --all --grace-period=1; ready; is_whole")
    plan = told.plan("nothing", "--way", "restore", "--roll-back")
    told.kept = list(told.client.acknowledged)

    told.is_killed(plan)

    told.is_whole(told.dr("recover", "abort", "--take-over", "--yes"))


@pytest.mark.matrix
def test_claims_that_went_with_a_scale_to_0_are_restored_by_a_run_that_is_killed_and_resumed(
    story: Callable[..., Story],
) -> None:
    gone = "kubectl wait --for=delete --timeout=10m pvc/etcd-data-etcd-0 pvc/etcd-data-etcd-1 pvc/etcd-data-etcd-2"
    told = story(_ALL_LOST.replace("stop", f"stop; {gone}"), reclaim="Delete", when_scaled="Delete")

    told.is_killed(told.plan("", "--roll-back"))

    told.is_whole(told.dr("recover", "resume", "--take-over"))


@pytest.mark.matrix
def test_ordered_pods_that_wait_for_one_another_are_started(story: Callable[..., Story]) -> None:
    """Pod 0 is not ready without a quorum, and pod 1 is not made before."""
    told = story("scale 0; scale 3; wait_for_log etcd-0 'starting a new election'", policy="OrderedReady")

    told.recover("start")


@pytest.mark.matrix
def test_deleted_namespace_comes_back_on_its_volumes(story: Callable[..., Story]) -> None:
    """They are reserved before the manifests are applied, with a new authority, so that no empty cluster begins."""
    told = story("")
    told.kubectl("delete", "namespace", told.etcd.namespace)
    told.etcd.grant()

    told.plan("reserve")
    told.dr("recover", "run", "--plan", "plan.json", "--yes")
    told.etcd.install()

    told.is_whole()


@contextlib.contextmanager
def operator_for(
    etcd: EtcdSet, helm: Path, *, edit_values: Callable[[Any], None] | None = None
) -> Iterator[Callable[..., str]]:
    """Install the chart's example for this set and the laptop's bucket; lend kubectl for its namespace."""
    cluster, image, own = etcd.cluster, "rig.invalid/etcd-dr", etcd.directory
    values, laptop = yaml.safe_load(PODS.read_text()), json.loads(etcd.config.read_text())
    config, [ours] = values["config"], laptop["clusters"]
    ours["control_plane"]["pods"] = {"statefulset": f"{etcd.namespace}/etcd", "job_from_bytes": 0}
    config["clusters"][0] |= ours | {"store": "backups", "schedule": {"cron": "@yearly"}}
    config["stores"][0] |= {"prefix": ""}
    config["stores"][0]["s3"] |= {"bucket": "backups", "endpoint": laptop["stores"][0]["s3"]["endpoint"]}
    config["encryption"]["recipients"] = laptop["encryption"]["recipients"]
    values["statefulSets"]["secrets"] = ["etcd-client-tls", "etcd-server-tls"]
    values["recovery"] |= {"bind": True, "identitySecretName": "etcd-dr-store"}
    values["recovery"] |= {"volume": {"size": "1Gi", "storageClassName": etcd.namespace}}
    if edit_values is not None:
        edit_values(values)
    (own / "values.json").write_text(json.dumps(values | {"image": {"repository": image, "tag": "test"}}))
    files = {"access-key": "access-key", "secret-key": "secret-key", "identity.txt": "key"}
    cluster.make_secret("etcd-dr-store", {name: (own / file).read_bytes() for name, file in files.items()})
    built = build_from_checkout(
        own / "ours.tar", name=f"{image}:test", environ=os.environ, etcd=[etcd.programs.etcdutl]
    )
    cluster.import_image("cp1", built)
    release = partial(cluster.network.run, helm, "--namespace=kube-system", "--kubeconfig", cluster.kubeconfig())
    try:
        release("install", "etcd-dr", CHART, "--values", own / "values.json", "--wait", "--timeout=5m")
        yield partial(cluster.kubectl, "--namespace=kube-system", seconds=900)
    finally:
        release("uninstall", "etcd-dr")
        cluster.kubectl("--namespace=kube-system", "delete", "secret", "etcd-dr-store")


@pytest.mark.matrix
def test_operator_in_a_pod_restores_what_was_approved_though_its_pod_is_deleted(
    pods_set: Callable[..., EtcdSet], stock_program: Callable[[str], Path]
) -> None:
    """It has the chart's rights, dials the members, and its own image is that of keepers and Jobs."""
    etcd = pods_set(reclaim="Delete")
    with WeedBeside(etcd.directory / "weed", etcd.cluster.network) as store:
        etcd.use_bucket(store)
        told = Story(etcd)
        with operator_for(etcd, stock_program("helm")) as kubectl:

            def has(**wanted: str) -> Any:
                status = json.loads(kubectl("get", "erec/night", "-o", "json")).get("status", {})
                assert status.get("phase") not in ("Blocked", "Failed", "Refused"), json.dumps(status)
                return wanted.items() <= status.items() and status

            bend(told, _ALL_LOST)
            night = {"apiVersion": "etcd-dr.io/v1alpha1", "kind": "EtcdRecovery", "metadata": {"name": "night"}}
            kubectl(
                "create", "-f-", said=json.dumps(night | {"spec": {"cluster": "shop", "hold": True, "rollBack": True}})
            )
            wait_for("a plan", lambda: has(phase="AwaitingApproval"), seconds=600, every=1)
            approval = json.dumps({"spec": {"approved": has()["plan"]["digest"]}})
            kubectl("patch", "erec/night", "--type=merge", "--patch", approval)
            wait_for("a Job that fetches", lambda: has() and etcd.get("jobs")["items"], seconds=600, every=0.5)
            assert "deleted" in kubectl(
                "delete", "pods", "--selector=app.kubernetes.io/name=etcd-dr", "--grace-period=1"
            )
            wait_for("its end", lambda: has(phase="Completed"), seconds=900, every=2)

            told.kept, told.client.pauses = told.saved, False
            told.is_whole()


def configure_copy(etcd, main, **copy_settings):
    config = etcd.use_bucket(main)
    config["stores"].append({"name": "offsite", **copy_settings})
    config["clusters"][0]["copies"] = [{"store": "offsite"}]
    config["clusters"][0]["control_plane"]["pods"] |= {"image": "rig.invalid/etcd-dr:test", "job_from_bytes": 0}
    etcd.config.write_text(json.dumps(config, default=str))


def lose_all_volumes(story):
    story.stop()
    story.lose(*story.etcd.pods)
    story.begin_anew(3)
    story.kept = story.saved


def assert_restored_by_jobs(story):
    story.client.pauses = False
    story.is_whole()
    section = StoreSection(**json.loads(story.etcd.config.read_text())["stores"][1])
    context = system_context()
    with story.etcd.cluster.network.entered(), contextlib.closing(open_store(section, context, None)) as copy:
        keys = [entry.key for entry in copy.list("v1/shop/recoveries/") if entry.key.endswith(".json")]
        facts = [json.loads(copy.get(key, limit_bytes=1 << 20)).get("facts", {}) for key in keys]
    transfers = [fact for fact in facts if "through" in fact]
    assert [transfer["through"] for transfer in transfers] == ["job"] * 3, transfers


@pytest.mark.matrix
def test_etcdrecovery_restores_with_jobs_from_an_azure_copy_after_the_main_store_is_lost(pods_set, stock_program):
    etcd = pods_set(reclaim="Delete")
    network = etcd.cluster.network
    with (
        WeedBeside(etcd.directory / "weed", network) as main,
        azure_container_for(network, stock_program("azurite-blob"), etcd.directory / "azure") as container,
    ):
        configure_copy(etcd, main, azure=container)
        story = Story(etcd)
        etcd.cluster.make_secret("offsite", {"account-key": Path(container.pop("account_key_file")).read_bytes()})

        def add_copy(values):
            values["config"]["stores"].append({"name": "offsite", "azure": container})
            values["storeCredentials"]["stores"] = {"offsite": {"secretName": "offsite"}}
            values["env"] = [{"name": name, "value": value} for name, value in NO_CLOUD_ACCESS.items()]

        with operator_for(etcd, stock_program("helm"), edit_values=add_copy) as kubectl:

            def status_in(phase):
                status = json.loads(kubectl("get", "erec/from-copy", "-o", "json")).get("status", {})
                assert status.get("phase") not in ("Blocked", "Failed", "Refused"), json.dumps(status)
                return status if status.get("phase") == phase else None

            main.kill()
            lose_all_volumes(story)

            resource = {"apiVersion": "etcd-dr.io/v1alpha1", "kind": "EtcdRecovery", "metadata": {"name": "from-copy"}}
            resource["spec"] = {"cluster": "shop", "hold": True, "rollBack": True}
            kubectl("create", "-f-", said=json.dumps(resource))
            wait_for("the plan", partial(status_in, "AwaitingApproval"), seconds=600, every=2)
            proposal = status_in("AwaitingApproval")
            approval = {"spec": {"approved": proposal["plan"]["digest"]}}
            kubectl("patch", "erec/from-copy", "--type=merge", "--patch", json.dumps(approval))
            wait_for("the recovery", partial(status_in, "Completed"), seconds=900, every=2)

            assert_restored_by_jobs(story)
            assert "may hold newer data" in json.dumps(proposal)


@pytest.mark.matrix
def test_jobs_fetch_from_a_gcs_copy_after_the_main_store_is_lost(pods_set, stock_program):
    etcd = pods_set(reclaim="Delete")
    network = etcd.cluster.network
    image = build_from_checkout(
        etcd.directory / "image.tar", name="rig.invalid/etcd-dr:test", environ=os.environ, etcd=[etcd.programs.etcdutl]
    )
    etcd.cluster.import_image("cp1", image)
    with gcs_bucket_for(network, stock_program("fake-gcs-server"), etcd.directory / "gcs") as bucket:
        with WeedBeside(etcd.directory / "weed", network) as main:
            configure_copy(etcd, main, gcs=bucket)
            story = Story(etcd)
        lose_all_volumes(story)

        story.dr("restore", "--roll-back", "--yes")

        assert_restored_by_jobs(story)


@pytest.mark.matrix
def test_set_is_restored_from_the_url_of_a_copy_without_a_configuration(pods_set, stock_program):
    etcd = pods_set(reclaim="Delete")
    network = etcd.cluster.network
    with azure_container_for(network, stock_program("azurite-blob"), etcd.directory / "azure") as container:
        with WeedBeside(etcd.directory / "weed", network) as main:
            configure_copy(etcd, main, azure=container)
            story = Story(etcd)
        lose_all_volumes(story)
        etcd.config.unlink()
        key = Path(container["account_key_file"]).read_text().strip()
        variables = [f"ETCD_DR_PODS_KEEPER_IMAGE={KEEPER_IMAGE}", f"AZURE_STORAGE_KEY={key}"]
        program = ["env", "-u", "ETCD_DR_CONFIG", *variables, f"{sys.prefix}/bin/etcd-dr"]
        flags = ["--statefulset", f"{etcd.namespace}/etcd", "--store", f"az://copies?endpoint={container['endpoint']}"]

        result = etcd.run("restore", *flags, "--identity", "key", "--roll-back", "--yes", program=program)

        assert result.returncode == 0, result.stderr
        story.client.pauses = False
        story.is_whole()


def test_deleted_prefix_is_restored_and_the_printed_command_reverts_it(pods_set):
    etcd = pods_set(size=1)
    etcd.etcdctl("etcd-0", "put", "/routes/1", "upstream")
    etcd.etcdctl("etcd-0", "del", "--prefix", "/routes/")
    etcd.config.unlink()
    timeouts = [f"{name}={value}" for name, value in LONG_ETCDCTL_TIMEOUTS.items()]
    program = ["env", "-u", "ETCD_DR_CONFIG", *timeouts, f"{sys.prefix}/bin/etcd-dr"]
    flags = ["--statefulset", f"{etcd.namespace}/etcd", "--store", "./store", "--no-encryption", "--yes"]

    restore = etcd.run("keys", "restore", "--prefix", "/routes/", "--before-deletion", *flags, program=program)

    assert restore.returncode == 0, restore.stderr
    assert etcd.kubectl("exec", "etcd-0", "--", "etcdctl", "get", "/routes/1").split() == ["/routes/1", "upstream"]

    [command] = [line for line in restore.stdout.splitlines() if "etcd-dr keys undo" in line]
    undo = etcd.run(*shlex.split(command)[1:], "--yes", program=program)

    assert undo.returncode == 0, undo.stderr
    assert "kvs" not in etcd.etcdctl("etcd-0", "get", "/routes/1")
