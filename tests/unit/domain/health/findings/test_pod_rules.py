"""What `health` and the doctor find on a StatefulSet. Columns: orders for `Set`, the findings, and words of the first."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate, finding_codes
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.errors import ApiDenied
from etcd_dr.workflows.health.observe_pods import PodsObserver
from fakes.catalog import catalog_of, snapshot
from fakes.clock import MORNING, FakeClock
from fakes.health_round import told
from fakes.observations import healthy
from fakes.statefulset import SetDocuments
from rows import bend, rows
from scenarios.documented_json import undocumented_evidence
from unit.domain.health.findings.test_host_rules import SITUATIONS as ON_HOSTS


class Set(SetDocuments):
    def put(self, path: str, value: Any) -> None:
        first, *steps, last = path.split(".")
        found = getattr(self, first)
        for step in steps:
            found = found.setdefault(step, {})
        found[last] = value

    def lose(self, *pods: str) -> None:
        for pod in pods:
            self.make_claim(pod, f"new-{pod}", days=0.1)
        self.volumes = {name: each for name, each in self.volumes.items() if each["status"]["phase"] == "Bound"}


ORDERED, PROBE = "put spec.podManagementPolicy OrderedReady", "put container.readinessProbe.httpGet.path"
SETS = {
    "nothing is wrong": ("", "", ""),
    "volumes go with claims": ("put volumes.pv-1.spec.persistentVolumeReclaimPolicy Delete", "warning statefulset.reclaim_delete", "kubectl patch pv pv-1 -p"),
    "claims go with a scale": ("put spec.persistentVolumeClaimRetentionPolicy.whenScaled Delete", "warning statefulset.deletes_claims", '{"whenScaled":"Retain"}'),
    "ordered, and the probe wants a quorum": (f"{ORDERED}; {PROBE} /readyz", "warning statefulset.ordered_probe", "--cascade=orphan"),
    "ordered, and it wants none": (f"{ORDERED}; {PROBE} /health?serializable=true", "", ""),
    "parallel with that probe": (f"{PROBE} /readyz", "", ""),
    "bitnami restores": ("""put container.env '[{"name":"ETCD_DISASTER_RECOVERY","value":"yes"}]'""", "warning statefulset.disaster_recovery", "OnDelete"),
    "no claims": ("put spec.volumeClaimTemplates []", "warning statefulset.no_volume", "/data/etcd is not on a persistent volume"),
    "the log beside the claim": ("container.command.append --wal-dir=/wal", "warning statefulset.no_volume", "/wal is not on a persistent volume"),
    "held": ("hold; make_pod etcd-1", "warning statefulset.held, warning pod.gated etcd-1", "etcd-dr recover release"),
    "a volume is left": ("make_claim etcd-2 new days=0.1", "warning statefulset.released_volume", "pv-2 is Released"),
    "most claims are new": ("lose etcd-1 etcd-2", "warning statefulset.began_anew", "etcd-dr recover hold"),
    "one is a replacement": ("lose etcd-1", "", ""),
    "a claim goes with its pod": ("put claims.data-etcd-0.metadata.deletionTimestamp now", "critical statefulset.claim_deleted", "patch pv pv-0"),
    "scaled to 0": ("put spec.replicas 0", "critical statefulset.missing", "scaled to 0"),
    "no pod": (f"{ORDERED}; pods.pop etcd-2", "warning pod.missing etcd-2", "after the preceding pods are ready"),
    "no image": ("""make_pod etcd-0 'waiting={"reason":"ErrImagePull","message":"denied"}'""", "warning pod.pending etcd-0", "ErrImagePull: denied"),
    "it ends again": ("""make_pod etcd-0 'waiting={"reason":"CrashLoopBackOff"}'""", "critical pod.crash_loop etcd-0", "-n shop logs etcd-0 -c etcd --previous"),
    "its node is silent": ("put pods.etcd-1.metadata.deletionTimestamp 2026-08-20T02:50:00Z", "warning pod.node_silent etcd-1", "confirm that the machine is powered off"),
    "it has time to end": ("put pods.etcd-1.metadata.deletionTimestamp 2026-08-20T03:00:10Z", "", ""),
}  # fmt: skip


@rows("orders, expected, words", SETS)
def test_health_and_doctor_find_the_same(orders: str, expected: str, words: str) -> None:
    report = bend(Set(), orders).report()

    found = evaluate(ClusterCheck(healthy(), pods=ProbeResult(report)))

    assert told(found) == expected
    assert all(words in f"{each.summary} {each.next_step}" for each in found[:1])
    assert not any(undocumented_evidence(each.code, each.evidence) for each in found), "run this with RECORD=1"
    assert told(evaluate(HostsObservation(MORNING, "pods", (NodeReport("etcd-0", pods=report),)))) == expected


@rows("revision, expected", {"restored": (900, "info"), "empty": (5000, "warning")})
def test_new_claims_are_no_warning_where_the_old_revision_is_there(revision: int, expected: str) -> None:
    stored = SnapshotFacts("store", catalog_of(snapshot("2026-08-19T03:00:00Z", revision=revision)))
    seen = ClusterCheck(healthy(), snapshots=stored, pods=ProbeResult(bend(Set(), "lose etcd-0 etcd-1").report()))

    assert f"{expected} statefulset.began_anew" in told(evaluate(seen))


def test_doctor_advises_nothing_of_hosts_for_a_pod() -> None:
    """Each situation of a host, without what a keeper does not see."""
    unseen = {
        name: getattr(NodeReport(""), name)
        for name in ("manifests", "containers", "unit", "listening", "clock", "kubelet_log", "manifests_dir")
    }
    for code, seen in ON_HOSTS.items():
        nodes = (
            replace(node, name=f"etcd-{n}", pods=Set().report(), fences=(), **unseen)
            for n, node in enumerate(seen.nodes)
        )
        advice = " ".join(each.next_step for each in evaluate(replace(seen, platform="pods", nodes=tuple(nodes))))
        assert not re.findall(r"systemctl|journalctl|crictl|ssh |kubeadm|chown|NAMESPACE|POD|\{[a-z_]+\}", advice), code


def test_api_is_asked_for_volumes_when_claims_change_and_its_refusal_is_only_told() -> None:
    documents, asked = Set(), list[bool]()

    def read(*, with_volumes: bool) -> Any:
        asked.append(with_volumes)
        if not documents.claims:
            raise ApiDenied("forbidden")
        return replace(documents.report(), claims=dict(documents.claims))

    observer = PodsObserver(read, FakeClock(), wait_seconds=60)
    answers = [observer.start()() for orders in ("", "", "lose etcd-1", "claims.clear") if bend(documents, orders)]

    assert asked == [True, False, False, True, False]
    assert told(evaluate(ClusterCheck(healthy(), pods=answers[-1]))) == "info statefulset.unread"


def test_every_code_on_a_set_has_a_row() -> None:
    on_sets = {code for code in finding_codes(ClusterCheck) if code.startswith(("statefulset.", "pod."))}
    assert on_sets - set(str(SETS).replace("'", " ").replace(",", " ").split()) == {"statefulset.unread"}
