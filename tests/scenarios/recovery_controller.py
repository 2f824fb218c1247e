"""An EtcdRecovery `night` over the nodes of RecoveryHarness, which are pods here. Each `settle` is a new process."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from prometheus_client import CollectorRegistry

from builders.recovery import RecoveryHarness
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.config.layers import resolve_all
from etcd_dr.config.load import parse_config
from etcd_dr.config.model import KubernetesSection
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.operator.recovery_fields import RecoveryResourceDetails, RecoverySpec
from etcd_dr.domain.operator.recovery_requests import details_of, spec_of
from etcd_dr.domain.operator.requests import RequestKind, RequestResource, RequestSpec
from etcd_dr.domain.recovery.assessment import Assessment, AssessmentInput, UserDeclaration
from etcd_dr.domain.recovery.candidate import Candidate, PlanOptions
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import IdentityMissing
from etcd_dr.operator.metrics import REQUEST_COUNTERS, Counters
from etcd_dr.operator.recoveries import RecoveryController
from etcd_dr.operator.requests import RequestDependencies
from etcd_dr.operator.status import StatusBoard
from etcd_dr.ports.context import Context
from etcd_dr.ports.operator import Term
from etcd_dr.wiring.session import ConfiguredSessionDependencies
from etcd_dr.workflows.recovery.execution import RecoveryPorts
from etcd_dr.workflows.recovery.plan import AssessmentResult, propose_recovery
from etcd_dr.workflows.recovery.session import RecoveryChoice, RecoveryOverview, RecoverySession
from fakes.leadership import FakeLeadership
from fakes.request_api import FakeRequestApi
from fakes.until import until

_CONFIG = """
clusters: [{name: prod, store: s, etcd: {endpoints: "http://m1.example:2379"}}]
stores: [{name: s, directory: {path: /nowhere}}]
encryption: {enabled: false}
"""


@dataclass(frozen=True, kw_only=True)
class WorldSession(RecoverySession):
    world: RequestedRecovery

    def assess(self, choice: RecoveryChoice) -> RecoveryOverview:
        survey = self._assess_cluster(choice.statements)
        key_error = IdentityMissing(self.world.key_problem) if self.world.key_problem else None
        return RecoveryOverview(survey, propose_recovery(survey, options=choice.options), key_error=key_error)

    def plan(self, overview: RecoveryOverview, options: PlanOptions, chosen: Candidate | None = None) -> Plan:
        self.world.plan = RecoverySession.plan(self, overview, options)
        return self.world.plan

    def ports(self) -> RecoveryPorts:
        ports = self.world.recovery_ports(state=self.world.volume)
        return replace(ports, tools=replace(ports.tools, context=self.context))

    def _assess_cluster(self, statements: Mapping[str, UserDeclaration], trusting: object = None) -> AssessmentResult:
        now, world = self.context.clock.now(), self.world
        world.happens("look")
        gathered = AssessmentInput("prod", "pods", now, Observation(now, ()), (), ProbeResult(world.catalog))
        return AssessmentResult(world.assessment(), gathered)


class RequestedRecovery(RecoveryHarness):
    """`seen` are fields that an assessment has instead. `volume` names the state directory."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.plane.platform, self.volume, self.key_problem = "pods", "volume", ""
        self.api: Any = FakeRequestApi(self.clock)
        self.seen: dict[str, object] = {}
        self.orders: dict[str, Any] = {}
        self.processes = 0
        for node in self.plane.nodes:
            node.on_start = lambda started, act=node.on_start: (act(started), self.happens("start"))

    def assessment(self) -> Assessment:
        return replace(super().assessment(), **{"platform": "pods", **self.seen})

    def happens(self, what: str) -> None:
        self.orders.pop(what, lambda: None)()

    def create(self, cluster: str = "prod", **words: object) -> None:
        self.api.create(RequestSpec(RequestKind.RECOVERY, cluster, "night"))
        self.say(**words)

    def say(self, **words: object) -> None:
        """Merge words into the spec."""
        spec = {name: each for name, each in (spec_of(self.request).model_dump() | words).items() if each is not None}
        self.api.replace_as_it_is(replace(self.request, recovery_spec=RecoverySpec.model_validate(spec)))

    def paste(self, text: str = "", *, nth: int = 0) -> None:
        """Do what a `kubectl patch` of the next step says, and let the operator answer."""
        command = re.findall(r"kubectl .*'", text or self.answer.next_step)[nth]
        self.say(**json.loads(shlex.split(command)[-1])["spec"])
        self.settle()

    def settle(self) -> None:
        """Let a new process make its rounds until nothing changes."""
        self.processes += 1
        self.ending = CancellationSwitch()
        parts = RequestDependencies(
            section=KubernetesSection(),
            api=self.api,
            context=self.context,
            holder=f"pod-{self.processes}",
            controllers=dict.fromkeys(("prod", "kubeadm")),
            board=StatusBoard([]),
            leadership=FakeLeadership(term=Term("prod", self.ending, self.ending)),
            metrics=Counters(CollectorRegistry(), REQUEST_COUNTERS),
        )
        self.controller, version = RecoveryController(parts, {"prod": self._session}), ""
        while version != (version := self.hear()):
            self.controller.reconcile("")
            self.controller.reconcile("prod")

    def hear(self) -> str:
        self.controller.watch._apply(self.request, is_deleted=False)
        return self.request.version

    def pod_ends_at(self, what: str) -> None:
        def end() -> None:
            self.ending.cancel("SIGTERM")
            until(lambda: self.session.context.cancellation.is_cancelled)

        self.orders[what] = end

    def aborted_at(self, what: str) -> None:
        self.orders[what] = lambda: (self.say(abort=True), self.hear())

    @contextmanager
    def _session(self, context: Context) -> Iterator[RecoverySession]:
        [target], state = resolve_all(parse_config(_CONFIG, {}, subject="test")), self.directory / self.volume
        self.session = WorldSession(
            target,
            self.layout.cluster,
            self.archive.with_context(context),
            self.plane,
            context,
            state,
            world=self,
            dependencies=ConfiguredSessionDependencies(),
        )
        yield self.session

    @property
    def request(self) -> RequestResource:
        [found] = self.api.list(RequestKind.RECOVERY).requests
        return found

    @property
    def answer(self) -> RecoveryResourceDetails:
        return details_of(self.request)

    @property
    def stands(self) -> str:
        """The phase, and the code of an error."""
        return " ".join(filter(None, (self.request.phase, self.request.failure and self.request.failure.code)))
