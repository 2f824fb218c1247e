"""Hold first, look then: `etcd-dr recover hold` and `release`, and the first question of `recover run` on a StatefulSet."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from etcd_dr.cli.output import Part, draw, hint_block
from etcd_dr.cli.recovery.session import open_session
from etcd_dr.cli.recovery.wizard import Questions
from etcd_dr.cli.run import Run, confirm
from etcd_dr.commands import RecoverRelease
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.recovery.journal import JournalProgress
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.wiring.session import Choice, Session
from etcd_dr.workflows.recovery.run import end_hold

Agreement = TypeVar("Agreement", bound=tuple[Session, Plan] | None)
_SECONDS = 120.0
_HELD = (
    "Pods in which etcd is running are not affected. New pods stay Pending because of a scheduling gate. If etcd is "
    "crashing in a pod, that pod is recreated and also stays Pending."
)


def hold(run: Run) -> None:
    with open_session(run) as session:
        is_new = _need_set(session).hold(stops_failing=True, deadline=_SECONDS)
        cluster = session.layout.cluster
        next_step = hint(
            "Assess the cluster:",
            ShellCommand("etcd-dr recover assess"),
            "Pod scheduling stays blocked until a recovery ends. To unblock it earlier, run:",
            ShellCommand("etcd-dr recover release"),
        )
        lines: list[Part] = [
            f"Pod scheduling is {'now' if is_new else 'already'} blocked for {_name(session)}.",
            _HELD,
            hint_block(run.paste.completed(next_step)),
        ]
        run.answer({"cluster": cluster, "is_held": True, "was_held": not is_new}, lines)


def release(run: Run, options: RecoverRelease) -> None:
    with open_session(run) as session:
        plane = _need_set(session)
        cluster = session.layout.cluster
        if (unfinished := _unfinished(session)) is not None:
            raise UsageError(
                f"cannot unblock pod scheduling, because recovery {unfinished} has not finished. The members would "
                "start with partially recovered data",
                subject=_name(session),
                next_step=hint(
                    "Pod scheduling is unblocked automatically when the recovery ends. To resume the recovery, run:",
                    ShellCommand(f"etcd-dr recover resume {unfinished}"),
                    "To abort it instead, run:",
                    ShellCommand(f"etcd-dr recover abort {unfinished}"),
                ),
            )
        if waiting := plane.release(deadline=_SECONDS):
            told = (
                f"if you unblock pod scheduling, etcd starts in {', '.join(waiting)}. Pods without data may "
                "bootstrap an empty cluster"
            )
            look_first = hint("To check the pods' data first, run:", ShellCommand("etcd-dr recover assess"))
            confirm(run, told, cluster=cluster, yes=options.yes, look_first=look_first)
            waiting = plane.release(starts_waiting=True, deadline=_SECONDS)
        started = f" Started: {', '.join(waiting)}." if waiting else ""
        document = {"cluster": cluster, "is_held": False, "started": list(waiting)}
        run.answer(
            document,
            f"Unblocked pod scheduling for {_name(session)} and restored its pod template and update "
            f"strategy.{started}",
        )


def agree_while_held(
    session: Session, questions: Questions, choice: Choice, *, agree: Callable[[Session, Questions, Choice], Agreement]
) -> Agreement:
    """Return the result of `agree`; a StatefulSet is held first if the user wants, and released where no plan comes of it."""
    plane = session.control_plane
    screen = questions.screen
    if plane is None or not platform_named(plane.platform).makes_members_anew:
        return agree(session, questions, choice)
    if session.is_statefulset_held():
        draw(screen, f"Pod scheduling is already blocked for {_name(session)}.", _HELD)
        return agree(session, questions, choice)
    draw(
        screen,
        "A StatefulSet starts etcd on an empty PVC within seconds, which can bootstrap an empty cluster.",
        f"To prevent this, block pod scheduling. {_HELD}",
    )
    is_wanted = (
        questions.choose(f"Block pod scheduling for {_name(session)} now?", ("yes", "no"), default="yes") == "yes"
    )
    has_held = is_wanted and plane.hold(stops_failing=True, deadline=_SECONDS)
    agreed = None
    try:
        agreed = agree(session, questions, choice)
    finally:
        for warning in end_hold(plane) if has_held and agreed is None else ():
            draw(screen, hint_block(session.completed(warning), label="warning: "))
    return agreed


def _need_set(session: Session) -> ControlPlane:
    plane = session.control_plane
    if plane is None or not platform_named(plane.platform).makes_members_anew:
        raise UsageError(
            "`recover hold` and `recover release` apply only to etcd in a StatefulSet, and no StatefulSet is specified",
            next_step=hint(
                "Specify the StatefulSet with --statefulset NAMESPACE/NAME.",
                "On other platforms, you do not need to block pod scheduling. Start by assessing the cluster:",
                ShellCommand("etcd-dr recover assess"),
            ),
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
