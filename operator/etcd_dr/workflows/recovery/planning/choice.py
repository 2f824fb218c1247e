"""Validates the options that select a recovery plan. They come from the command line or from an EtcdRecovery."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import fields
from datetime import datetime

from etcd_dr.domain.nodes.api_endpoint import parse_api_endpoint
from etcd_dr.domain.recovery.assessment import UserDeclaration
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.checks.blockers import parse_ignored_checks
from etcd_dr.domain.recovery.options import PlanSettings, RecoveryPlanOptions
from etcd_dr.domain.recovery.planning.method_choice import RecoveryChoice
from etcd_dr.domain.snapshots.selection import selector_from_options
from etcd_dr.errors import UsageError


def parse_statements(lost: Sequence[str], intact: Sequence[str]) -> Mapping[str, UserDeclaration]:
    lost_names = _split_names(lost)
    intact_names = _split_names(intact)
    if both := set(lost_names) & set(intact_names):
        raise UsageError(
            "a member cannot be declared both lost and intact",
            subject=min(both),
            next_step="Specify the member with either --assume-lost or --assume-intact.",
        )
    return dict.fromkeys(lost_names, UserDeclaration.LOST) | dict.fromkeys(intact_names, UserDeclaration.INTACT)


def _split_names(values: Sequence[str]) -> list[str]:
    names = (name.strip() for name in ",".join(values).split(","))
    return [name for name in names if name]


def parse_plan_choice(flags: RecoveryPlanOptions, *, now: datetime) -> RecoveryChoice:
    names_snapshot = any(value is not None for value in (flags.snapshot, flags.at, flags.revision))
    method = None
    if flags.method:
        method = RecoveryMethod(flags.method)
    elif flags.volume:
        method = RecoveryMethod.RESERVE
    if names_snapshot and method not in (None, RecoveryMethod.RESTORE):
        subject = f"--method {RecoveryMethod(flags.method).option_value}" if flags.method else "--volume"
        raise UsageError(
            f"{subject} cannot be combined with a snapshot or restore point",
            subject=subject,
            next_step="Remove one of the conflicting options.",
        )
    if flags.volume and method is not RecoveryMethod.RESERVE:
        raise UsageError(
            "this recovery method cannot be combined with --volume",
            subject=f"--method {method}",
            next_step="Remove one of the conflicting options.",
        )
    options = PlanOptions(
        method=RecoveryMethod.RESTORE
        if names_snapshot or (flags.allow_data_loss and method is not RecoveryMethod.RESERVE)
        else method,
        member=flags.member or "",
        selector=selector_from_options(flags.snapshot, at=flags.at, revision=flags.revision, now=now),
        ignored_checks=parse_ignored_checks(flags.ignore_check),
        volumes=tuple(dict.fromkeys(flags.volume)),
        control_plane_endpoint=""
        if flags.control_plane_endpoint is None
        else parse_api_endpoint(flags.control_plane_endpoint),
        **{field.name: getattr(flags, field.name) for field in fields(PlanSettings)},
    )
    return RecoveryChoice(parse_statements(flags.lost, flags.intact), options, flags.format_args())
