"""The Kubernetes version of a snapshot, and the plans for nodes that run another version.

tests/real/test_kubeadm_rollback.py runs such plans.
"""

from __future__ import annotations

import io
from collections.abc import Mapping
from dataclasses import replace
from datetime import timedelta

import pytest

from builders.kubeadm_files import MANIFESTS, as_control_plane_files
from builders.recovery import NODES, RecoveryHarness
from builders.upgrade import ETCD, NEW, OLD, cluster_objects, manifests, node_object
from etcd_dr.adapters.kubeadm.manifest import describe_pod
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.cli.output import Screen, render_to_string
from etcd_dr.cli.recovery.pages import plan_page
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.kubeadm.steps import InitControlPlane, SwitchManifests, VerifyVersions
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.nodes.expectations import ControlPlaneFacts, Expectations, ReprovisionProblem
from etcd_dr.domain.nodes.installation import KUBELET_CONFIG_FILE, UpgradeBackup
from etcd_dr.domain.nodes.report import NodeReport, UnitState
from etcd_dr.domain.platforms import KUBEADM
from etcd_dr.domain.recovery.assessment import AssessmentInput, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.checks.blockers import check_environment, check_findings
from etcd_dr.domain.recovery.checks.platform import needs_by_node
from etcd_dr.domain.recovery.checks.version_plan import with_version_choice
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planned_undo import PlannedUndo
from etcd_dr.domain.retention.policy import RetentionPolicy, decide_retention
from etcd_dr.domain.snapshots.selection import AtTime, parse_selector
from etcd_dr.domain.snapshots.version_changes import with_manifest_versions
from etcd_dr.errors import NodeFault, NothingPossible, StepFailed
from etcd_dr.hints import hint_commands
from etcd_dr.ports.control_plane import POD_NOT_STARTED
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.kubeadm.checks import KubeadmChecks
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult
from etcd_dr.workflows.recovery.planning.log_reader import RecoveryLogReader
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor, plan_recovery, propose_recovery, read_log
from etcd_dr.workflows.recovery.planning.version_survey import compare_versions
from etcd_dr.workflows.snapshots.key_files import KeyFiles
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from fakes.catalog import catalog_of, daily_snapshots, with_manifest
from fakes.changes import RecordedLog


def all_at(version: str) -> dict[str, str]:
    return dict.fromkeys(NODES, version)


HALFWAY = all_at(OLD) | {"cp1": NEW}


def write(recovery: RecoveryHarness, objects: Mapping[bytes, bytes]) -> None:
    for key, value in objects.items():
        recovery.database.put(key, value)


def save(recovery: RecoveryHarness, objects: Mapping[bytes, bytes]) -> None:
    write(recovery, objects)
    recovery.save_snapshot(recovery.database)


def install(recovery: RecoveryHarness, versions: Mapping[str, str]) -> None:
    for name, version in versions.items():
        node = recovery.control_plane.node(name)
        node.files |= manifests(name, version) | {f"/etc/scheduler/{name}.conf": b"edited"}
        node.kubelet_version = version


def with_static_pods(member: MemberAssessment, files: Mapping[str, bytes]) -> MemberAssessment:
    bodies = {path.rpartition("/")[2]: body for path, body in files.items() if path.startswith(MANIFESTS)}
    pods = ProbeResult(tuple(describe_pod(file, body) for file, body in bodies.items()))
    report = replace(member.node_state.value, manifests=pods, manifests_dir=MANIFESTS, controlled_manifests=(*bodies,))
    return replace(member, node_state=ProbeResult(report))


def as_serving(member: MemberAssessment) -> MemberAssessment:
    state = ProbeResult(replace(member.node_state.value, is_apiserver_running=True))
    return replace(
        member, verdict=MemberVerdict.HEALTHY, is_live=True, endpoint=member.client_urls[0], node_state=state
    )


def plan_restore(recovery: RecoveryHarness, *, catalog=None, is_serving: bool = False, **flags) -> Plan:
    options = PlanOptions(method=RecoveryMethod.RESTORE, **flags)
    now = recovery.clock.now()
    assessment = recovery.assessment()
    members = tuple(with_static_pods(m, recovery.control_plane.node(m.node).files) for m in assessment.members)
    stored = {
        "catalog": ProbeResult(catalog or recovery.catalog),
        "log": ProbeResult(read_change_log(recovery.archive)),
    }
    inputs = AssessmentInput("prod", KUBEADM, now, Observation(now, ()), **stored)
    result = AssessmentResult(replace(assessment, members=members), inputs)
    log = read_log(result, RecoveryLogReader(recovery.archive, lambda: recovery.decoder), options=options)
    candidates = propose_recovery(result, options=options, log_reading=log)
    plan = plan_recovery(result, candidates, author=PlanAuthor("me", "0", recovery.context), options=options)
    if is_serving:
        serving = tuple(map(as_serving, members))
        result = replace(result, assessment=replace(assessment, members=serving, quorum=QuorumStatus.HELD))
    comparison = compare_versions(plan, result, recovery.recovery_ports, KubeadmChecks().compare_versions)
    return with_version_choice(plan, comparison, options, inputs.snapshots)


def differences(plan: Plan) -> dict:
    return {difference.code: difference for difference in plan.surroundings}


def failed_checks(plan: Plan) -> list[str]:
    return [check.code for check in check_environment(plan) if check.severity is Severity.CRITICAL]


def downgrade_kubelets(recovery: RecoveryHarness) -> None:
    for name in NODES:
        recovery.control_plane.node(name).kubelet_version = OLD


@pytest.fixture
def upgraded(recovery: RecoveryHarness) -> RecoveryHarness:
    """A snapshot of the old version, and an upgrade that has stopped after the first node."""
    save(recovery, cluster_objects(all_at(OLD)))
    install(recovery, HALFWAY)
    return recovery


class TestUndo:
    """The undone recovery has returned the control plane to the old version."""

    @pytest.fixture
    def flags(self, recovery: RecoveryHarness) -> dict:
        undo = PlannedUndo(recovery_id="r1", discarded_at=recovery.clock.now(), has_changed_version=True)
        return {"undo": undo, "match_snapshot_version": True}

    def test_installs_the_newer_version_again(self, recovery: RecoveryHarness, flags: dict) -> None:
        save(recovery, cluster_objects(all_at(NEW)))
        install(recovery, all_at(OLD))
        source = recovery.snapshot.manifest.source.replace(etcd_version="3.6.5")

        plan = plan_restore(recovery, catalog=catalog_of(with_manifest(recovery.snapshot, source=source)), **flags)

        assert {step.node: step.version for step in plan.steps if isinstance(step, SwitchManifests)} == all_at(NEW)
        assert failed_checks(plan) == []

    def test_restores_only_the_data_if_the_upgrade_was_repeated(self, recovery: RecoveryHarness, flags: dict) -> None:
        save(recovery, cluster_objects(all_at(NEW)))
        install(recovery, all_at(NEW))

        assert not [step for step in plan_restore(recovery, **flags).steps if isinstance(step, SwitchManifests)]

    def test_stops_if_the_version_cannot_be_installed(self, recovery: RecoveryHarness, flags: dict) -> None:
        save(recovery, cluster_objects(HALFWAY))
        install(recovery, all_at(OLD))

        with pytest.raises(NothingPossible) as raised:
            plan_restore(recovery, **flags)

        assert "middle of an upgrade" in raised.value.next_step
        assert "--match-snapshot-version" not in raised.value.next_step


class TestSnapshots:
    @pytest.mark.parametrize(
        ("objects", "expected"),
        [
            pytest.param(cluster_objects(all_at(NEW), configured=OLD), (NEW,), id="mirror pods"),
            pytest.param(cluster_objects(HALFWAY), (OLD, NEW), id="halfway"),
            pytest.param(cluster_objects({}, configured=OLD), (OLD,), id="only kubeadm's settings"),
            pytest.param(node_object("cp1", f"{NEW}+k3s1") | node_object("agent", f"{OLD}+k3s1"), (NEW,), id="k3s"),
            pytest.param(node_object("cp1", OLD), (), id="only a kubelet"),
            pytest.param(cluster_objects({}, configured="1.33.4;reboot"), (), id="invalid"),
        ],
    )
    def test_version_comes_from_the_data(self, recovery: RecoveryHarness, objects: dict, expected: tuple) -> None:
        save(recovery, objects)

        assert recovery.catalog.newest.summary.kubernetes_versions == expected

    def test_manifest_reveals_a_version_that_the_data_does_not_show_yet(self) -> None:
        expects = with_manifest_versions(
            Expectations(kubernetes_versions=(OLD,)), as_control_plane_files(manifests("cp1", NEW))
        )

        assert expects.kubernetes_versions == (OLD, NEW)

    @pytest.mark.parametrize(
        ("running", "configured", "has_conflict"),
        [
            (all_at(OLD), OLD, False),
            (all_at(OLD), "1.33.1", False),
            (HALFWAY, NEW, True),
            (all_at(OLD), "1.32.0", True),
        ],
    )
    def test_mixed_minor_versions_prevent_reprovisioning(self, recovery, running, configured, has_conflict) -> None:
        save(recovery, cluster_objects(running, configured=configured))
        recovery.start_members()
        dependencies = replace(recovery.ports, key_files=KeyFiles(read_keys))

        result = take_snapshot(TakeSnapshotRequest(reason="on-demand", taken_by="test"), dependencies=dependencies)

        failures = [problem.code for problem in result.snapshot.expects.reprovision if not problem.is_unknown]
        assert ("rebuild.version_conflict" in failures) is has_conflict

    @pytest.mark.parametrize(("last_day", "kept_days"), [("02-02", [3, 4]), ("02-03", [4]), ("02-04", [])])
    def test_retention_keeps_the_last_snapshot_of_each_version_for_30_days(self, last_day, kept_days) -> None:
        from_earlier_release = Expectations(control_plane=ControlPlaneFacts(kubernetes_version="1.33"))
        records = [from_earlier_release] + [
            Expectations(kubernetes_versions=versions) for versions in [(OLD,), (OLD,), (OLD, NEW), *[(NEW,)] * 40]
        ]
        days = daily_snapshots("2026-01-01", f"2026-{last_day}")
        snapshots = [with_manifest(day, expects=record) for day, record in zip(days, records, strict=False)]

        for _ in range(2):  # The result must not depend on the snapshots that the first run removes.
            plan = decide_retention(catalog_of(*snapshots), RetentionPolicy(keep_last=1), now=days[-1].taken_at)
            snapshots = [decision.snapshot for decision in plan.kept]

            assert [snapshot.taken_at.day for snapshot in snapshots[:-1]] == kept_days
        for decision in plan.kept[:-1]:
            assert f"kept until 2026-02-0{decision.snapshot.taken_at.day - 1}" in str(decision.reasons)


class TestDataOnly:
    def test_same_version_needs_no_warning_and_no_download(self, upgraded: RecoveryHarness) -> None:
        install(upgraded, all_at(OLD))
        upgraded.recovery_ports = lambda: pytest.fail("the plan must not need the data")

        assert plan_restore(upgraded).surroundings == ()

    @pytest.mark.parametrize("running", [HALFWAY, all_at(NEW), all_at("1.33.9")])
    def test_warns_and_explains_how_to_repeat_the_upgrade(self, upgraded: RecoveryHarness, running: dict) -> None:
        install(upgraded, running)

        plan = plan_restore(upgraded)

        [difference] = plan.surroundings
        assert difference.hinders
        assert "--match-snapshot-version" in difference.before
        assert f"kubeadm upgrade apply v{running['cp1']}" in hint_commands(difference.after)
        assert not any(isinstance(step, SwitchManifests) for step in plan.steps)

    @pytest.mark.parametrize("version", ["1.32.9", "1.35.0"])
    def test_unsupported_skew_on_one_node_needs_a_flag(self, upgraded: RecoveryHarness, version: str) -> None:
        install(upgraded, {"cp3": version})

        with pytest.raises(NothingPossible, match=version):
            plan_restore(upgraded)
        assert differences(plan_restore(upgraded, allow_version_mismatch=True))["kubernetes.version"].hinders

    def test_reads_the_version_of_an_old_snapshot_from_its_data(self, upgraded: RecoveryHarness) -> None:
        catalog = catalog_of(with_manifest(upgraded.snapshot, expects=None))

        assert f"from Kubernetes {OLD}" in plan_restore(upgraded, catalog=catalog).surroundings[0].summary

    def test_version_of_a_point_in_time_includes_the_change_log(self, upgraded: RecoveryHarness) -> None:
        start = upgraded.snapshot.taken_at
        log = RecordedLog(upgraded.archive, upgraded.snapshot, upgraded.database, encoder=upgraded.encoder)
        for minute, objects in enumerate([{b"/before": b""}, cluster_objects(all_at(NEW))], start=1):
            write(upgraded, objects)
            log.receive_changes(at=start + timedelta(minutes=minute))
            log.store(until=start + timedelta(minutes=minute, seconds=30))
        upgraded.clock.advance(160)
        install(upgraded, all_at(NEW))

        assert plan_restore(upgraded).surroundings == ()
        assert "kubernetes.version" in differences(
            plan_restore(upgraded, selector=AtTime(start + timedelta(seconds=70)))
        )

    def test_other_platform_is_compared_with_the_newest_snapshot(self, recovery: RecoveryHarness) -> None:
        save(recovery, cluster_objects(all_at(OLD)))
        old = parse_selector(str(recovery.snapshot.id))
        save(recovery, cluster_objects(all_at(NEW)))

        [difference] = plan_restore(recovery, selector=old).surroundings

        assert f"{NEW} (according to snapshot {recovery.snapshot.id})" in difference.summary
        assert "your installer" in difference.before


class TestMatchingTheVersion:
    def test_switches_only_upgraded_nodes_while_they_are_stopped(self, upgraded: RecoveryHarness) -> None:
        plan = plan_restore(upgraded, match_snapshot_version=True)

        order = ["stage-manifests", "fence-writers", "stop-etcd", "switch-manifests", "start-etcd", "verify-versions"]
        phases = {step.phase: step.kind for step in plan.steps if step.node == "cp1" and step.kind in order}
        assert list(phases.values()) == order
        assert [step.kind for step in plan.steps if step.phase > max(phases)] == ["take-snapshot"]
        assert [step.node for step in plan.steps if isinstance(step, SwitchManifests)] == ["cp1"]
        tags = {image.rpartition(":")[2] for image in needs_by_node(plan.steps, plan.platform)["cp1"].images}
        assert tags == {f"v{OLD}", "3.5.21-0"}
        assert Plan.model_validate_json(plan.model_dump_json()).digest == plan.digest

    def test_lists_newer_kubelets_and_those_that_cannot_be_checked(self, upgraded: RecoveryHarness) -> None:
        summary = differences(plan_restore(upgraded, match_snapshot_version=True))["kubelet.newer"].summary

        assert summary.endswith(f": {NEW} (cp1) and unknown version (worker)")

    @pytest.mark.parametrize(("ignored_checks", "count"), [((), 0), (("kubelet.newer",), 1)])
    def test_plan_omits_the_advice_of_the_error_and_the_result(self, upgraded, ignored_checks, count) -> None:
        plan = plan_restore(upgraded, match_snapshot_version=True, ignored_checks=ignored_checks)

        screen = render_to_string(Screen(io.StringIO()), plan_page(plan, is_preview=False))

        assert "newer than kube-apiserver" in screen
        assert screen.count("apt-get install") == count

    def test_newer_kubelet_blocks_until_it_is_downgraded_or_ignored(self, upgraded: RecoveryHarness) -> None:
        blocked = plan_restore(upgraded, match_snapshot_version=True)
        ignored = plan_restore(upgraded, match_snapshot_version=True, ignored_checks=("kubelet.newer",))
        downgrade_kubelets(upgraded)

        assert failed_checks(blocked) == ["kubelet.newer"]
        commands = " ".join(hint_commands(differences(blocked)["kubelet.newer"].before))
        assert f"'kubelet={OLD}-*'" in commands
        assert "kubectl" not in commands  # No API server is running.
        assert failed_checks(ignored) == []
        assert "--delete-emptydir-data" in differences(ignored)["kubelet.version"].after
        assert failed_checks(plan_restore(upgraded, match_snapshot_version=True)) == []

    @pytest.mark.parametrize(
        ("version", "ready", "codes"),
        [(NEW, "True", {"kubelet.newer"}), (NEW, "Unknown", {"kubelet.version"}), (OLD, "True", set())],
    )
    def test_newer_worker_blocks_only_while_it_reports(self, upgraded: RecoveryHarness, version, ready, codes) -> None:
        downgrade_kubelets(upgraded)
        write(upgraded, node_object("worker", version, ready=ready))
        upgraded.cluster.set_history(upgraded.database)
        upgraded.cluster.live_keys[b"/registry/minions/worker"] = 1
        upgraded.start_members()

        plan = plan_restore(upgraded, match_snapshot_version=True, is_serving=True)

        assert differences(plan).keys() == {"kubernetes.version", *codes}

    def test_stops_nothing_while_a_kubelet_is_newer(self, upgraded: RecoveryHarness) -> None:
        plan = plan_restore(upgraded, match_snapshot_version=True).model_copy(update={"surroundings": ()})

        error = upgraded.run_expecting_failure(plan)

        assert f"kubelet {NEW}" in error.message
        assert upgraded.node_calls.isdisjoint({"fence_writers", "stop_etcd"})

    @pytest.mark.parametrize(
        ("before", "running"),
        [
            pytest.param({"cp3": "1.33.1"}, NEW, id="different patch versions"),
            pytest.param({"cp3": "1.33.1"}, OLD, id="patch upgrade of one node"),
            pytest.param({"cp9": "1.33.1"}, NEW, id="dead node with another patch version"),
            pytest.param({"cp9": "1.32.0"}, NEW, id="dead node with an older minor version"),
        ],
    )
    def test_each_node_returns_to_its_own_version(self, recovery: RecoveryHarness, before, running) -> None:
        save(recovery, cluster_objects(all_at(OLD) | before))
        install(recovery, all_at(running))

        plan = plan_restore(recovery, match_snapshot_version=True)

        verified = {s.node: s.versions["kube-apiserver"] for s in plan.steps if isinstance(s, VerifyVersions)}
        assert verified == {node: before.get(node, OLD) for node in NODES}

    def test_refuses_data_that_a_lost_node_has_served_with_a_newer_version(self, recovery: RecoveryHarness) -> None:
        save(recovery, cluster_objects(all_at(OLD) | {"cp9": NEW}))
        install(recovery, all_at(NEW))

        with pytest.raises(NothingPossible) as raised:
            plan_restore(recovery, match_snapshot_version=True)

        assert "middle of an upgrade" in raised.value.next_step

    def test_lists_the_kubelet_settings_that_kubeadm_has_changed(self, upgraded: RecoveryHarness) -> None:
        node = upgraded.control_plane.node("cp1")
        node.upgrade_backups = [UpgradeBackup("/backup/config.yaml", upgraded.clock.now(), b"maxPods: 200\nport: 1")]
        node.files[KUBELET_CONFIG_FILE] = b"featureGates: {New: true}\nport: 1\ncontainerRuntimeEndpoint: unix:///cri"

        summary = differences(plan_restore(upgraded, match_snapshot_version=True))["kubelet.configuration"].summary

        assert summary.endswith(": featureGates, maxPods (cp1)")

    def test_refuses_if_a_file_of_the_old_manifests_is_missing(self, upgraded: RecoveryHarness) -> None:
        del upgraded.control_plane.node("cp1").files["/etc/scheduler/cp1.conf"]

        with pytest.raises(NothingPossible) as raised:
            plan_restore(upgraded, match_snapshot_version=True)

        assert "/etc/scheduler/cp1.conf" in raised.value.next_step

    @pytest.mark.parametrize("newest", [HALFWAY, all_at(NEW)])
    def test_names_the_right_snapshot_if_the_newest_is_too_recent(self, upgraded: RecoveryHarness, newest) -> None:
        before = upgraded.snapshot.id
        save(upgraded, cluster_objects(newest))
        install(upgraded, all_at(NEW))

        with pytest.raises(NothingPossible) as raised:
            plan_restore(upgraded, match_snapshot_version=True)

        assert f"etcd-dr restore {before} " in raised.value.next_step

    def test_stops_nothing_if_the_upgrade_has_continued_since_the_plan(self, upgraded: RecoveryHarness) -> None:
        downgrade_kubelets(upgraded)
        plan = plan_restore(upgraded, match_snapshot_version=True)
        upgraded.control_plane.node("cp2").files[ETCD] = manifests("cp2", NEW)[ETCD]

        error = upgraded.run_expecting_failure(plan)

        assert error.context["step"].endswith("stage-manifests-cp2")
        assert upgraded.node_calls.isdisjoint({"fence_writers", "stop_etcd"})


@pytest.mark.parametrize("verdict", [MemberVerdict.DOWN, MemberVerdict.ANSWERS])
def test_abort_requires_etcd_to_start_only_if_it_worked_before(recovery: RecoveryHarness, verdict) -> None:
    node = recovery.control_plane.node("cp1")
    node.is_running = True
    recovery.verdicts_by_node["cp1"] = verdict
    recovery.run_until_node_fails("place_data")
    node.fail("start_etcd", NodeFault("timed out", context={"reason": POD_NOT_STARTED}))

    if verdict is MemberVerdict.ANSWERS:
        with pytest.raises(StepFailed):
            recovery.abort()
    assert recovery.abort().state is RecoveryState.ABORTED


def test_refuses_to_install_an_older_version_than_the_data(recovery: RecoveryHarness) -> None:
    save(recovery, cluster_objects(all_at(OLD), configured="1.32.0"))
    conflict = ReprovisionProblem(code="rebuild.version_conflict", summary="")
    catalog = catalog_of(
        with_manifest(recovery.snapshot, expects=recovery.snapshot.expects.replace(reprovision=(conflict,)))
    )
    now = recovery.clock.now()
    inputs = AssessmentInput("prod", KUBEADM, now, Observation(now, ()), catalog=ProbeResult(catalog))
    init = InitControlPlane(id="init", phase=99, node="cp1")
    plan = recovery.plan.model_copy(update={"steps": (*recovery.plan.steps, init), "new_machines": {"cp1": "m1"}})
    result = AssessmentResult(recovery.assessment(), inputs)

    comparison = compare_versions(plan, result, recovery.recovery_ports, KubeadmChecks().compare_versions)

    with pytest.raises(NothingPossible, match=r"Kubernetes 1\.32\.0 \(cp1\)"):
        with_version_choice(plan, comparison, PlanOptions(), ())


@pytest.mark.parametrize(
    ("running", "log", "advice"),
    [
        (NEW, "panic", "downgrade-the-kubelets"),
        (OLD, "panic", "restart kubelet"),
        (OLD, "failed to parse kubelet flag: unknown flag: --pod-infra-container-image", "downgrade-the-kubelets"),
        (OLD, "kubelet is configured to not run on a host using cgroup v1", "downgrade-the-kubelets"),
        (
            NEW,
            'could not restore state from checkpoint: delete "/var/lib/kubelet/cpu_manager_state"',
            "mv --backup=numbered /var/lib",
        ),
    ],
)
def test_advice_for_a_crashing_kubelet(upgraded: RecoveryHarness, running: str, log: str, advice: str) -> None:
    install(upgraded, all_at(running))
    plan = plan_restore(upgraded)
    now = upgraded.clock.now()
    node = NodeReport(
        "cp1",
        kubelet=UnitState("kubelet.service", exists=True, active="activating"),
        kubelet_log=(log,),
        addresses=None,
    )
    findings = evaluate(HostsObservation(now, platform="static-pod", nodes=(node,)))

    checks = check_findings(plan, node, needs_by_node(plan.steps, "static-pod")["cp1"], findings, now=now)

    [check] = [check for check in checks if check.code == "host.kubelet"]
    assert advice in hint_commands(check.next_step)[0]
