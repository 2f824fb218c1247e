"""The readiness rule that reveals, before an outage, that a restore would ask for the recipients of its snapshots."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.findings import FindingCode
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.snapshots.recipients import choose_recipients
from etcd_dr.hints import ShellCommand, hint


@rule.readiness(
    FindingCode(
        "key.recipients_unknown",
        "info",
        "No recipient is configured, and no trusted signature confirms those of the newest snapshot. Unless the nodes "
        "or the running cluster confirm them, a restore asks, and `--yes` fails.",
        "Add `--recipient` to your restore command, or sign the snapshots.",
    )
)
def unknown_recipients(facts: ReadinessFacts) -> Iterator[RuleMatch]:
    keys = facts.available_keys
    newest = facts.catalog.newest
    if keys.next_recipients or keys.opaque_identities or newest is None:
        return
    if keys.recipients.isdisjoint(newest.summary.recipients):
        return  # Other rules report the missing key.
    choice = choose_recipients(facts.catalog, keys.recipients, requires_encryption=True)
    if choice.options:
        summary = f"a restore with --yes may need --recipient, because {choice.reason}"
        advice = "If these are the keys in the operator's `encryption.recipients`, add them to your restore command:"
        yield RuleMatch(summary, hint(advice, ShellCommand(f"etcd-dr restore --dry-run{choice.options[0].flags}")))
