"""Whether a backup survives the loss of all machines, on each platform."""

from __future__ import annotations

from dataclasses import replace

import pytest
import yaml

from builders.next_steps import assert_one_next_step
from builders.readiness import readiness_facts
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.config.target import Target
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.health.findings.evaluation import evaluate_readiness
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.nodes.expectations import ControlPlaneFacts, Expectations, ReprovisionProblem
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.readiness.reprovision import ReprovisionAnswer, evaluate_reprovision
from etcd_dr.domain.readiness.verdict import ReadinessSettings
from etcd_dr.domain.snapshots.manifest import MissingControlPlaneFile, SourceFacts
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.domain.snapshots.snapshot import Snapshot, SnapshotLocation
from etcd_dr.errors import Failure
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.readiness.settings import remote_stores
from fakes.catalog import catalog_of, control_plane_files_facts, snapshot, utc_time, with_manifest

NOW = utc_time("2026-08-20 03:30")
REMOTE = frozenset({"offsite"})
PLAIN_ETCD = Expectations(events=0, content=ClusterFingerprint())
KUBERNETES = Expectations(events=0, content=ClusterFingerprint(namespaces=("uid",)))
TALOS = KUBERNETES.replace(reprovision=(), control_plane=ControlPlaneFacts())
NO_IDENTITY = ReprovisionProblem(code="rebuild.identity_missing", summary="no keys")
KMS = ReprovisionProblem(code="rebuild.kms", summary="a KMS", is_unknown=True)
FAILURE = Failure("store.unreachable", "connection refused")
CONFIG = "/system/state/config.yaml"


def backup(
    expects: Expectations | None, *, kind: str = "etcd", stored: tuple[str, ...] = (), missing: tuple[str, ...] = ()
) -> Snapshot:
    absent = tuple(MissingControlPlaneFile(name=name, reason="denied") for name in missing)
    control_plane_files = control_plane_files_facts(*stored).replace(missing=absent) if stored or missing else None
    return with_manifest(
        snapshot("2026-08-20 03:00"),
        expects=expects,
        source=SourceFacts(kind=kind),
        control_plane_files=control_plane_files,
    )


def checked(*problems: ReprovisionProblem) -> Expectations:
    return KUBERNETES.replace(reprovision=problems)


@pytest.mark.parametrize(
    ("source", "answer", "codes"),
    [
        pytest.param(backup(checked()), "yes", [], id="kubeadm"),
        pytest.param(backup(checked(KMS)), "unknown", ["kms"], id="KMS"),
        pytest.param(backup(checked(KMS, NO_IDENTITY)), "no", ["identity_missing", "kms"], id="no outranks unknown"),
        pytest.param(backup(KUBERNETES), "unknown", ["not_checked"], id="earlier release"),
        pytest.param(backup(None), "unknown", ["not_checked"], id="never inspected"),
        pytest.param(backup(PLAIN_ETCD), "yes", [], id="no Kubernetes"),
        pytest.param(backup(PLAIN_ETCD.replace(events=None)), "unknown", ["not_checked"], id="inspection failed"),
        pytest.param(backup(checked(NO_IDENTITY), kind="import"), "unknown", ["kept_elsewhere"], id="external backup"),
        pytest.param(backup(KUBERNETES, kind="talos"), "unknown", ["kept_elsewhere"], id="Talos by default"),
        pytest.param(backup(TALOS, kind="talos", stored=(f"a{CONFIG}",)), "yes", [], id="Talos"),
        pytest.param(
            backup(KUBERNETES, kind="talos", stored=(f"a{CONFIG}",)),
            "unknown",
            ["not_checked"],
            id="Talos, not compared",
        ),
        pytest.param(
            backup(KUBERNETES, kind="talos", missing=(f"a{CONFIG}",)), "no", ["file_missing"], id="Talos denied"
        ),
        pytest.param(
            backup(TALOS, kind="talos", stored=(f"a{CONFIG}",), missing=(f"b{CONFIG}",)),
            "unknown",
            ["file_missing"],
            id="Talos node down",
        ),
        pytest.param(backup(checked(), missing=("local/etc/a/b",)), "unknown", ["file_missing"], id="unreadable file"),
        pytest.param(backup(checked(), stored=("cp1/a",), missing=("cp2/a",)), "yes", [], id="another node has it"),
        pytest.param(
            replace(backup(checked()), control_plane_files_failure=FAILURE),
            "unknown",
            ["files_unreadable"],
            id="no access",
        ),
        pytest.param(
            replace(backup(checked()), locations=(SnapshotLocation("disk"),)),
            "unknown",
            ["store_location"],
            id="not copied yet",
        ),
    ],
)
def test_answer(source: Snapshot, answer: str, codes: list[str]) -> None:
    status = evaluate_reprovision(source, remote_stores=REMOTE)

    assert status.answer == answer
    assert [reason.code for reason in status.reasons] == [f"rebuild.{code}" for code in codes]


@pytest.mark.parametrize(
    ("settings", "is_remote"),
    [
        ({"s3": {"bucket": "backups"}}, True),
        ({"s3": {"bucket": "backups", "endpoint": "https://s3.example.com"}}, True),
        ({"s3": {"bucket": "backups", "endpoint": "http://minio.storage.svc:9000"}}, False),
        ({"s3": {"bucket": "backups", "endpoint": "http://127.0.0.1:9000"}}, False),
        ({"directory": {"path": "/var/backups"}}, False),
    ],
)
def test_stores_that_may_be_lost_with_the_machines(settings: dict[str, object], is_remote: bool) -> None:
    stores = remote_stores(Target(store=StoreSection.model_validate({"name": "main", **settings})))

    answer = evaluate_reprovision(backup(PLAIN_ETCD), remote_stores=stores).answer

    assert answer is (ReprovisionAnswer.YES if is_remote else ReprovisionAnswer.UNKNOWN)


@pytest.mark.parametrize(
    ("paths", "mounts"),
    [
        (("/etc/haproxy/a.cfg", "/etc/haproxy/tls/b.pem", "/etc/kubernetes/c.yaml"), ["/etc/haproxy"]),
        (("/etc/audit.yaml", "/etc/balancer"), ["/etc"]),
        (("/srv/balancer", "/var/lib/oidc.pem"), ["/srv/balancer", "/var/lib/oidc.pem"]),
    ],
)
def test_a_missing_file_is_reported_with_the_helm_values_that_mount_it(
    paths: tuple[str, ...], mounts: list[str]
) -> None:
    problem = ReprovisionProblem(code="rebuild.file_missing", summary="missing", paths=paths)

    [reason] = evaluate_reprovision(backup(checked(problem)), remote_stores=REMOTE).reasons

    assert yaml.safe_load(hint_commands(reason.next_step)[0]) == {"kubeadmHostPaths": mounts}


def facts_of(*snapshots: Snapshot) -> ReadinessFacts:
    settings = ReadinessSettings(remote_stores=REMOTE)
    return readiness_facts(catalog_of(*snapshots), now=NOW, settings=settings)


@pytest.mark.parametrize(
    ("facts", "answer"),
    [
        pytest.param(facts_of(), "no", id="no snapshot"),
        pytest.param(replace(facts_of(backup(checked())), store_failure=FAILURE), "unknown", id="store unreachable"),
        pytest.param(
            replace(facts_of(backup(checked())), node_access=(NodeAccess("cp1", "ssh", FAILURE),)),
            "yes",
            id="nodes already lost",
        ),
    ],
)
def test_readiness_needs_a_restorable_snapshot_but_no_node(facts: ReadinessFacts, answer: str) -> None:
    assert evaluate_readiness(facts).reprovision.answer == answer


def test_the_answer_does_not_change_the_readiness_verdict() -> None:
    complete = evaluate_readiness(facts_of(backup(checked())))
    incomplete = evaluate_readiness(facts_of(backup(checked(NO_IDENTITY))))

    assert (complete.reprovision.answer, incomplete.reprovision.answer) == ("yes", "no")
    assert complete.reasons == incomplete.reasons


@pytest.mark.parametrize("code", ReprovisionCode)
@pytest.mark.parametrize("path", ["/etc/kubernetes/audit.yaml", "/srv/audit.yaml"])
@pytest.mark.parametrize("kind", ["etcd", "talos"])
def test_every_reason_has_one_next_step(code: ReprovisionCode, path: str, kind: str) -> None:
    expects = TALOS.replace(reprovision=(ReprovisionProblem(code=code, summary="a problem", paths=(path,)),))

    reasons = evaluate_reprovision(
        backup(expects, kind=kind, stored=(f"a{CONFIG}",)), remote_stores=frozenset()
    ).reasons

    assert code in {reason.code for reason in reasons}
    for reason in reasons:
        assert_one_next_step(reason)
