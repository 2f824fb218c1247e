"""The `etcd-dr status` command, which summarizes the health, the backups and the readiness of each cluster."""

from __future__ import annotations

import click

from etcd_dr.cli.command import NAGIOS_UNKNOWN, Group
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.stop_hints import READ_ONLY_HINT

_OPTIONS_FOR_ALL_CLUSTERS = {"config", "identity", "signer", "output", "log_level", "quiet"}
_SELECTING_VARIABLES = ("ETCD_DR_CLUSTER", "ETCD_DR_STATEFULSET")


@click.group(
    "status", cls=Group, invoke_without_command=True, when_stopped=READ_ONLY_HINT, failure_status=NAGIOS_UNKNOWN
)
@click.option("--verbose", is_flag=True, help="Show every finding and note, with its code and its complete advice.")
@pass_invocation
def status(invocation: Invocation, *, verbose: bool) -> int:
    """Check etcd, the backups, and whether you could recover now.

    Shows the members, the data at risk, and each problem with the next command to run. The command works while etcd or
    the store is down. If several clusters are configured and none is selected, it shows one line for each cluster. The
    subcommands run one part of the check and show its details.

    Exit status: 0 for OK, 1 for warning, 2 for critical, or 3 if an answer is unknown or an error occurred.

    Examples:
      # Check the cluster
      etcd-dr status

      # Show every finding for the cluster prod
      etcd-dr status --cluster prod --verbose
    """
    click_context = click.get_current_context()
    if click_context.invoked_subcommand is not None:
        if verbose:
            click_context.default_map = {click_context.invoked_subcommand: {"verbose": True}}
        return 0
    # Deferred, so that the help and the subcommands load only what they need.
    from etcd_dr.cli.status_facts import collect_statuses
    from etcd_dr.cli.status_output import status_page
    from etcd_dr.documents.status import OverviewDocument
    from etcd_dr.domain.status import worst_status

    invocations = _select_clusters(invocation)
    statuses = collect_statuses(invocations)
    document = OverviewDocument.of(statuses).to_dict()
    document["clusters"] = [
        selected.hints.complete_document(cluster)
        for selected, cluster in zip(invocations, document["clusters"], strict=True)
    ]
    invocation.print_result(document, status_page(invocations, statuses, verbose=verbose))
    return worst_status(statuses).severity.exit_status


def _select_clusters(invocation: Invocation) -> list[Invocation]:
    """Return an invocation for each configured cluster, unless an option or a variable refers to a single cluster."""
    config = invocation.config()
    is_selected = not invocation.options.specified().keys() <= _OPTIONS_FOR_ALL_CLUSTERS or any(
        invocation.environment.get(variable) for variable in _SELECTING_VARIABLES
    )
    if is_selected or config is None or len(config.clusters) < 2:
        return [invocation]
    return [invocation.with_cluster(cluster.name) for cluster in config.clusters]
