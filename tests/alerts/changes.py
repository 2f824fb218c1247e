"""Cases of the group etcd-dr.changes. The log may be three minutes behind."""

from __future__ import annotations

from functools import partial

from alerts.case import Case, Fired, Growing, steps
from alerts.snapshots import PLACE

_PLACE = 'cluster="prod", store="main"'
ENABLED = f"etcd_dr_changes_enabled{{{_PLACE}}}"
RECORDING = f"etcd_dr_changes_recording{{{_PLACE}}}"
UNTIL = f"etcd_dr_changes_covered_until_timestamp_seconds{{{_PLACE}}}"
LIMIT = f"etcd_dr_changes_behind_limit_seconds{{{_PLACE}}}"
GAP = f"etcd_dr_changes_gap_seconds{{{_PLACE}}}"
GAP_ENDED = f"etcd_dr_changes_gap_ended_timestamp_seconds{{{_PLACE}}}"
AGREE = f"etcd_dr_changes_agree{{{_PLACE}}}"
ONE_OF_TWO = {f'etcd_dr_changes_recording{{{_PLACE}, pod="{pod}"}}': pod == "a" for pod in "ab"}

STOPPED, BEHIND = partial(Case, "EtcdDRChangesStopped"), partial(Case, "EtcdDRChangesBehind")
HAS_GAP, DISAGREE = partial(Case, "EtcdDRChangesGap"), partial(Case, "EtcdDRChangesDisagree")


def fires(summary: str, description: str) -> tuple[Fired]:
    return (Fired(f"{summary} {description}", PLACE),)


NOT_RECORDED = fires(
    "Changes to etcd cluster prod are not being recorded.",
    "No replica is writing the change log of cluster prod to store main. A restore would lose the writes since the "
    "last snapshot.",
)
IS_BEHIND = fires(
    "Change log of etcd cluster prod is lagging.",
    "The change log of cluster prod in store main is 9m 59s behind. Newer changes are either buffered on the "
    "operator's disk or not recorded.",
)
IS_GAP = fires(
    "Change log of etcd cluster prod has a gap.",
    "The change log of cluster prod has a gap of 8m 0s. For that period, snapshots are the only restore points.",
)
DIFFERS = fires(
    "Change log of etcd cluster prod does not match the newest snapshot.",
    "Part of the change log of cluster prod in store main differs from the newest snapshot and will not be used for "
    "recovery. The snapshot's verification results are not affected.",
)
CHANGES = (
    STOPPED("nobody records", 6, {ENABLED: 1, RECORDING: 0}, NOT_RECORDED),
    STOPPED("a change of hands", 4, {ENABLED: 1, RECORDING: 0}),
    STOPPED("the store has refused the log from the beginning", 6, {ENABLED: 1, RECORDING: 1, UNTIL: 0}, NOT_RECORDED),
    STOPPED("one of two replicas does it", 60, {ENABLED: 1, **ONE_OF_TWO}),
    STOPPED("it was turned off, and its log is still there", 60, {ENABLED: 0, RECORDING: 0}),
    BEHIND("the store has taken nothing for ten minutes", 10, {RECORDING: 1, UNTIL: 1, LIMIT: 180}, IS_BEHIND),
    BEHIND("it follows", 60, {RECORDING: 1, UNTIL: Growing(60), LIMIT: 180}),
    BEHIND("it caught up", 30, {RECORDING: 1, UNTIL: steps((0, 1), (29, 1740)), LIMIT: 180}),
    BEHIND("nobody records, which has an alert of its own", 60, {RECORDING: 0, UNTIL: 1, LIMIT: 180}),
    BEHIND("nothing is recorded yet", 60, {RECORDING: 1, UNTIL: 0, LIMIT: 180}),
    HAS_GAP("one that ended half an hour ago", 40, {GAP: 480, GAP_ENDED: 600}, IS_GAP),
    HAS_GAP("an old one", 80, {GAP: 480, GAP_ENDED: 600}),
    DISAGREE("records differ", 1, {AGREE: 0}, DIFFERS),
    DISAGREE("they are equal", 60, {AGREE: 1}),
)
