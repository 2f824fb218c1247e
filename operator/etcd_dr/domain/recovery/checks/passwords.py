"""What a plan and its checks state about an etcd password that does not match the recovered data."""

from __future__ import annotations

from etcd_dr.domain.auth_users import PASSWORD_CHECK
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import FetchSnapshot, FetchSurvivor
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.hints import hint

_KEPT = "login.kept"


def kept_password_note(user: str) -> EnvironmentDifference:
    summary = f"etcd user {escape_unprintable(user)} keeps the password that the running cluster accepts"
    return EnvironmentDifference(code=_KEPT, summary=summary, hinders=False)


def promises_current_password(plan: Plan) -> bool:
    in_step = any(step.fits_login for step in plan.steps if isinstance(step, FetchSnapshot))
    return in_step or any(difference.code == _KEPT for difference in plan.surroundings)


def describe_source(step: FetchSnapshot | FetchSurvivor) -> str:
    return f"the data of {step.member}" if isinstance(step, FetchSurvivor) else "the snapshot"


def password_risk(step: FetchSnapshot | FetchSurvivor, user: str) -> Risk:
    name = escape_unprintable(user)
    other_cause = "If the password was changed after the snapshot was taken, or if it is lost"
    if isinstance(step, FetchSurvivor):
        other_cause = "If the password is lost"
    return Risk(
        code=PASSWORD_CHECK,
        summary=f"the configured etcd password does not match the password in {describe_source(step)}",
        details=hint(
            "If the configured password is mistyped or outdated, or a Helm chart has generated it again, specify the "
            f"password that the clients use with --user {name} --password-file FILE.",
            f"{other_cause}, the recovery can give user {name} the configured password. Clients that use another "
            "password then cannot log in.",
        ),
        question=f"Replace the password of etcd user {name} with the configured password?",
        consents=frozenset({PASSWORD_CHECK}),
    )
