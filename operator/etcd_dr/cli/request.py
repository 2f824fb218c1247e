"""The `etcd-dr operator request` commands, which request a snapshot or a drill from the operator through Kubernetes."""

from __future__ import annotations

import re
import shlex
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Page, key_value_table
from etcd_dr.cli.parameters import PATH_TEXT, SECONDS, Option, collect_options, kube_context_option
from etcd_dr.cli.process import home_directory
from etcd_dr.config.model import NAMESPACE_PATTERN
from etcd_dr.documents.operator import OperatorRequestDocument
from etcd_dr.domain.operator.requests import DrillRequestResult, RequestKind, RequestPhase, RequestResource, RequestSpec
from etcd_dr.errors import Busy, RequestFailed, SnapshotVerificationFailed, UsageError
from etcd_dr.hints import ShellCommand, hint, hint_parts
from etcd_dr.wiring.clients import open_request_api
from etcd_dr.workflows.operator_requests import await_request

_REQUEST_PENDING_HINT = hint(
    "The request was not canceled. To check its status, run:", ShellCommand("kubectl get etcd-dr --all-namespaces")
)


@dataclass(frozen=True, kw_only=True)
class RequestOptions:
    """Options for creating the custom resource that sends a request to the operator."""

    name: str = ""
    namespace: str | None = None
    kubeconfig: str | None = None
    kube_context: str | None = None
    wait: bool = True


_resource_options = collect_options(
    "resource",
    RequestOptions,
    click.option(
        "--name", metavar="NAME", default="", show_default="generated", help="Name of the resource to create."
    ),
    click.option(
        "--namespace",
        "-n",
        metavar="NAME",
        show_default="the namespace of the kubeconfig context",
        help="Namespace of the operator.",
    ),
    click.option(
        "--kubeconfig",
        cls=Option,
        type=PATH_TEXT,
        metavar="FILE",
        env="KUBECONFIG",
        help="kubeconfig file for connecting to the API server.",
    ),
    kube_context_option,
    click.option("--wait/--no-wait", default=True, show_default=True, help="Wait for the result."),
)


@click.command("operator request snapshot", cls=Command, when_stopped=_REQUEST_PENDING_HINT)
@click.option("--note", metavar="TEXT", default="", help="Reason to record in the manifest.")
@click.option("--pin", is_flag=True, help="Pin the snapshot, so that the retention policy keeps it.")
@_resource_options
@click.option(
    "--timeout", type=SECONDS, metavar="SECONDS", default=1800, show_default=True, help="Time to wait for the result."
)
@pass_invocation
def snapshot(invocation: Invocation, *, note: str, pin: bool, resource: RequestOptions, timeout: float) -> int:
    """Request a snapshot from the operator.

    Creates an EtcdSnapshot resource. If the kubectl-etcd_dr plugin is on your PATH, you can also run
    `kubectl etcd-dr operator request snapshot`.

    Exit status: 1 if the snapshot failed or is not verified, or 75 if the wait timed out.

    Examples:
      # Request a pinned snapshot and wait for the result
      etcd-dr operator request snapshot --cluster prod --pin --note "before upgrade"
    """
    spec = RequestSpec(
        RequestKind.SNAPSHOT,
        _resolve_cluster_name(invocation),
        resource.name,
        note=note,
        wants_pin=pin,
    )
    return _submit_request(invocation, spec, resource, timeout)


@click.command("operator request drill", cls=Command, when_stopped=_REQUEST_PENDING_HINT)
@click.option(
    "--snapshot",
    metavar="ID",
    default="",
    show_default="selected by the operator",
    help="Snapshot to test: an ID, `latest-verified` or `fresh`.",
)
@_resource_options
@click.option(
    "--timeout", type=SECONDS, metavar="SECONDS", default=3600, show_default=True, help="Time to wait for the result."
)
@pass_invocation
def drill(invocation: Invocation, *, snapshot: str, resource: RequestOptions, timeout: float) -> int:
    """Request a drill from the operator.

    Creates an EtcdDrill resource. By default, the operator tests the latest verified snapshot. If it cannot decrypt that
    snapshot, it takes a new snapshot for the drill.

    Exit status: 1 if the drill could not run or did not pass, or 75 if the wait timed out.

    Examples:
      # Request a drill and wait for the result
      etcd-dr operator request drill --cluster prod

      # Request a drill of a new snapshot without waiting
      etcd-dr operator request drill --cluster prod --snapshot fresh --no-wait
    """
    spec = RequestSpec(RequestKind.DRILL, _resolve_cluster_name(invocation), resource.name, selector=snapshot)
    return _submit_request(invocation, spec, resource, timeout)


def _resolve_cluster_name(invocation: Invocation) -> str:
    name = invocation.options.cluster or invocation.environment.get("ETCD_DR_CLUSTER")
    if name:
        return name
    config = invocation.config()
    names = [cluster.name for cluster in config.clusters] if config is not None else []
    if len(names) != 1:
        raise UsageError(
            "no cluster was specified",
            subject="--cluster",
            next_step="Add --cluster NAME, using the cluster name from the operator's configuration.",
        )
    return names[0]


def _submit_request(invocation: Invocation, spec: RequestSpec, resource: RequestOptions, timeout: float) -> int:
    kubeconfig = resource.kubeconfig
    kube_context = resource.kube_context
    namespace = resource.namespace
    timeout = timeout if resource.wait else 0.0
    if namespace is not None and not re.match(NAMESPACE_PATTERN, namespace):
        raise UsageError(f"{namespace!r} is not a valid namespace name", subject="--namespace")
    if explicit_path := kubeconfig or invocation.environment.get("KUBECONFIG"):
        file = Path(explicit_path)
    else:
        file = home_directory(next_step="Specify a kubeconfig file with --kubeconfig FILE.") / ".kube" / "config"
    context = invocation.context()
    with closing(
        open_request_api(
            context, holder="etcd-dr request", kubeconfig=file, kube_context=kube_context, namespace=namespace
        )
    ) as api:
        created = api.create(spec)
        invocation.note(f"created {created.kind} {created.name}")
        latest = await_request(
            created,
            api=api,
            clock=context.clock,
            seconds=timeout,
            on_change=lambda request: invocation.note(
                f"{request.name}: {request.phase.value if request.phase else 'waiting for an operator'}"
            ),
        )
    document = OperatorRequestDocument.of(latest)
    invocation.print_result(document, _request_page(document))

    kubectl = ["kubectl"]
    for flag, value in (("--kubeconfig", kubeconfig), ("--context", kube_context), ("--namespace", namespace)):
        if value:
            kubectl += [flag, value]
    return _exit_status(latest, waited=timeout > 0, kubectl=shlex.join(kubectl))


def _exit_status(request: RequestResource, *, waited: bool, kubectl: str) -> int:
    if request.failure is not None:
        raise RequestFailed(
            request.failure.message,
            subject=f"{request.kind} {request.name}",
            next_step=wrap_in_kubectl_exec(request.failure.next_step, request, kubectl),
            context={"code": request.failure.code, "phase": request.phase.value if request.phase else ""},
        )
    if request.phase is not RequestPhase.COMPLETED:
        if waited:
            raise Busy(
                "timed out waiting for the request to finish",
                subject=f"{request.kind} {request.name}",
                next_step=hint(
                    f"Check that the operator watches namespace {request.namespace}. If the operator runs in another "
                    "namespace, specify that namespace with --namespace. To see the status of the request, run:",
                    ShellCommand(f"{kubectl} describe {request.kind.value.lower()} {request.name}"),
                ),
            )
        return 0

    result = request.result
    if isinstance(result, DrillRequestResult):
        passed = result.result == "passed"
    else:
        passed = result is not None and result.proven not in ("no", "damaged")
    return 0 if passed else SnapshotVerificationFailed.exit_status


def wrap_in_kubectl_exec(next_step: str, request: RequestResource, kubectl: str) -> str:
    """Return the operator's hint with each etcd-dr command wrapped in `kubectl exec`.

    The commands should run in the operator's pod, because that pod has access to the etcd members, the snapshot store
    and the configured key files.
    """
    pod = request.claimed_by.partition("_")[0]
    parts = hint_parts(next_step)
    for index, part in enumerate(parts):
        if pod and isinstance(part, ShellCommand) and part.text.startswith("etcd-dr "):
            parts[index] = ShellCommand(f"{kubectl} exec {pod} -- {part.text}")
    return hint(*parts)


def _request_page(document: OperatorRequestDocument) -> Page:
    rows = document.to_dict()
    if result := document.snapshot or document.drill:
        rows |= result.to_dict()
    scalars = {key: value for key, value in rows.items() if key not in ("snapshot", "drill", "checks")}
    yield key_value_table((key.replace("_", " "), value) for key, value in scalars.items() if value is not None)
