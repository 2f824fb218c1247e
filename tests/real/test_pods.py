"""Recoveries of etcd in a StatefulSet on a real kubeadm node.

Tests are distributed to workers by file, so these tests are in one file to share the node.
"""

from __future__ import annotations

import contextlib
import copy
import json
import os
import shlex
import signal
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from cloud_environment import NO_CLOUD_ACCESS
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.hints import hint_commands
from etcd_dr.wiring.stores import open_store
from fakes.polling import eventually
from real.helm_chart import CHART, PODS
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.emulators import azure_container_for, gcs_bucket_for
from real.kubeadm.machines import CommandFailed, wait_for
from real.kubeadm.pods import UTILITY_IMAGE, EtcdStatefulSet, pause_dns
from real.kubeadm.store import ExternalS3Server
from real.recovery_parts import CRASHING_CLI
from real.slow_machine import LONG_ETCDCTL_TIMEOUTS
from real.status_advice import advice_by_code
from real.store_settings import system_context
from tools.image_archive import build_from_checkout

pytestmark = [pytest.mark.suite("pods"), pytest.mark.timeout(1800)]

ALREADY_BOOTSTRAPPED = "has already been bootstrapped"
RAFT_LOG_LOST = "Was the raft log corrupted, truncated, or lost?"
SERVING = "ready to serve client requests"


@dataclass(frozen=True)
class StatefulSetState:
    """The parts of the StatefulSet that must be the same before and after a recovery."""

    spec: dict[str, Any]
    annotation_names: set[str]
    update_revision: str


class Scenario:
    """Saves a snapshot of a StatefulSet, causes failures, and tracks the keys that must survive the recovery."""

    def __init__(self, etcd: EtcdStatefulSet) -> None:
        self.etcd = etcd
        self.client = etcd.client
        self.required_keys: list[str] | None = None  # None requires every acknowledged key
        for _ in range(100):
            self.client.put()
        self.snapshot_keys = list(self.client.acknowledged)
        self.snapshot_id = self.run_json("snapshot", "save")["snapshot"]["id"]
        self.client.wait_for_writes()
        self._original_state = self._read_state()

    def _read_state(self) -> StatefulSetState:
        statefulset = self.etcd.get("statefulset", "etcd")
        return StatefulSetState(
            spec=statefulset["spec"],
            annotation_names=set(statefulset["metadata"]["annotations"]),
            update_revision=statefulset["status"]["updateRevision"],
        )

    def _status(self, pod: str) -> Any:
        return self.etcd.etcdctl(pod, "endpoint", "status")[0]["Status"]

    def _member_id(self, pod: str) -> str:
        return f"{self._status(pod)['header']['member_id']:x}"

    def _try_etcdctl(self, pod: str, *args: str) -> bool:
        with contextlib.suppress(CommandFailed):
            return bool(self.etcd.kubectl("exec", pod, "--", "etcdctl", *args))
        return False

    def run_json(self, *args: str) -> Any:
        """Run an etcd-dr command that must succeed, and return its JSON output."""
        result = self.etcd.run(*args, "-o", "json")
        assert result.returncode == 0, result.stdout + result.stderr
        return json.loads(result.stdout)

    def _record_applied_writes(self) -> None:
        self.required_keys = list(self.client.acknowledged)
        self.etcd.etcdctl("etcd-2", "get", "/")  # a linearizable read waits until the member has applied them

    def stop(self) -> None:
        """Scale to 0, so that PVCs can be deleted without a new pod connecting to an old pod."""
        self._record_applied_writes()
        self.etcd.scale(0)

    def stop_survivor_first(self) -> int:
        """Stop etcd-2 and then the other members, and return an upper bound for etcd-2's Raft term.

        A leader transfers its leadership when it stops, which starts a new term. A term that is read before etcd-2 has
        stopped can therefore be too low.
        """
        self._record_applied_writes()
        self.etcd.scale(2)
        self.client.wait_for_writes()
        term = self._status("etcd-0")["raftTerm"]
        self.etcd.scale(0)
        return term

    def bootstrap_empty_cluster(self, size: int, *, above_term: int | None = None) -> None:
        """Let the first `size` pods form an empty cluster and accept a few writes, and then start the remaining pods.

        Pods that start together race for the leadership. With `above_term`, the empty cluster first exceeds that Raft
        term, so that a surviving member can only become a follower.
        """
        self.client.is_paused = True  # the new revision must stay below the old revision, even on a slow computer
        self.etcd.scale(size)
        self.etcd.wait_until_ready(*self.etcd.pods[:size])
        while above_term is not None and (status := self._status("etcd-0"))["raftTerm"] <= above_term:
            if status.get("leader") == status["header"]["member_id"]:
                self._try_etcdctl("etcd-0", "move-leader", self._member_id("etcd-1"))
            else:
                self._try_etcdctl("etcd-1", "move-leader", self._member_id("etcd-0"))
        self.client.is_paused = False
        self.client.wait_for_writes()
        self.client.is_paused = True
        self.etcd.scale(3)

    def lose_all_pvcs(self) -> None:
        """Delete every PVC, and let the new pods bootstrap an empty cluster."""
        self.stop()
        self.etcd.delete_pvcs(*self.etcd.pods)
        self.bootstrap_empty_cluster(3)

    def make_follower(self, pod: str) -> None:
        status = self._status(pod)
        if status.get("leader") == status["header"]["member_id"]:
            successor_id = self._member_id(next(name for name in self.etcd.pods if name != pod))
            self.etcd.kubectl("exec", pod, "--", "etcdctl", "--command-timeout=60s", "move-leader", successor_id)
        self.etcd.etcdctl(pod, "get", "/")  # a linearizable read waits until the member has the leader's entries

    def lose_follower_pvc(self, pod: str, *, during_dns_outage: bool = False) -> None:
        """Delete a follower's PVC while the cluster has quorum, and wait until the new, empty member crashes.

        The new member exits if a peer confirms within one second that the member already exists (etcd's
        `isMemberBootstrapped`). Otherwise, it starts and panics, because the leader expects entries that it has lost.
        A leader that was elected in the meantime expects none, and heals the member. The PVC is then deleted again.
        """
        for _ in range(3):
            self.make_follower(pod)
            volume = self.etcd.get("pvc", f"etcd-data-{pod}")["spec"]["volumeName"]
            if during_dns_outage:
                with pause_dns(self.etcd.cluster):
                    self.etcd.delete_pvcs(pod)
                    self.wait_for_log(pod, "starting local member")
            else:
                self.etcd.delete_pvcs(pod)
            if SERVING not in self.wait_for_log(pod, ALREADY_BOOTSTRAPPED, RAFT_LOG_LOST, SERVING):
                return
            self.etcd.kubectl("delete", "persistentvolume", volume, "--ignore-not-found")
        pytest.fail(f"{pod} rejoined the cluster after each deletion of its PVC")

    def wait_for_log(self, pod: str, *messages: str) -> str:
        """Wait until the pod's log contains any of the messages, and return the log."""
        log = ""

        def has_message() -> bool:
            nonlocal log
            log = self.etcd.read_log(pod)
            return any(message in log for message in messages)

        try:
            wait_for(f"one of {messages} in the log of {pod}", has_message, seconds=600, every=2)
        except TimeoutError as error:
            error.add_note(self.etcd.kubectl("get", "pods,persistentvolumeclaims"))
            error.add_note(log[-3000:])
            raise
        return log

    def remove_member(self, pod: str) -> None:
        """Remove a member. etcd rejects this until it has been connected to all members for five seconds."""
        remove = partial(self._try_etcdctl, "etcd-0", "member", "remove", self._member_id(pod))
        wait_for(f"the removal of {pod}", remove, seconds=300, every=2)

    def recommended_methods(self) -> list[RecoveryMethod]:
        result = self.etcd.run("recover", "assess", "-o", "json")
        assert result.stdout, result.stderr
        print(result.stdout)  # pytest shows the assessment if the test fails
        candidates = json.loads(result.stdout)["candidates"]
        return [RecoveryMethod(candidate["way"]) for candidate in candidates if candidate["is_recommended"]]

    def advice(self) -> dict[str, str]:
        return advice_by_code(json.loads(self.etcd.run("status", "-o", "json").stdout))

    def follow_advice(self, code: str) -> str:
        """Wait for a finding, run its commands, and return the output of the last one."""
        commands = hint_commands(eventually(self.advice, lambda advice: code in advice)[code])
        return [self.paste(command) for command in commands][-1]

    def paste(self, command: str) -> str:
        program, *arguments = shlex.split(command)
        if program == "kubectl":
            return self.etcd.kubectl(*arguments)
        transcript = self.etcd.run_in_terminal(*arguments)
        print(command, transcript.output, sep="\n")
        reports_health = arguments[:2] == ["recover", "assess"]
        assert transcript.status in ((0, 1, 2) if reports_health else (0,))
        return transcript.output

    def assert_cleared(self, *codes: str) -> None:
        eventually(self.advice, lambda advice: advice.keys().isdisjoint(codes))

    def allow_loss_since_snapshot(self) -> None:
        self.required_keys = self.snapshot_keys

    def plan(self, *flags: str) -> Any:
        """Write a plan to plan.json and return it. The client resumes, so that it writes during the recovery."""
        plan = self.run_json("recover", "plan", *flags)
        (self.etcd.directory / "plan.json").write_text(json.dumps(plan))
        self.client.is_paused = False
        return plan

    def recover(self, *flags: str) -> Any:
        """Plan and run a recovery, and return its JSON output."""
        self.plan(*flags)
        return self.run_json("recover", "run", "--plan", "plan.json", "--yes")

    def run_until_killed(self, plan: Any) -> None:
        """Run the plan, and kill the CLI at the first `start-etcd` step. Pod scheduling remains blocked."""
        journal_entry = 2 * [step["kind"] for step in plan["steps"]].index("start-etcd") + 3
        program = [sys.executable, "-c", CRASHING_CLI, str(journal_entry)]
        result = self.etcd.run("recover", "run", "--plan", "plan.json", "--yes", program=program)
        assert result.returncode == -signal.SIGKILL, result.stdout + result.stderr
        assert self._read_state() != self._original_state

    def assert_recovered(self, outcome: Any = None) -> None:
        """Assert that writes succeed, no required key is lost, the StatefulSet is unchanged and no utility pod remains.

        With the JSON output of a recovery, also assert that no pod was recreated after the recovery finished.
        """
        self.client.is_paused = False
        first_new_write = len(self.client.acknowledged) + 1  # one write may be in flight
        self.etcd.wait_until_ready()
        self.client.wait_for_writes()
        if self.required_keys is None:
            assert self.client.missing(self.client.acknowledged) == []
        else:
            assert self.client.missing(self.required_keys + self.client.acknowledged[first_new_write:]) == []
        assert self._read_state() == self._original_state
        pods = [pod["metadata"] for pod in self.etcd.get("pods")["items"] if "deletionTimestamp" not in pod["metadata"]]
        assert [pod["name"] for pod in pods] == list(self.etcd.pods)
        for pod in pods:
            assert pod["labels"]["controller-revision-hash"] == self._original_state.update_revision
            if outcome is not None:
                finished_at = outcome["report"]["timeline"][-1]["at"]
                assert datetime.fromisoformat(pod["creationTimestamp"]) < datetime.fromisoformat(finished_at)


def test_reattaches_the_retained_volume_of_a_deleted_pvc(pods_set: Callable[..., EtcdStatefulSet]) -> None:
    scenario = Scenario(pods_set(reclaim="Retain"))
    scenario.lose_follower_pvc("etcd-1")

    assert scenario.recommended_methods() == [RecoveryMethod.RESERVE]
    outcome = scenario.recover()

    scenario.assert_recovered(outcome)


def test_advice_saves_the_volume_of_a_terminating_pvc(pods_set: Callable[..., EtcdStatefulSet]) -> None:
    etcd = pods_set(reclaim="Delete")
    scenario = Scenario(etcd)
    data = etcd.data_of("etcd-1")
    scenario.make_follower("etcd-1")
    etcd.kubectl("delete", "pvc", "etcd-data-etcd-1", "--wait=false")

    scenario.follow_advice("statefulset.claim_deleted")
    # The advice continues in the manual.
    scenario.paste("etcd-dr recover block-pods")
    etcd.kubectl("delete", "pod", "etcd-1")
    assert "reattach the previous volume of etcd-1" in scenario.follow_advice("statefulset.released_volume")
    scenario.paste("etcd-dr restore")

    scenario.assert_recovered()
    scenario.follow_advice("statefulset.released_volume")
    scenario.assert_cleared("statefulset.claim_deleted", "statefulset.released_volume", "statefulset.held")
    assert etcd.data_of("etcd-1") == data


@pytest.mark.suite("pods-restore")
def test_advice_moves_the_data_from_an_emptydir_to_a_pvc(pods_set: Callable[..., EtcdStatefulSet]) -> None:
    etcd = pods_set(size=1, reclaim="Delete")
    etcd.client.is_paused = True
    persistent = etcd.get("statefulset", "etcd") | {"metadata": {"name": "etcd"}}
    ephemeral = copy.deepcopy(persistent)
    del ephemeral["spec"]["volumeClaimTemplates"]
    ephemeral["spec"]["template"]["spec"]["volumes"].append({"name": "etcd-data", "emptyDir": {}})

    def reinstall(statefulset: dict[str, Any]) -> None:
        etcd.kubectl("delete", "statefulset", "etcd", "--cascade=foreground")
        etcd.kubectl("apply", "-f", "-", stdin=json.dumps(statefulset))
        etcd.wait_until_ready()

    reinstall(ephemeral)
    etcd.delete_pvcs("etcd-0")
    etcd.wait_until_ready()
    etcd.client.acknowledged.clear()
    etcd.client.is_paused = False
    scenario = Scenario(etcd)
    etcd.client.is_paused = True
    save, restore = hint_commands(scenario.advice()["statefulset.no_volume"])

    scenario.paste(save)
    reinstall(persistent)
    scenario.paste(restore)

    etcd.wait_until_ready()
    scenario.assert_cleared("statefulset.no_volume", "data.older_than_snapshot")
    assert etcd.client.missing(etcd.client.acknowledged) == []


def test_replaces_a_member_whose_volume_was_deleted(pods_set: Callable[..., EtcdStatefulSet]) -> None:
    scenario = Scenario(pods_set(reclaim="Delete"))
    scenario.lose_follower_pvc("etcd-1")

    assert scenario.follow_advice("pod.crash_loop")
    assert scenario.recommended_methods() == [RecoveryMethod.REPLACE]
    outcome = scenario.recover()

    scenario.assert_recovered(outcome)
    scenario.assert_cleared("pod.crash_loop", "member.unreachable", "statefulset.held")


def test_empty_member_that_rejoined_with_its_old_id_has_all_data_after_a_restart(
    pods_set: Callable[..., EtcdStatefulSet],
) -> None:
    etcd = pods_set(reclaim="Delete")
    scenario = Scenario(etcd)
    scenario.stop_survivor_first()
    etcd.delete_pvcs("etcd-0")
    etcd.scale(1)
    scenario.wait_for_log("etcd-0", "starting local member")
    # An empty member votes for any candidate. If it elected etcd-2, which is behind, the members' logs would diverge.
    etcd.scale(2)
    etcd.wait_until_ready("etcd-0", "etcd-1")
    etcd.scale(3)
    scenario.assert_recovered()

    # Stop the member with the scheduling gate. A release would restart it, and therefore requires confirmation.
    assert scenario.run_json("recover", "block-pods") == {"cluster": "shop", "is_held": True, "was_held": False}
    etcd.kubectl("delete", "pod", "etcd-0")
    etcd.kubectl("wait", "--for=create", "pod/etcd-0", "--timeout=5m")
    release = etcd.run("recover", "unblock-pods")
    assert release.returncode == 64, release.stderr
    assert "etcd-0" in release.stderr

    assert scenario.recommended_methods() == [RecoveryMethod.START]
    outcome = scenario.recover()

    scenario.assert_recovered(outcome)


def test_rebuilds_from_the_survivor_after_two_pods_bootstrap_an_empty_cluster(
    pods_set: Callable[..., EtcdStatefulSet],
) -> None:
    scenario = Scenario(pods_set(reclaim="Delete"))
    survivor_term = scenario.stop_survivor_first()
    scenario.etcd.delete_pvcs("etcd-0", "etcd-1")
    scenario.bootstrap_empty_cluster(2, above_term=survivor_term)
    scenario.wait_for_log("etcd-2", "elected leader")

    assert scenario.recommended_methods() == []
    outcome = scenario.recover("--method", "rebuild", "--member", "etcd-2")

    scenario.assert_recovered(outcome)


@pytest.mark.suite("pods-restore")
def test_restores_the_snapshot_after_all_volumes_are_deleted(pods_set: Callable[..., EtcdStatefulSet]) -> None:
    scenario = Scenario(pods_set(reclaim="Delete"))
    scenario.lose_all_pvcs()
    scenario.allow_loss_since_snapshot()

    assert scenario.recommended_methods() == []
    outcome = scenario.recover("--allow-data-loss")

    scenario.assert_recovered(outcome)


def test_reattaches_the_retained_volumes_after_all_pvcs_are_deleted(pods_set: Callable[..., EtcdStatefulSet]) -> None:
    scenario = Scenario(pods_set(reclaim="Retain"))
    scenario.lose_all_pvcs()

    assert scenario.recommended_methods() == []
    assert "--method reserve-volumes" in scenario.follow_advice("statefulset.began_anew")
    outcome = scenario.recover("--method", "reserve-volumes", "--allow-data-loss")

    scenario.assert_recovered(outcome)
    eventually(lambda: scenario.etcd.run("status").stdout, lambda screen: "etcd is healthy" in screen)


def test_replaces_a_removed_member_that_still_has_its_data(pods_set: Callable[..., EtcdStatefulSet]) -> None:
    scenario = Scenario(pods_set())
    scenario.remove_member("etcd-1")
    scenario.wait_for_log("etcd-1", "permanently removed")

    assert scenario.recommended_methods() == [RecoveryMethod.REPLACE]
    outcome = scenario.recover()

    scenario.assert_recovered(outcome)


def test_starts_a_statefulset_that_was_scaled_to_zero(pods_set: Callable[..., EtcdStatefulSet]) -> None:
    scenario = Scenario(pods_set())
    scenario.etcd.scale(0)

    assert scenario.recommended_methods() == [RecoveryMethod.START]
    scenario.follow_advice("statefulset.missing")

    scenario.assert_recovered()
    scenario.assert_cleared("statefulset.missing", "pod.missing", "pod.pending", "quorum.unknown")


@pytest.mark.parametrize(
    ("reclaim", "method"), [("Retain", RecoveryMethod.RESERVE), ("Delete", RecoveryMethod.REPLACE)]
)
def test_recovers_an_empty_member_that_started_during_a_dns_outage(
    pods_set: Callable[..., EtcdStatefulSet], reclaim: str, method: RecoveryMethod
) -> None:
    scenario = Scenario(pods_set(reclaim=reclaim))
    scenario.lose_follower_pvc("etcd-1", during_dns_outage=True)

    assert scenario.recommended_methods() == [method]
    outcome = scenario.recover()

    scenario.assert_recovered(outcome)


@pytest.mark.parametrize("command", ["restore", "recover run"])
@pytest.mark.suite("pods-restore")
def test_restores_without_a_configuration_or_a_recipient(
    pods_set: Callable[..., EtcdStatefulSet], command: str
) -> None:
    scenario = Scenario(pods_set())
    etcd = scenario.etcd
    recipient = etcd.run("config", "keygen", "--to", "key").stdout.strip()
    etcd.config.write_text(json.dumps(etcd.configuration() | {"encryption": {"recipients": [recipient]}}))
    scenario.run_json("snapshot", "save")
    program = [
        "env",
        "-u",
        "ETCD_DR_CONFIG",
        f"ETCD_DR_PODS_UTILITY_IMAGE={UTILITY_IMAGE}",
        f"{sys.prefix}/bin/etcd-dr",
    ]
    program += ["--statefulset", f"{etcd.namespace}/etcd", "--store", "./store", "--identity", "key"]
    dry_run = etcd.run("restore", "--dry-run", program=program)
    assert dry_run.returncode == 0, dry_run.stdout + dry_run.stderr
    scenario.lose_all_pvcs()
    scenario.allow_loss_since_snapshot()
    etcd.client.is_paused = False
    flags = ["--allow-data-loss"]
    if command == "recover run":
        plan = etcd.run("recover", "plan", *flags, "-o", "json", program=program)
        assert plan.returncode == 0, plan.stderr
        (etcd.directory / "plan.json").write_text(plan.stdout)
        flags = ["--plan", "plan.json"]

    result = etcd.run(*command.split(), *flags, "--yes", "-o", "json", program=program)

    assert result.returncode == 0, result.stderr
    scenario.assert_recovered(json.loads(result.stdout))


@pytest.mark.suite("pods-restore")
def test_restore_without_permission_to_port_forward_fails_in_the_preflight(
    pods_set: Callable[..., EtcdStatefulSet],
) -> None:
    """No member runs, so the assessment opens no port-forward. Only the verification at the end would need one.

    The resumed restore also has to scale up the StatefulSet, because its PVCs no longer exist.
    """
    etcd = pods_set()
    scenario = Scenario(etcd)
    scenario.stop()
    etcd.delete_pvcs(*etcd.pods)
    scenario.allow_loss_since_snapshot()
    role = f"role/{etcd.namespace}-etcd-dr-recovery"
    remove_port_forward = [{"op": "replace", "path": "/rules/2/resources", "value": ["pods/exec"]}]
    etcd.kubectl("patch", role, "--type=json", "-p", json.dumps(remove_port_forward))
    assert scenario.recommended_methods() == [RecoveryMethod.RESERVE]
    plan = scenario.plan("--method", "restore", "--allow-data-loss")

    result = etcd.run("recover", "run", "--plan", "plan.json", "--yes")

    assert result.returncode != 0
    assert "preflight" in result.stderr
    assert "pods/portforward" in result.stderr
    assert etcd.get("persistentvolumeclaims")["items"] == []
    etcd.grant()
    scenario.assert_recovered(scenario.run_json("recover", "resume", plan["recovery_id"]))


@pytest.mark.suite("pods-restore")
def test_deleted_pods_need_no_recovery_and_an_aborted_restore_loses_no_data(
    pods_set: Callable[..., EtcdStatefulSet],
) -> None:
    scenario = Scenario(pods_set())
    scenario.etcd.kubectl("delete", "pods", "--all", "--grace-period=1")
    scenario.etcd.wait_until_ready()
    scenario.assert_recovered()
    assert scenario.recommended_methods() == [RecoveryMethod.NOTHING]
    plan = scenario.plan("--method", "restore", "--allow-data-loss")
    scenario.required_keys = list(scenario.client.acknowledged)

    scenario.run_until_killed(plan)
    outcome = scenario.run_json("recover", "abort", "--force-unlock", "--yes")

    scenario.assert_recovered(outcome)


@pytest.mark.suite("pods-restore")
def test_resumes_a_killed_restore_after_scaling_to_zero_deleted_the_pvcs(
    pods_set: Callable[..., EtcdStatefulSet],
) -> None:
    etcd = pods_set(reclaim="Delete", when_scaled="Delete")
    scenario = Scenario(etcd)
    scenario.stop()
    etcd.kubectl("wait", "--for=delete", "--timeout=10m", *(f"pvc/etcd-data-{pod}" for pod in etcd.pods))
    etcd.delete_pvcs(*etcd.pods)  # deletes the remaining volumes
    scenario.bootstrap_empty_cluster(3)
    scenario.allow_loss_since_snapshot()

    assert scenario.recommended_methods() == []
    scenario.run_until_killed(scenario.plan("--allow-data-loss"))
    outcome = scenario.run_json("recover", "resume", "--force-unlock")

    scenario.assert_recovered(outcome)


def test_starts_pods_that_are_deadlocked_by_the_ordered_ready_policy(pods_set: Callable[..., EtcdStatefulSet]) -> None:
    """Pod 0 is not ready without quorum, and pod 1 is not created until pod 0 is ready."""
    scenario = Scenario(pods_set(policy="OrderedReady"))
    scenario.etcd.scale(0)
    scenario.etcd.scale(3)
    scenario.wait_for_log("etcd-0", "starting a new election")

    assert scenario.recommended_methods() == [RecoveryMethod.START]
    outcome = scenario.recover()

    scenario.assert_recovered(outcome)


def test_recovers_a_deleted_namespace_from_its_retained_volumes(pods_set: Callable[..., EtcdStatefulSet]) -> None:
    """The volumes are reserved before etcd is reinstalled with a new CA, so that no empty cluster is bootstrapped."""
    etcd = pods_set()
    scenario = Scenario(etcd)
    etcd.kubectl("delete", "namespace", etcd.namespace)
    etcd.grant()

    assert scenario.recommended_methods() == [RecoveryMethod.RESERVE]
    scenario.recover()
    etcd.install()

    scenario.assert_recovered()


class Operator:
    """Controls the installed operator and its EtcdRecovery resources."""

    def __init__(self, cluster: KubeadmCluster) -> None:
        self._cluster = cluster

    def kubectl(self, *args: str, stdin: str | None = None) -> str:
        return self._cluster.kubectl("--namespace=kube-system", *args, stdin=stdin, seconds=900)

    def request_rollback(self, name: str, **spec: str) -> None:
        resource = {
            "apiVersion": "etcd-dr.io/v1alpha1",
            "kind": "EtcdRecovery",
            "metadata": {"name": name},
            "spec": {"cluster": "shop", "hold": True, "rollBack": True, **spec},
        }
        self.kubectl("create", "-f-", stdin=json.dumps(resource))

    def read_status(self, name: str) -> dict[str, Any]:
        """Return the status of an EtcdRecovery. Fails the test if the recovery cannot continue."""
        status = json.loads(self.kubectl("get", f"erec/{name}", "-o", "json")).get("status", {})
        assert status.get("phase") not in ("Blocked", "Failed", "Refused"), json.dumps(status)
        return status

    def wait_for_phase(self, name: str, phase: str) -> None:
        wait_for(f"phase {phase}", lambda: self.read_status(name).get("phase") == phase, seconds=900, every=2)

    def approve(self, name: str) -> dict[str, Any]:
        """Wait for the plan, approve it, and return the status that proposed it."""
        self.wait_for_phase(name, "AwaitingApproval")
        proposal = self.read_status(name)
        approval = {"spec": {"approved": proposal["plan"]["digest"]}}
        self.kubectl("patch", f"erec/{name}", "--type=merge", "--patch", json.dumps(approval))
        return proposal


@contextlib.contextmanager
def operator_for(
    etcd: EtcdStatefulSet, helm: Path, *, edit_values: Callable[[Any], None] | None = None
) -> Iterator[Operator]:
    """Install the chart with the example values for pods, adapted to this StatefulSet and the CLI's bucket."""
    cluster = etcd.cluster
    image = "rig.invalid/etcd-dr"
    directory = etcd.directory
    values = yaml.safe_load(PODS.read_text())
    cli_config = json.loads(etcd.config.read_text())
    config = values["config"]
    [cluster_config] = cli_config["clusters"]
    cluster_config["control_plane"]["pods"] = {"statefulset": f"{etcd.namespace}/etcd", "job_threshold_bytes": 0}
    config["clusters"][0] |= cluster_config | {"store": "backups", "schedule": {"cron": "@yearly"}}
    config["stores"][0] |= {"prefix": ""}
    config["stores"][0]["s3"] |= {"bucket": "backups", "endpoint": cli_config["stores"][0]["s3"]["endpoint"]}
    config["encryption"]["recipients"] = cli_config["encryption"]["recipients"]
    values["statefulSets"]["secrets"] = ["etcd-client-tls", "etcd-server-tls"]
    values["recovery"] |= {"bind": True, "identitySecretName": "etcd-dr-store"}
    values["recovery"] |= {"volume": {"size": "1Gi", "storageClassName": etcd.namespace}}
    if edit_values is not None:
        edit_values(values)
    (directory / "values.json").write_text(json.dumps(values | {"image": {"repository": image, "tag": "test"}}))
    files = {"access-key": "access-key", "secret-key": "secret-key", "identity.txt": "key"}
    cluster.make_secret("etcd-dr-store", {name: (directory / file).read_bytes() for name, file in files.items()})
    image_archive = build_from_checkout(
        directory / "operator.tar", name=f"{image}:test", environ=os.environ, etcd=[etcd.programs.etcdutl]
    )
    cluster.import_image("cp1", image_archive)
    run_helm = partial(cluster.network.run, helm, "--namespace=kube-system", "--kubeconfig", cluster.kubeconfig())
    try:
        run_helm("install", "etcd-dr", CHART, "--values", directory / "values.json", "--wait", "--timeout=5m")
        yield Operator(cluster)
    finally:
        run_helm("uninstall", "etcd-dr")
        # Helm keeps the PVC, and the next test on this node uses a different storage class.
        remaining = ("secret/etcd-dr-store", "pvc/etcd-dr-recovery")
        cluster.kubectl("--namespace=kube-system", "delete", *remaining, "--ignore-not-found", seconds=300)


@pytest.mark.suite("pods-contract")
def test_operator_finishes_an_approved_restore_after_its_pod_is_deleted(
    pods_set: Callable[..., EtcdStatefulSet], stock_program: Callable[[str], Path]
) -> None:
    """The operator has only the chart's permissions and connects directly to the members.

    The utility pods and Jobs use its image.
    """
    etcd = pods_set(reclaim="Delete")
    with ExternalS3Server(etcd.directory / "weed", etcd.cluster.network) as store:
        etcd.use_bucket(store)
        scenario = Scenario(etcd)
        with operator_for(etcd, stock_program("helm")) as operator:
            scenario.lose_all_pvcs()
            scenario.allow_loss_since_snapshot()

            operator.request_rollback("night")
            operator.approve("night")
            wait_for(
                "a fetch Job",
                lambda: operator.read_status("night") and etcd.get("jobs")["items"],
                seconds=600,
                every=0.5,
            )
            output = operator.kubectl("delete", "pods", "--selector=app.kubernetes.io/name=etcd-dr", "--grace-period=1")
            assert "deleted" in output
            operator.wait_for_phase("night", "Completed")

            scenario.assert_recovered()


def configure_copy(etcd: EtcdStatefulSet, main: ExternalS3Server, **copy_settings: Any) -> None:
    config = etcd.use_bucket(main)
    config["stores"].append({"name": "offsite", **copy_settings})
    config["clusters"][0]["copies"] = [{"store": "offsite"}]
    config["clusters"][0]["control_plane"]["pods"] |= {"image": "rig.invalid/etcd-dr:test", "job_threshold_bytes": 0}
    etcd.config.write_text(json.dumps(config, default=str))


def assert_restored_by_jobs(scenario: Scenario) -> None:
    scenario.assert_recovered()
    section = StoreSection(**json.loads(scenario.etcd.config.read_text())["stores"][1])
    context = system_context()
    with scenario.etcd.cluster.network.entered(), contextlib.closing(open_store(section, context, None)) as copy:
        keys = [entry.key for entry in copy.list("v1/shop/recoveries/") if entry.key.endswith(".json")]
        facts = [json.loads(copy.get(key, limit_bytes=1 << 20)).get("facts", {}) for key in keys]
    transfers = [fact for fact in facts if "through" in fact]
    assert [transfer["through"] for transfer in transfers] == ["job"] * 3, transfers


@pytest.mark.suite("pods-contract")
def test_etcdrecovery_restores_from_an_azure_copy_after_the_main_store_is_lost(
    pods_set: Callable[..., EtcdStatefulSet], stock_program: Callable[[str], Path]
) -> None:
    etcd = pods_set(reclaim="Delete")
    network = etcd.cluster.network
    with (
        ExternalS3Server(etcd.directory / "weed", network) as main,
        azure_container_for(network, stock_program("azurite-blob"), etcd.directory / "azure") as container,
    ):
        configure_copy(etcd, main, azure=container)
        scenario = Scenario(etcd)
        etcd.cluster.make_secret("offsite", {"account-key": Path(container.pop("account_key_file")).read_bytes()})

        def add_copy(values):
            values["config"]["stores"].append({"name": "offsite", "azure": container})
            values["storeCredentials"]["stores"] = {"offsite": {"secretName": "offsite"}}
            values["env"] = [{"name": name, "value": value} for name, value in NO_CLOUD_ACCESS.items()]

        with operator_for(etcd, stock_program("helm"), edit_values=add_copy) as operator:
            main.kill()
            scenario.lose_all_pvcs()
            scenario.allow_loss_since_snapshot()

            operator.request_rollback("from-copy", snapshot=scenario.snapshot_id)
            proposal = operator.approve("from-copy")
            operator.wait_for_phase("from-copy", "Completed")

            assert_restored_by_jobs(scenario)
            assert "may hold newer data" in json.dumps(proposal)


@pytest.mark.suite("pods-contract")
def test_jobs_fetch_from_a_gcs_copy_after_the_main_store_is_lost(
    pods_set: Callable[..., EtcdStatefulSet], stock_program: Callable[[str], Path]
) -> None:
    etcd = pods_set(reclaim="Delete")
    network = etcd.cluster.network
    image = build_from_checkout(
        etcd.directory / "image.tar", name="rig.invalid/etcd-dr:test", environ=os.environ, etcd=[etcd.programs.etcdutl]
    )
    etcd.cluster.import_image("cp1", image)
    with gcs_bucket_for(network, stock_program("fake-gcs-server"), etcd.directory / "gcs") as bucket:
        with ExternalS3Server(etcd.directory / "weed", network) as main:
            configure_copy(etcd, main, gcs=bucket)
            scenario = Scenario(etcd)
        scenario.lose_all_pvcs()
        scenario.allow_loss_since_snapshot()

        scenario.run_json("restore", scenario.snapshot_id, "--allow-data-loss", "--yes")

        assert_restored_by_jobs(scenario)


@pytest.mark.suite("pods-contract")
def test_restores_from_the_url_of_a_copy_without_a_configuration(
    pods_set: Callable[..., EtcdStatefulSet], stock_program: Callable[[str], Path]
) -> None:
    etcd = pods_set(reclaim="Delete")
    network = etcd.cluster.network
    with azure_container_for(network, stock_program("azurite-blob"), etcd.directory / "azure") as container:
        with ExternalS3Server(etcd.directory / "weed", network) as main:
            configure_copy(etcd, main, azure=container)
            scenario = Scenario(etcd)
        scenario.lose_all_pvcs()
        scenario.allow_loss_since_snapshot()
        etcd.config.unlink()
        key = Path(container["account_key_file"]).read_text().strip()
        variables = [f"ETCD_DR_PODS_UTILITY_IMAGE={UTILITY_IMAGE}", f"AZURE_STORAGE_KEY={key}"]
        program = ["env", "-u", "ETCD_DR_CONFIG", *variables, f"{sys.prefix}/bin/etcd-dr"]
        flags = ["--statefulset", f"{etcd.namespace}/etcd", "--store", f"az://copies?endpoint={container['endpoint']}"]

        result = etcd.run("restore", *flags, "--identity", "key", "--allow-data-loss", "--yes", program=program)

        assert result.returncode == 0, result.stderr
        scenario.assert_recovered()


@pytest.mark.suite("pods-restore")
def test_rollback_and_its_undo_keep_a_key_with_its_new_holder(pods_set: Callable[..., EtcdStatefulSet]) -> None:
    """The final holders are read from the volume of a stopped pod."""
    etcd = pods_set(size=1)

    def hold(holder: str) -> None:
        lease = f"{etcd.etcdctl('etcd-0', 'lease', 'grant', '3000')['ID']:x}"  # This waits for a new node's DNS.
        etcd.etcdctl("etcd-0", "put", "/leader", holder, f"--lease={lease}")

    hold("former")
    assert etcd.run("snapshot", "save").returncode == 0
    hold("current")
    etcd.etcdctl("etcd-0", "put", "/newer", "discarded")

    restore = etcd.run("restore", "--allow-data-loss", "--yes")

    assert restore.returncode == 0, restore.stderr
    assert etcd.kubectl("exec", "etcd-0", "--", "etcdctl", "get", "/leader").split() == ["/leader", "current"]

    etcd.etcdctl("etcd-0", "put", "/newer", "since")
    # The first undo has a safety snapshot. It saves none itself, so the second one must read the volume.
    for flags, value in ((("--no-store-writes",), "discarded"), ((), "since")):
        undo = etcd.run("recover", "undo", "--allow-data-loss", "--yes", *flags)

        assert undo.returncode == 0, undo.stderr
        assert etcd.kubectl("exec", "etcd-0", "--", "etcdctl", "get", "/newer").split() == ["/newer", value]
        assert etcd.kubectl("exec", "etcd-0", "--", "etcdctl", "get", "/leader").split() == ["/leader", "current"]


@pytest.mark.suite("pods-restore")
def test_deleted_prefix_is_restored_and_the_printed_command_reverts_it(
    pods_set: Callable[..., EtcdStatefulSet],
) -> None:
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
