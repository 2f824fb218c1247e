"""The `snapshot list` warning about hidden snapshots."""

from __future__ import annotations

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import STATUS_STYLES, Page, hint_block
from etcd_dr.documents.snapshot_list import HiddenWarningDocument
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.evaluation import BackupEvaluation
from etcd_dr.domain.snapshots.hidden_findings import evaluate_hidden


def hidden_page(invocation: Invocation, catalog: Catalog) -> Page:
    if (finding := _find_warning(catalog)) is not None:
        yield f"warning: {finding.summary}", STATUS_STYLES[finding.severity]
        yield hint_block(invocation.hints.complete(finding.next_step), label="  next: ")


def hidden_document(invocation: Invocation, catalog: Catalog) -> HiddenWarningDocument | None:
    if (finding := _find_warning(catalog)) is None:
        return None
    next_step = invocation.hints.complete(finding.next_step)
    return HiddenWarningDocument(code=finding.code, summary=finding.summary, next_step=next_step)


def _find_warning(catalog: Catalog) -> BackupEvaluation | None:
    if not catalog.hidden and catalog.hidden_check_failure is None:
        return None
    return evaluate_hidden(catalog)
