"""One declaration of an option gives its command line, its printed form and its EtcdRecovery field."""

from __future__ import annotations

import shlex
from dataclasses import dataclass, fields
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import click
import pytest

from etcd_dr.cli.parameters import collect_options, flag_option
from etcd_dr.cli.recovery.parameters import plan_options
from etcd_dr.domain.flags import Flag, flag_fields, format_fields
from etcd_dr.domain.operator.recovery_fields import RecoverySpec
from etcd_dr.domain.recovery.options import PlanSettings, RecoveryPlanOptions
from etcd_dr.workflows.recovery.planning.choice import parse_plan_choice


@dataclass(frozen=True, kw_only=True)
class CopyOptions:
    force: Annotated[bool, Flag("--force", "Overwrite.", spellings=("--force", "-f"))] = False
    stores: Annotated[tuple[str, ...], Flag("--store", "Copy to this store.", metavar="NAME")] = ()
    limit: Annotated[int | None, Flag("--limit", "Copy at most N files.", metavar="N")] = None
    log: Annotated[Path | None, Flag("--log", "Write a log.", metavar="FILE")] = None


@click.command()
@collect_options("options", CopyOptions, *map(flag_option, flag_fields(CopyOptions)))
def copy(options: CopyOptions) -> CopyOptions:
    return options


def parse(arguments: str) -> CopyOptions:
    return copy.main(shlex.split(arguments), standalone_mode=False)


def test_type_of_a_field_decides_how_its_option_is_parsed() -> None:
    options = parse("-f --store a --store b --limit 0 --log copy.log")

    assert options == CopyOptions(force=True, stores=("a", "b"), limit=0, log=Path("copy.log"))


def test_negative_number_is_rejected() -> None:
    with pytest.raises(click.BadParameter, match="at least 0"):
        parse("--limit -1")


def test_leading_fields_are_printed_before_the_others() -> None:
    options = CopyOptions(force=True, stores=("a b",), limit=0)

    assert format_fields(options, flag_fields(CopyOptions, first=["limit"])) == " --limit 0 --force --store 'a b'"


def test_plan_options_have_the_same_defaults_on_the_command_line_and_in_the_spec() -> None:
    command = click.command()(plan_options(lambda plan_flags: plan_flags))

    assert command.main([], standalone_mode=False) == RecoverySpec().plan_options == RecoveryPlanOptions()


@pytest.mark.parametrize("name", [field.name for field in fields(PlanSettings)])
def test_plan_setting_reaches_the_planner(name: str) -> None:
    value = True if getattr(PlanSettings(), name) is False else ("value",)

    choice = parse_plan_choice(RecoveryPlanOptions(**{name: value}), now=datetime(2026, 8, 20, tzinfo=UTC))

    assert getattr(choice.options, name) == value


@pytest.mark.parametrize(
    ("spec", "flags"),
    [
        ({"way": "rebuild", "member": "etcd-0"}, " --method rebuild --member etcd-0"),
        ({"volume": ["pv-0"]}, " --volume pv-0"),
        ({"snapshot": "latest", "at": "10:42", "revision": 7}, " --snapshot latest --at 10:42 --revision 7"),
        ({"lost": ["etcd-0"], "intact": ["etcd-1"]}, " --assume-lost etcd-0 --assume-intact etcd-1"),
        ({"rollBack": True}, " --allow-data-loss"),
        ({"foreignSnapshot": True}, " --allow-cluster-mismatch"),
        ({"otherMinor": True}, " --allow-version-mismatch"),
        ({"exact": True}, " --exact"),
        ({"noBump": True}, " --no-bump"),
        ({"trustUnsigned": ["abc"]}, " --trust-unsigned abc"),
    ],
)
def test_released_spec_field_sets_its_option(spec: dict[str, object], flags: str) -> None:
    assert RecoverySpec.model_validate(spec).plan_options.format_args() == flags
