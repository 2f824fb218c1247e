"""Sets the configured etcd password in the recovered database. No other code writes a password.

A password that does not match the data is set only if one of these conditions holds:

- The plan states that the current password is kept, and the running cluster accepts the configured one.
- The user has accepted the risk, in the plan or in this run. A consent from an earlier run may concern another password.
- An earlier run has set the same password. The journal has its hash, encrypted like a snapshot.

All members must get the same users, so a repeated download never has another password than the first one.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from pydantic import TypeAdapter

from etcd_dr.boltdb.source import TRAILER_BYTES
from etcd_dr.domain.auth_users import BCRYPT_HASH_BYTES, LoginResult, StoredUser, summarize_users
from etcd_dr.domain.nodes.environment import find_login_problem, format_other_users
from etcd_dr.domain.recovery.checks.passwords import describe_source, password_risk, promises_current_password
from etcd_dr.domain.recovery.checks.risks import Risk, raise_unless_ignored
from etcd_dr.domain.recovery.execution.journal import EntryKind, StepFacts
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import FetchSnapshot, FetchSurvivor, PlaceData
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import AccessDenied, Cancelled, ConfigError, EtcdDrError, EtcdError, RecoveryError
from etcd_dr.hints import hint
from etcd_dr.ports.etcd import EtcdLogin
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts
from etcd_dr.workflows.snapshots.expectations import evaluate_login, find_user, read_users

_STAGES = TypeAdapter(tuple[StageFacts, ...])
_SAME_LOGIN_HINT = "Specify the same --user and --password-file as when the recovery was started."


@dataclass(frozen=True, slots=True)
class LoginCheck:
    """The result of comparing the configured login with a database. `mismatch` is the user if the password differs."""

    facts: StepFacts
    mismatch: StoredUser | None = None


def check_login(step: FetchSnapshot | FetchSurvivor, login: EtcdLogin | None, path: Path) -> LoginCheck:
    """Raises RecoveryError if no password would let etcd-dr log in to the recovered cluster."""
    users = read_users(path) if login is not None else None
    if users is None or login is None:
        return LoginCheck({})
    name = login.in_use.user
    result = evaluate_login(users, login) if name else None
    user_summary = summarize_users(users, login=name, result=result)
    problem, remedy = find_login_problem(login.in_use, user_summary, source=describe_source(step))
    if problem:
        raise RecoveryError(problem, subject="etcd login", next_step=remedy)
    facts: StepFacts = {"login": name, "login_result": result, "other_users": format_other_users(user_summary, name)}
    return LoginCheck(facts, find_user(users, name) if result is LoginResult.CHANGED else None)


def set_password(
    step: FetchSnapshot | FetchSurvivor, execution: RecoveryExecution, path: Path
) -> tuple[StepFacts, bool]:
    """Return the facts about the login, and whether the file was modified. A modified file has no trailing checksum.

    Before the recovery has started, the file is only compared. Raises CheckFailed if a consent is missing.
    """
    login = execution.ports.tools.login
    check = check_login(step, login, path)
    progress = execution.recorder.progress
    if login is None or progress.started_at is None:
        return check.facts, False

    earlier = progress.facts.get(step.id)
    if earlier is not None and has_other_password(earlier) != (check.mismatch is not None):
        raise _other_login_error(execution)
    if check.mismatch is None:
        return check.facts, False

    if earlier is not None and (password_hash := _load_hash(earlier, execution)):
        if not login.matches_hash(password_hash):
            raise _other_login_error(execution)
        facts = {name: value for name, value in earlier.items() if name.startswith("password_")}
    else:
        risk = find_password_risk(step, check.mismatch, execution)
        if risk is not None and not risk.consents <= execution.ports.consents:
            raise_unless_ignored([risk], execution.position)
        password_hash = login.hash_password()
        facts = {"password_is_current": risk is None} | _save_hash(password_hash, execution)
    size_bytes = execution.workspace.size_bytes(path) or 0
    execution.workspace.replace(path, password_hash, at=check.mismatch.offset, size_bytes=size_bytes - TRAILER_BYTES)
    return check.facts | facts, True


def has_other_password(facts: StepFacts) -> bool:
    """Return whether the data that a step has downloaded did not match the configured password."""
    return facts.get("login_result") == LoginResult.CHANGED


def is_password_decided(step: FetchSnapshot | FetchSurvivor, execution: RecoveryExecution) -> bool:
    """Return whether an earlier download determines the password, so that no consent can change it."""
    earlier = execution.recorder.progress.facts.get(step.id)
    return earlier is not None and (not has_other_password(earlier) or bool(_load_hash(earlier, execution)))


def keeps_current_password(execution: RecoveryExecution) -> bool:
    return promises_current_password(execution.plan) and is_current_password(execution.plan, execution.ports)


def find_password_risk(
    step: FetchSnapshot | FetchSurvivor, user: StoredUser, execution: RecoveryExecution
) -> Risk | None:
    """Return the risk of replacing a user's password with the configured one, or None if the clients use that one."""
    if keeps_current_password(execution):
        return None
    risk = password_risk(step, user.name)
    is_resumed = any(entry.kind is EntryKind.RESUMED for entry in execution.recorder.entries)
    if is_resumed and step.id in execution.recorder.progress.facts:
        return replace(risk, details=hint(_SAME_LOGIN_HINT, risk.details), is_planned=False)
    return risk


def is_current_password(plan: Plan, ports: RecoveryPorts) -> bool:
    """Return whether the cluster that a restore rolls back accepts the configured password.

    A cluster that has lost its data proves nothing, because a chart may have given it a newly generated password.
    """
    login = ports.tools.login
    if plan.protection_step is None or login is None or not login.in_use.user:
        return False
    for member in plan.protection_step.members:
        if member.is_current and member.endpoint:
            with suppress(EtcdError), closing(ports.connector.connect(member.endpoint)) as connection:
                return connection.accepts_password(deadline=ports.limits.change_deadline)
    return False


def _save_hash(password_hash: bytes, execution: RecoveryExecution) -> StepFacts:
    encoded = bytearray()
    try:
        encoder = execution.ports.tools.encoder
        encoder.encode(iter([password_hash]), encoded.extend)
    except ConfigError:  # A recovery that saves no snapshots needs no recipient.
        return {}
    return {"password_hash": b64encode(encoded).decode(), "password_stages": _STAGES.dump_json(encoder.stages).decode()}


def _load_hash(facts: StepFacts, execution: RecoveryExecution) -> bytes:
    """Return the hash that an earlier download has set. The result is empty if it cannot be read."""
    password_hash = bytearray()
    try:
        execution.ports.tools.decoder.decode(
            iter([b64decode(str(facts.get("password_hash")))]),
            password_hash.extend,
            stages=_STAGES.validate_json(str(facts.get("password_stages"))),
            subject=f"the journal of recovery {execution.recovery_id}",
            limit_bytes=BCRYPT_HASH_BYTES,
        )
    except Cancelled:
        raise
    except (EtcdDrError, ValueError):
        return b""
    return bytes(password_hash)


def _other_login_error(execution: RecoveryExecution) -> RecoveryError:
    return RecoveryError(
        "the configured etcd login differs from the login with which this recovery has prepared the data",
        subject=execution.plan.cluster,
        next_step=hint(_SAME_LOGIN_HINT, "To use another password, abort the recovery and start again."),
    )


def rejected_login_hint(execution: RecoveryExecution) -> str:
    """Return advice for a login that the new cluster rejects, or "" if the recovery cannot be the cause."""
    login = execution.ports.tools.login
    fetched = execution.facts_of(FetchSnapshot, FetchSurvivor)
    if login is None or not login.in_use.user or fetched is None or execution.facts_of(PlaceData) is None:
        return ""
    if fetched.get("login_result"):
        return _SAME_LOGIN_HINT
    return (
        f"The new cluster has the passwords of the recovered data. Specify the password that user {login.in_use.user} "
        "had in that data with --password-file FILE."
    )


def with_password_hint(error: EtcdDrError, execution: RecoveryExecution) -> EtcdDrError:
    advice = rejected_login_hint(execution) if isinstance(error, AccessDenied) else ""
    if not advice:
        return error
    extended_error = AccessDenied(
        error.message, subject=error.subject, next_step=hint(advice, error.next_step), context=error.context
    )
    extended_error.__cause__ = error
    return extended_error
