"""Collects the results of the checks that precede a recovery's first change."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.readiness.kit import failed_check, passed_check
from etcd_dr.domain.recovery.checks.blockers import ignorable_checks
from etcd_dr.errors import Cancelled, CheckFailed, EtcdDrError
from etcd_dr.hints import hint


class CheckResults:
    """The results so far. If `raises` is set, a failure is raised instead of being collected."""

    def __init__(self, *, raises: bool) -> None:
        self.raises = raises
        self.findings: tuple[Finding, ...] = ()

    @property
    def failures(self) -> list[Finding]:
        return [check for check in self.findings if check.severity is Severity.CRITICAL]

    @property
    def warnings(self) -> list[Finding]:
        return [check for check in self.findings if check.severity is Severity.WARNING]

    def has_failed(self, name: str) -> bool:
        return any(check.code == name for check in self.failures)

    def update(self, check: Finding) -> None:
        """Add a check in place of any earlier result with the same name."""
        self.findings = tuple(earlier for earlier in self.findings if earlier.code != check.code)
        self.add(check)

    def add(self, *checks: Finding | None) -> None:
        """Add checks that were made together. If several have failed, one error reports all of them."""
        added = [_with_override_hint(check) for check in checks if check is not None]
        self.findings += tuple(added)
        if self.raises and (failed := [check for check in added if check.severity is Severity.CRITICAL]):
            raise _failed_checks_error(failed)

    @contextmanager
    def attempt(self, name: str, *, passed: str = "") -> Iterator[None]:
        """Run a check that fails by raising an error. The error keeps its type, and therefore its exit status."""
        try:
            yield
        except EtcdDrError as error:
            if self.raises or isinstance(error, Cancelled):
                raise
            self.add(failed_check(name, str(error), error.next_step))
        else:
            self.add(passed_check(name, passed) if passed else None)


def _with_override_hint(check: Finding) -> Finding:
    if check.severity is not Severity.CRITICAL or check.code not in ignorable_checks():
        return check
    return replace(
        check, next_step=hint(check.next_step, f"To skip this check, start again with --ignore-check {check.code}.")
    )


def _failed_checks_error(failed: Sequence[Finding]) -> CheckFailed:
    first, *others = failed
    return CheckFailed(
        first.headline,
        subject=f"check {first.code}",
        next_step=hint(first.next_step, *_describe_others(first, others)),
        context={"checks": ",".join(dict.fromkeys(check.code for check in failed))},
    )


def _describe_others(first: Finding, others: Iterable[Finding]) -> Iterator[str]:
    advice = {first.next_step}
    for check in others:
        yield f"Check {check.code} also failed: {check.headline}."
        if check.next_step not in advice:
            advice.add(check.next_step)
            yield check.next_step
