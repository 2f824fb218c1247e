"""Merges the findings that report the same problem on several members."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import replace
from urllib.parse import urlsplit

from etcd_dr.domain.findings import EvidenceValue, Finding
from etcd_dr.domain.text import mask_host
from etcd_dr.hints import ShellCommand, hint, hint_commands, hint_parts


def merge_similar_findings(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    groups: dict[Hashable, list[Finding]] = {}
    for finding in findings:
        groups.setdefault(similarity_key(finding), []).append(finding)
    return tuple(map(merge_findings, groups.values()))


def similarity_key(finding: Finding) -> Hashable:
    """Return a key that is equal for findings that say the same about different members."""
    if finding.member is None:
        return (finding.code, finding.severity, finding.summary, finding.next_step)
    return (finding.code, finding.severity, mask_host(finding.summary, _host_of(finding)))


def merge_findings(similar: Sequence[Finding]) -> Finding:
    """Return one finding that stands for findings with the same `similarity_key`."""
    first = similar[0]
    if len(similar) == 1:
        return first
    summary = first.summary
    if any(finding.summary != summary for finding in similar):
        summary = mask_host(summary, _host_of(first), placeholder=_join_distinct(map(_host_of, similar)))
    keys = dict.fromkeys(key for finding in similar for key in finding.evidence)
    evidence: dict[str, EvidenceValue] = {
        key: _join_distinct(finding.evidence.get(key) for finding in similar) for key in keys
    }
    if "line" in first.evidence:  # One log line is enough as an example.
        evidence["line"] = first.evidence["line"]
    return replace(
        first,
        member=_join_distinct(finding.member for finding in similar) or None,
        summary=summary,
        next_step=_merge_hints(similar),
        evidence=evidence,
    )


def _merge_hints(similar: Sequence[Finding]) -> str:
    """Return the first member's hint, followed by the parts that differ for the other members.

    The steps of different members are never interleaved, because that could stop etcd on all members at once.
    """
    first = similar[0]
    by_hint: dict[str, list[Finding]] = {}
    for finding in similar:
        if finding.next_step not in ("", first.next_step):
            by_hint.setdefault(finding.next_step, []).append(finding)
    parts: list[str | ShellCommand] = [first.next_step]
    with_same_commands = []
    for next_step, findings in by_hint.items():
        members = _join_distinct(finding.member for finding in findings)
        own_commands = [text for text in hint_commands(next_step) if text not in hint_commands(first.next_step)]
        if _sentences(findings[0]) != _sentences(first):
            parts.append(f"For {members}: {next_step}")
        elif own_commands:
            parts += [f"Repeat these steps for {members}, with:", *map(ShellCommand, own_commands)]
        else:
            with_same_commands.append(members)
    if with_same_commands:
        parts.insert(1, f"Repeat these steps for {', '.join(with_same_commands)}.")
    return hint(*parts)


def _sentences(finding: Finding) -> list[str]:
    text = mask_host(mask_host(finding.next_step, _host_of(finding)), finding.member or "")
    return [part for part in hint_parts(text) if isinstance(part, str)]


def _host_of(finding: Finding) -> str:
    location = str(finding.evidence.get("place", ""))
    if location.startswith("ssh "):
        return location.removeprefix("ssh ").rpartition("@")[2]
    return urlsplit(str(finding.evidence.get("endpoint", ""))).hostname or ""


def _join_distinct(values: Iterable[EvidenceValue]) -> str:
    return ", ".join(dict.fromkeys(str(value) for value in values if value not in (None, "")))
