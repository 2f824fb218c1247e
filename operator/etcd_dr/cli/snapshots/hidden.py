"""Shows hidden snapshots in the output of `etcd-dr snapshot list`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.cli.output import STYLE_OF, Page, hint_block
from etcd_dr.cli.run import Run
from etcd_dr.domain.snapshots.catalogue import Catalogue

if TYPE_CHECKING:
    from etcd_dr.domain.snapshots.judgement import Judgement


def hidden_page(run: Run, catalogue: Catalogue) -> Page:
    """Yield a warning if snapshots are hidden, or if that cannot be checked."""
    if (finding := _find(catalogue)) is not None:
        yield f"warning: {finding.summary}", STYLE_OF[finding.severity]
        yield hint_block(run.paste.completed(finding.next_step), label="  next: ")


def hidden_document(run: Run, catalogue: Catalogue) -> dict[str, str] | None:
    """Return the same warning for JSON output."""
    if (finding := _find(catalogue)) is None:
        return None
    return {"code": finding.code, "summary": finding.summary, "next_step": run.paste.completed(finding.next_step)}


def _find(catalogue: Catalogue) -> Judgement | None:
    if not catalogue.hidden and catalogue.hidden_check_failure is None:
        return None
    from etcd_dr.domain.snapshots.hidden_findings import judge_hidden

    return judge_hidden(catalogue)
