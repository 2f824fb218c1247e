"""Runs the controller for EtcdRecovery resources against the fake nodes of a RecoveryHarness."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from prometheus_client import CollectorRegistry

from builders.recovery import RecoveryHarness
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.config.layers import resolve_all
from etcd_dr.config.load import parse_config
from etcd_dr.config.model import KubernetesSection
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.operator.recovery_fields import RecoveryResourceDetails
from etcd_dr.domain.operator.recovery_requests import details_of
from etcd_dr.domain.operator.requests import RequestKind, RequestPhase, RequestResource
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.assessment import AssessmentInput, UserDeclaration
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.method_choice import RecoveryChoice
from etcd_dr.errors import IdentityMissing
from etcd_dr.operator.metrics import REQUEST_COUNTERS, Counters
from etcd_dr.operator.recoveries import RecoveryController
from etcd_dr.operator.requests import RequestDependencies
from etcd_dr.operator.status import StatusBoard
from etcd_dr.ports.context import Context
from etcd_dr.ports.operator import RequestApi, Term
from etcd_dr.wiring.recovery_session import ConfiguredRecoverySession
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview
from etcd_dr.workflows.recovery.planning.proposal import propose_recovery
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts
from fakes.control_plane import FakeNode
from fakes.leadership import FakeLeadership
from fakes.polling import eventually

_CONFIG = """
clusters: [{name: prod, store: s, etcd: {endpoints: "http://m1.example:2379"}}]
stores: [{name: s, directory: {path: /nowhere}}]
encryption: {enabled: false}
"""


def spec_patches(hint: str) -> list[dict[str, Any]]:
    """Return the `spec` of each `kubectl patch` command in the hint."""
    return [json.loads(shlex.split(command)[-1])["spec"] for command in re.findall(r"kubectl .*'", hint)]


@dataclass(frozen=True, kw_only=True)
class _HarnessSession(ConfiguredRecoverySession):
    """A session that gets its assessment and its ports from a RecoveryHarness."""

    recovery: RecoveryHarness
    volume_name: str
    key_error: IdentityMissing | None
    on_assessment: Callable[[], None]

    def assess(self, choice: RecoveryChoice) -> RecoveryOverview:
        result = self._assess_cluster(choice.statements)
        return RecoveryOverview(
            result,
            propose_recovery(result, options=choice.options),
            restored_snapshot=self.recovery.snapshot,
            key_error=self.key_error,
        )

    def check_encryption(self, plan: Plan) -> None:
        """Also give the harness each completed plan."""
        super().check_encryption(plan)
        self.recovery.plan = plan

    def toolset(self) -> Any:
        return self.ports().tools

    def ports(self) -> RecoveryPorts:
        ports = self.recovery.recovery_ports(state=self.volume_name)
        return replace(ports, tools=replace(ports.tools, context=self.context))

    def _assess_cluster(self, statements: Mapping[str, UserDeclaration], **_: object) -> AssessmentResult:
        now = self.context.clock.now()
        self.on_assessment()
        inputs = AssessmentInput(
            "prod", get_platform("pods"), now, Observation(now, ()), (), ProbeResult(self.recovery.catalog)
        )
        return AssessmentResult(self.recovery.assessment(), inputs)


class _OneShotHook:
    """Calls a callback at most once, even if parallel recovery steps fire the hook."""

    def __init__(self) -> None:
        self._callbacks: list[Callable[[], object]] = []

    def add(self, callback: Callable[[], object]) -> None:
        self._callbacks.append(callback)

    def fire(self) -> None:
        try:
            callback = self._callbacks.pop()
        except IndexError:
            return
        callback()


class ControllerDriver:
    """Reconciles the only EtcdRecovery in `api`.

    The operator manages two clusters. It can recover `prod`, whose pods are the harness's nodes, but not `kubeadm`.
    """

    def __init__(self, recovery: RecoveryHarness, api: RequestApi) -> None:
        self.api = api
        self.volume_name = "volume"
        """The name of the operator's state directory."""
        self.key_error: IdentityMissing | None = None
        self._recovery = recovery
        self._pod_count = 0
        self._assessment_hook = _OneShotHook()
        self._etcd_start_hook = _OneShotHook()
        recovery.set_platform("pods")
        for node in recovery.control_plane.nodes:
            node.on_start = partial(self._start_member, node.on_start)

    @property
    def request(self) -> RequestResource:
        [request] = self.api.list(RequestKind.RECOVERY).requests
        return request

    @property
    def details(self) -> RecoveryResourceDetails:
        return details_of(self.request)

    def assert_phase(self, phase: RequestPhase, *, error_code: str | None = None) -> None:
        request = self.request
        actual_code = request.failure.code if request.failure else None
        assert request.phase is phase, f"unexpected phase {request.phase}: {request.failure}"
        assert actual_code == error_code, f"unexpected error code {actual_code}"

    def on_next_assessment(self, callback: Callable[[], object]) -> None:
        self._assessment_hook.add(callback)

    def on_next_etcd_start(self, callback: Callable[[], object]) -> None:
        self._etcd_start_hook.add(callback)

    def reconcile(self) -> None:
        """Simulate a new operator pod, and reconcile until the resource stops changing."""
        self._pod_count += 1
        self._shutdown = CancellationSwitch()
        dependencies = RequestDependencies(
            section=KubernetesSection(),
            api=self.api,
            context=self._recovery.context,
            holder=f"pod-{self._pod_count}",
            controllers=dict.fromkeys(("prod", "kubeadm")),
            board=StatusBoard([]),
            leadership=FakeLeadership(term=Term("prod", self._shutdown, self._shutdown)),
            metrics=Counters(CollectorRegistry(), REQUEST_COUNTERS),
        )
        self._controller = RecoveryController(dependencies, {"prod": self._open_session})
        reconciled_version = ""
        while (version := self.send_watch_event()) != reconciled_version:
            self._controller.reconcile("")
            self._controller.reconcile("prod")
            reconciled_version = version

    def send_watch_event(self) -> str:
        """Send the current resource to the controller, and return its resource version."""
        request = self.request
        self._controller.watch._apply(request, is_deleted=False)
        return request.version

    def terminate_pod(self) -> None:
        """Simulate SIGTERM, and wait until the running recovery is canceled."""
        self._shutdown.cancel("SIGTERM")
        eventually(lambda: self.session.context.cancellation.is_cancelled)

    def _start_member(self, start: Callable[[FakeNode], object], node: FakeNode) -> None:
        start(node)
        self._etcd_start_hook.fire()

    @contextmanager
    def _open_session(self, context: Context) -> Iterator[RecoverySession]:
        [target] = resolve_all(parse_config(_CONFIG, {}, subject="test"))
        self.session = _HarnessSession(
            target,
            self._recovery.layout.cluster,
            self._recovery.archive.with_context(context),
            self._recovery.control_plane,
            context,
            self._recovery.directory / self.volume_name,
            recovery=self._recovery,
            volume_name=self.volume_name,
            key_error=self.key_error,
            on_assessment=self._assessment_hook.fire,
        )
        yield self.session
