"""Hold first, look then: `etcd-dr recover hold` and `release`, and the first question of `recover run` on a StatefulSet."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from etcd_dr.cli.recovery.session import open_session
from etcd_dr.cli.recovery.wizard import Questions
from etcd_dr.cli.run import Run, confirm
from etcd_dr.commands import RecoverRelease
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.recovery.journal import JournalProgress
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.text import plain
from etcd_dr.errors import UsageError
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.wiring.session import Choice, Session
from etcd_dr.workflows.recovery.run import end_hold

Agreement = TypeVar("Agreement", bound=tuple[Session, Plan] | None)
_SECONDS = 120.0
_HELD = "new pods wait behind a scheduling gate, and so do those whose etcd kept ending; pods in which etcd runs go on"


def hold(run: Run) -> None:
    with open_session(run) as session:
        is_new = _need_set(session).hold(stops_failing=True, deadline=_SECONDS)
        cluster = session.layout.cluster
        lines = [
            f"{_name(session)} is held{'' if is_new else ' already'}: {_HELD}",
            run.paste.completed("next: etcd-dr recover assess"),
            run.paste.completed(
                "Until a recovery has ended, no pod of it starts anew. To end that: etcd-dr recover release"
            ),
        ]
        run.answer({"cluster": cluster, "is_held": True, "was_held": not is_new}, lines)


def release(run: Run, options: RecoverRelease) -> None:
    with open_session(run) as session:
        plane, cluster = _need_set(session), session.layout.cluster
        if (unfinished := _unfinished(session)) is not None:
            raise UsageError(
                f"recovery {unfinished} has not ended, and a release would start members on what it has left half done",
                subject=_name(session),
                next_step=f"Its end releases the set: etcd-dr recover resume {unfinished}\nSo does: etcd-dr recover abort {unfinished}",
            )
        if waiting := plane.release(deadline=_SECONDS):
            told = f"{', '.join(waiting)} will start, and without data may begin an empty cluster"
            confirm(run, told, cluster=cluster, yes=options.yes, look_first="at their data: etcd-dr recover assess")
            waiting = plane.release(starts_waiting=True, deadline=_SECONDS)
        started = f"; started: {', '.join(waiting)}" if waiting else ""
        document = {"cluster": cluster, "is_held": False, "started": list(waiting)}
        run.answer(document, f"{_name(session)} has its own template and update strategy{started}")


def agree_while_held(
    session: Session, questions: Questions, choice: Choice, *, agree: Callable[[Session, Questions, Choice], Agreement]
) -> Agreement:
    """Return the result of `agree`; a StatefulSet is held first if the user wants, and released where no plan comes of it."""
    plane, screen = session.control_plane, questions.screen
    if plane is None or not platform_named(plane.platform).makes_members_anew:
        return agree(session, questions, choice)
    if session.is_statefulset_held():
        screen.line(f"{_name(session)} is already held: {_HELD}.")
        return agree(session, questions, choice)
    screen.line("A StatefulSet starts etcd on an empty claim within seconds, and that may begin an empty cluster.")
    screen.line(f"While it is held, {_HELD}.")
    is_wanted = questions.choose(f"Hold {_name(session)} before anything else", ("yes", "no"), default="yes") == "yes"
    has_held, agreed = is_wanted and plane.hold(stops_failing=True, deadline=_SECONDS), None
    try:
        agreed = agree(session, questions, choice)
    finally:
        for warning in end_hold(plane) if has_held and agreed is None else ():
            screen.line(plain(session.completed(f"warning: {warning}")))
    return agreed


def _need_set(session: Session) -> ControlPlane:
    plane = session.control_plane
    if plane is None or not platform_named(plane.platform).makes_members_anew:
        raise UsageError(
            "is for etcd in the pods of a StatefulSet, and none is named",
            subject="a hold",
            next_step="Name it: --statefulset NAMESPACE/NAME. Other nodes need none: etcd-dr recover assess",
        )
    return plane


def _name(session: Session) -> str:
    section = session.target.need_control_plane().pods
    return f"StatefulSet {section.statefulset if section else ''}"


def _unfinished(session: Session) -> str | None:
    """Return a recovery that has begun and not ended, as far as the store and this machine know."""
    if (lock := session.lock()) is not None:
        return lock.recovery_id
    journal = session.journal()
    begun = ((each, journal.entries(each)) for each in journal.recovery_ids())
    return next((each for each, entries in begun if entries and not JournalProgress.of(entries).state.is_over), None)
