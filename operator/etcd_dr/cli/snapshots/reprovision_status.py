"""The answer to whether a backup survives the loss of all machines, as several commands print it."""

from __future__ import annotations

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Page, hint_block, key_value_table
from etcd_dr.domain.health.advice import ShownAdvice
from etcd_dr.domain.readiness.reprovision import ReprovisionAnswer, ReprovisionStatus

_STYLES = {ReprovisionAnswer.YES: "good", ReprovisionAnswer.UNKNOWN: "doubtful", ReprovisionAnswer.NO: "bad"}


def reprovision_headline(status: ReprovisionStatus) -> Page:
    yield (f"survives the loss of all machines: {status.answer}", _STYLES[status.answer])


def reprovision_reasons(invocation: Invocation, status: ReprovisionStatus, *, shown: ShownAdvice | None = None) -> Page:
    """Render the reasons. `shown` has the advice that the screen already contains."""
    shown = shown or ShownAdvice()
    for reason in status.reasons:
        yield [
            "",
            key_value_table([(("MACHINES", _STYLES[ReprovisionAnswer.of(reason.severity)]), reason.summary)]),
            f"  code: {reason.code}",
            hint_block(shown.add(invocation.hints.complete(reason.next_step)), label="  next: "),
        ]
