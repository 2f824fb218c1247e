"""The descriptions of a restore's consequences, in a cluster in which very much has changed."""

from __future__ import annotations

import shlex

from etcd_dr.domain.workloads.impact import AffectedObject, EffectCode, EffectGroup, WorkloadImpact
from etcd_dr.domain.workloads.summary import follow_up_tasks, markdown_section, summary_lines


def impact_of(codes, names):
    objects = tuple(AffectedObject(resource="secrets", namespace="shop", name=name) for name in names)
    groups = (EffectGroup(code=code, is_prevented=False, count=len(objects), objects=objects) for code in codes)
    return WorkloadImpact(effects=tuple(groups), other_changes={f"kind{number}": number for number in range(1, 9)})


EVERYTHING = impact_of(EffectCode, [f"name-{number}" for number in range(200)])


def test_screen_is_short_and_the_report_is_complete():
    lines = summary_lines(EVERYTHING)

    assert len(lines) == 14
    assert lines[0].splitlines()[0].endswith("and 197 more")
    assert lines[-1].endswith("kind4 (4), others (6)")
    assert not any(code in line for code in EffectCode for line in lines)
    assert markdown_section(EVERYTHING).count("secrets/name-") == 200 * len(EffectCode)


def test_record_that_is_too_large_keeps_its_counts_and_says_that_it_is_limited():
    limited = EVERYTHING.limited_to(20_000)

    assert len(limited.model_dump_json()) <= 20_000
    assert summary_lines(limited) == [*summary_lines(EVERYTHING), "Each list is limited to 6 objects"]


def test_names_stay_text_on_the_screen_and_in_commands():
    impact = impact_of([EffectCode.SECRET_FORGOTTEN], ["a; $(reboot)", "\x1b[2J\n  reboot"])

    [task] = follow_up_tasks(impact, source_flags="--from ID")

    [command] = [line for line in task.splitlines() if "reboot" in line]
    assert shlex.split(command)[3] == "secrets/a; $(reboot)"
    assert command.isprintable()
    assert summary_lines(impact)[0].isprintable()
