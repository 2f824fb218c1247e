"""The pages and prompts of `restore` and `recover run`. `workflows/recovery/restore.py` decides when each one is due.

The recovery does not start until the user types the cluster name and the short plan digest, which ensures that the user
has seen the plan.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from datetime import datetime
from itertools import groupby
from pathlib import Path

from etcd_dr.cli.output import PageElement, draw, hint_block
from etcd_dr.cli.platforms import platform_cli
from etcd_dr.cli.recovery.pages import (
    as_sentence,
    assessment_page,
    assessment_sentences,
    candidate_page,
    complete_hints,
    consequences_page,
    diagnostic_steps_list,
    loss_block,
    method_title,
    plan_page,
    plan_summary_lines,
    quorum_lines,
    warning_blocks,
    without_node_errors,
)
from etcd_dr.cli.recovery.progress import show_progress
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.snapshots.parameters import RestorePointOptions
from etcd_dr.cli.snapshots.selection import parse_choice
from etcd_dr.cli.wait_notices import WaitNotices
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, UserDeclaration
from etcd_dr.domain.recovery.candidate import ROUTINE_REASONS, Ambiguity, Candidate, RestoreAlternative
from etcd_dr.domain.recovery.checks.blockers import ignorable_checks
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.checks.version_advice import MATCH_VERSION_FLAG, describe_difference, describe_rollback
from etcd_dr.domain.recovery.checks.version_comparison import VersionComparison
from etcd_dr.domain.recovery.lost_machines import machines_to_confirm, power_off_consents, power_off_statement
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.method_choice import undeclared_members
from etcd_dr.domain.recovery.steps import ManualStep
from etcd_dr.domain.snapshots.recipients import RecipientChoice, RecipientOption
from etcd_dr.domain.snapshots.selection import Selector
from etcd_dr.domain.text import escape_unprintable, format_count, format_timestamp
from etcd_dr.errors import Cancelled, EtcdDrError, UsageError
from etcd_dr.hints import hint
from etcd_dr.redaction import path_or_redacted
from etcd_dr.workflows.recovery.dialog import CANCELED_WITHOUT_CHANGES, RecoveryProgress, RestoreRequest
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview
from etcd_dr.workflows.recovery.session import RecoverySession

_DECLARATIONS = {"l": UserDeclaration.LOST, "i": UserDeclaration.INTACT}
_KEEP_PODS = "keep-pods"


class TerminalDialog:
    """Implements `RecoveryDialog`. It remembers what it has printed, so that it states each fact once.

    A dry run prints only its list of checks, so the dialog then shows no pages. `on_selection_warning` receives the
    warnings about the choice of the snapshot, for the command's JSON output.
    """

    def __init__(
        self,
        session: RecoverySession,
        request: RestoreRequest,
        prompter: Prompter,
        *,
        verbose: bool = False,
        is_quiet: bool = False,
        on_selection_warning: Callable[[str], object] = lambda _: None,
    ) -> None:
        self.plan: Plan | None = None
        """The plan that has started, if any."""
        self._session = session
        self._request = request
        self._prompter = prompter
        self._verbose = verbose
        self._is_quiet = is_quiet
        self._on_selection_warning = on_selection_warning
        self._shown = set(() if verbose else ROUTINE_REASONS)
        self._shown_methods: list[Candidate] = []
        self._shown_assessment: Assessment | None = None

    def waiting_for(self, description: str) -> AbstractContextManager[None]:
        return nullcontext() if self._is_quiet else WaitNotices(self._prompter.screen, lambda: description).running()

    def show_assessment(self, overview: RecoveryOverview) -> None:
        """Show the assessment. After the question about members, show only what has changed or is still unknown."""
        assessment = overview.assessment
        previous = self._shown_assessment
        if previous is None:
            will_ask = self._request.is_interactive and undeclared_members(assessment)
            shown = replace(assessment, diagnostic_steps=()) if will_ask else assessment
            self._draw(assessment_page(shown, overview.lock, verbose=self._verbose))
        else:
            shown_lines = [*quorum_lines(previous), as_sentence(assessment.reason)]  # The reason repeats the answers.
            changed = [line for line in quorum_lines(assessment) if line and line not in shown_lines]
            self._draw(changed, diagnostic_steps_list(assessment))
        self._shown_assessment = previous or assessment
        self._shown |= assessment_sentences(assessment)
        for warning in overview.restore.selection_warnings if self._request.is_dry_run else ():
            self._on_selection_warning(warning)

    def show_methods(self, methods: Sequence[Candidate], *, are_alternatives: bool = False) -> None:
        heading = "Recovery methods:"
        if are_alternatives:
            verb = "loses" if methods[0].is_recommended else "may lose"
            heading = f"Another recovery method {verb} less data than restoring a snapshot."
        page = candidate_page(methods, paste=None, already_shown=frozenset(self._shown), verbose=False)
        self._draw("", (heading, "strong"), page, "")
        self._shown_methods += [method for method in methods if method.is_possible]

    def show_plan(self, plan: Plan) -> None:
        chosen = plan.chosen
        summary = plan_summary_lines(plan)
        for listed in self._shown_methods:
            if method_title(listed) == method_title(chosen):
                summary = [("Plan:", "strong"), *([] if listed.loss == chosen.loss else [loss_block(chosen.loss)])]
        self._draw("", summary, plan_page(plan, already_shown=self._shown, verbose=self._verbose, is_preview=False), "")
        self._shown.update(chosen.reasons)

    def show_consequences(self, plan: Plan) -> None:
        notes = [hint_block(reason, label="note: ") for reason in plan.chosen.reasons if reason not in self._shown]
        if page := [*consequences_page(plan, verbose=self._verbose)[1:], *notes]:  # The plan ends with an empty line.
            self._draw(page, "")

    @contextmanager
    def show_progress(self, plan: Plan) -> Iterator[RecoveryProgress]:
        self.plan = plan
        for warning in plan.chosen.selection_warnings:
            self._on_selection_warning(warning)
        with show_progress(None if self._is_quiet else self._prompter.screen, plan, verbose=self._verbose) as progress:
            yield progress

    def explain(self, *paragraphs: str) -> None:
        self._draw(*paragraphs)

    def ask_for_precaution(self, question: str) -> bool:
        return self._prompter.choose(question, ("yes", "no"), default="yes") == "yes"

    def ask_for_member_states(self, members: Sequence[MemberAssessment]) -> Mapping[str, UserDeclaration]:
        self._draw(
            "",
            "If a member still has its data, you may only need to start it. A restore would lose recent writes.",
        )
        assessment = self._shown_assessment
        if assessment is not None and assessment.kubernetes.has_data and any(member.node for member in members):
            self._draw("The pods of a lost machine are started on other nodes, so make sure that it is powered off.")
        if any(not member.node for member in members):
            self._draw(
                "If a member is running in another cluster, such as the snapshot's source cluster, enter 'l'. "
                "etcd-dr then excludes the member from the recovery and does not modify it."
            )
        return self._ask_for_states([member.name or member.node for member in members])

    def _ask_for_states(self, names: Sequence[str]) -> dict[str, UserDeclaration]:
        question = f"Is the data of {', '.join(names)} permanently lost (l), intact (i)"
        if len(names) == 1:
            response = self._prompter.choose(f"{question} or unknown (u)?", ("l", "i", "u"), default="u")
        else:
            response = self._prompter.choose(
                f"{question}, mixed (m) or unknown (u)?", ("l", "i", "m", "u"), default="u"
            )
        if response != "m":
            return dict.fromkeys(names, _DECLARATIONS[response]) if response in _DECLARATIONS else {}
        states: dict[str, UserDeclaration] = {}
        for name in names:
            states |= self._ask_for_states([name])
        return states

    def ask_for_method(self, methods: Sequence[Candidate], *, default: Candidate | None) -> Candidate:
        numbered = {str(number): method for number, method in enumerate(methods, start=1) if method.is_possible}
        default_number = next((number for number, method in numbered.items() if method is default), None)
        chosen = numbered[self._prompter.choose("Choose a method", tuple(numbered), default=default_number)]
        # The list has each note only under the first method that it applies to. The plan shows the other notes.
        earlier = self._shown_methods[: self._shown_methods.index(chosen)]
        notes = set(chosen.reasons).difference(*(method.reasons for method in earlier))
        self._shown.update(notes, chosen.warnings, chosen.because)
        return chosen

    def ask_for_history(self, ambiguity: Ambiguity) -> RestoreAlternative:
        if len(ambiguity.alternatives) == 1:
            [point] = ambiguity.alternatives
            explanation = hint(f"{ambiguity.problem}.", ambiguity.reason, f"The older data is {point.description}.")
            self._draw("", hint_block(explanation, label="Confirmation required: "))
            if self._prompter.choose("Continue with the older data?", ("yes", "no")) != "yes":
                raise Cancelled(CANCELED_WITHOUT_CHANGES, next_step=self._prompter.retry_hint)
            return point
        points = {str(number): point for number, point in enumerate(ambiguity.alternatives, start=1)}
        self._draw(
            "",
            hint_block(ambiguity.reason, label=""),
            [f"{number}. Restore {point.description}" for number, point in points.items()],
        )
        return points[self._prompter.choose("Which data do you want back?", tuple(points))]

    def ask_for_identity(self, error: EtcdDrError) -> Path | None:
        self._draw("", escape_unprintable(f"No available key can decrypt the snapshot: {error}"))
        return self._prompter.prompt("Enter the path to the age identity file, or press Enter to skip", _parse_key_path)

    def ask_for_recipients(self, choice: RecipientChoice) -> RecipientOption:
        return self._prompter.ask_for_recipients(choice)

    def ask_for_restore_point(self, *, until: datetime) -> Selector | None:
        self._draw("", f"You can restore to any point in time in the change log, up to {format_timestamp(until)}.")
        return self._prompter.prompt(
            "Enter a time (such as 10:42) or a revision, or press Enter for the newest snapshot",
            _parse_time_or_revision,
        )

    def ask_to_match_version(self, comparison: VersionComparison) -> bool:
        version = comparison.restored.kubernetes_label
        self._draw(
            "",
            as_sentence(describe_difference(comparison)),
            f"With {MATCH_VERSION_FLAG}, the recovery also returns the control plane to Kubernetes {version}.",
            comparison.skew_problem or "Otherwise, it restores only the data, and you must repeat the upgrade.",
        )
        self._shown.add(describe_rollback(comparison))
        return self._prompter.choose(f"Continue with {MATCH_VERSION_FLAG}?", ("yes", "no")) == "yes"

    def ask_to_delete_nodes(self, names: Sequence[str]) -> bool:
        self._draw(escape_unprintable(f"These Nodes were removed after the restore point: {', '.join(names)}."))
        question = f"Leave {format_count(len(names), 'Node')} deleted?"
        return self._prompter.choose(question, ("yes", "no"), default="no") == "yes"

    def ask_to_discard_v2_keys(self) -> bool:
        return self._prompter.choose("Discard the keys of the v2 API?", ("yes", "no"), default="no") == "yes"

    def confirm_risk(self, risk: Risk) -> None:
        self._prompter.confirm_risk(risk, complete_commands=self._session.complete_commands)

    def confirm_flags(self, candidate: Candidate) -> None:
        reasons = [reason for reason in candidate.because if reason not in self._shown]
        self._draw("", [hint_block(reason, label="Confirmation required: ") for reason in reasons])
        for _, flags in groupby(candidate.needs, key=lambda flag: flag.split()[0]):
            self.ask_for_flag(" ".join(flags), is_required=True)

    def ask_for_flag(self, flag: str, *, is_required: bool) -> bool:
        if not is_required:
            self._draw(f"If you answer no, the recovery continues without {flag}.")
        is_confirmed = self._prompter.choose(f"Continue with {flag}?", ("yes", "no")) == "yes"
        if is_required and not is_confirmed:
            raise Cancelled(
                f"{flag} was not confirmed, so nothing was changed", subject=flag, next_step=self._prompter.retry_hint
            )
        return is_confirmed

    def show_warnings(self, plan: Plan, warnings: Sequence[Finding]) -> None:
        # The assessment and the plan have shown everything except the results of checking the nodes.
        codes = ignorable_checks() | get_platform(plan.platform).checks.warning_checks
        codes -= {difference.code for difference in plan.surroundings}
        texts = [hint(warning.headline, warning.next_step) for warning in warnings if warning.code in codes]
        self._draw(warning_blocks(texts, style="doubtful"))

    def confirm_plan(self, plan: Plan) -> frozenset[str]:
        platform = platform_cli(plan.platform)
        if self._request.yes:
            platform.raise_if_unconfirmed(plan, self._session.target)
            return frozenset()
        self._draw(*platform.describe_risks(plan))
        platform.show_identities(self._prompter.screen, plan)
        expected = f"{plan.cluster} {plan.short_digest}"
        question = f"To start the recovery, type the cluster name and the plan digest ({expected})"
        if not (machines := machines_to_confirm(plan)):
            self._prompter.confirm_by_typing(question, expected)
            return frozenset()
        offer = f"{power_off_statement(machines)} If you are not sure, add the word {_KEEP_PODS} to your answer."
        self._draw(hint_block(offer, label="", style="doubtful"))
        response = self._prompter.confirm_by_typing(question, expected, f"{expected} {_KEEP_PODS}")
        return power_off_consents(machines if response == expected else ())

    def confirm_manual_step(self, step: ManualStep) -> bool:
        return self._prompter.confirm_manual_step(step)

    def _draw(self, *parts: PageElement) -> None:
        if self._request.is_dry_run:
            return
        page = complete_hints(list(parts), self._session.complete_commands)
        if self._shown_assessment is not None:
            page = without_node_errors(page, self._shown_assessment)
        draw(self._prompter.screen, page)


def _parse_key_path(response: str) -> Path | None:
    if not response:
        return None
    path = os.path.expanduser(response)  # noqa: PTH111 - unlike pathlib, these functions accept any text
    if not os.path.exists(path):  # noqa: PTH110
        raise UsageError(
            "file not found",
            subject=path_or_redacted(response),
            next_step="Specify the file that contains the age identity (AGE-SECRET-KEY-...).",
        )
    return Path(path)


def _parse_time_or_revision(response: str) -> Selector | None:
    if not response:
        return None
    is_revision = response.isdecimal()
    return parse_choice(
        RestorePointOptions(revision=int(response)) if is_revision else RestorePointOptions(at=response)
    )
