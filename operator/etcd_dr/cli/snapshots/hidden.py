"""The `snapshot list` warning about snapshots that are hidden by delete markers."""

from __future__ import annotations

from etcd_dr.cli.output import STYLE_OF, Page, hint_block
from etcd_dr.cli.run import Run
from etcd_dr.documents.snapshot_list import HiddenWarningDocument
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.hidden_findings import judge_hidden
from etcd_dr.domain.snapshots.judgement import Judgement


def hidden_page(invocation: Run, catalogue: Catalogue) -> Page:
    """Yield a warning if snapshots are hidden, or if that cannot be checked."""
    if (finding := _find(catalogue)) is not None:
        yield f"warning: {finding.summary}", STYLE_OF[finding.severity]
        yield hint_block(invocation.paste.completed(finding.next_step), label="  next: ")


def hidden_document(invocation: Run, catalogue: Catalogue) -> HiddenWarningDocument | None:
    """Return the JSON form of the hidden-snapshot warning, or None if there is no warning."""
    if (finding := _find(catalogue)) is None:
        return None
    next_step = invocation.paste.completed(finding.next_step)
    return HiddenWarningDocument(code=finding.code, summary=finding.summary, next_step=next_step)


def _find(catalogue: Catalogue) -> Judgement | None:
    if not catalogue.hidden and catalogue.hidden_check_failure is None:
        return None
    return judge_hidden(catalogue)
