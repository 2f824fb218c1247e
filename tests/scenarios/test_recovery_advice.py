"""No advice costs data: what is proposed where a plain answer would be the wrong one.

Each of these was reported of a real cluster; tests/real/test_recovery_advice.py carries the advice out and counts the
keys that are left. `scenarios.assessment_rows` explains the rows.
"""

from __future__ import annotations

from datetime import timedelta

from builders.planning import CLUSTER_ID, PlanningHarness
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.losses import NO_LOSS
from etcd_dr.domain.recovery.plan import extract_plan_facts
from etcd_dr.hints import hint_commands
from fakes.clock import MORNING
from rows import bend, rows
from scenarios.assessment_rows import Lacks, Look, Row

DISPUTE = "held, dispute: no advice"
MANIFEST = "/etc/kubernetes/manifests/etcd.yaml, line 23"
FORCED = f"launch cp3 forces_new_cluster='{MANIFEST}'"
STOP_BY_HAND = "...mv /etc/kubernetes/manifests/etcd.yaml..."

FORCED_NEW_CLUSTER = {
    "--force-new-cluster is taken out by hand before a start, which would end the others": Row(
        f"stop cp3; {FORCED}",
        "held, cp3 down (forces-new-cluster): repair forces-new-cluster",
        {"repair.manual_steps.0": f"...{MANIFEST}...", "steps": "preflight, by-hand...start-etcd..."},
    ),
    "it is a finding while all is well": Row(
        FORCED, "held, cp3 healthy (forces-new-cluster): repair forces-new-cluster", {"nothing.obstacle": "...cp3..."}
    ),
    "nothing joins with it": Row(
        f"save; wipe cp3; {FORCED}",
        "held, cp3 wiped (forces-new-cluster): repair forces-new-cluster",
        {"replace.obstacle": f"...{MANIFEST}..."},
    ),
    "nothing is built with it": Row(
        f"save; wipe cp2 cp3; {FORCED}",
        "lost, cp2 wiped, cp3 wiped (forces-new-cluster): no advice",
        {"rebuild.obstacle": f"...{MANIFEST}..."},
    ),
}

ALONE = "size 1; save revision=100"
ITS_DATABASE = "lost, all damaged: rebuild cp1"
LAST_ONE = "save; wipe cp1 cp2"

SOURCES = {
    **{
        f"the database of a member that cannot start goes before an older snapshot: {line}": Row(
            f"{ALONE}; stop cp1; log {line} cp1", ITS_DATABASE, {"loss.revisions": None}
        )
        for line in ("crc", "tocommit", "no-snapshot-file", "removed")
    },
    "it needs no store": Row(
        "size 1; with_store=False; stop cp1; log 'failed to read WAL, cannot be repaired: wal: crc mismatch' cp1",
        ITS_DATABASE,
    ),
    "one that etcd itself finds damaged is no source": Row(
        f"{ALONE}; stop cp1; log freepages cp1", "lost, all damaged: restore S1"
    ),
    "a member that starts again and again is stopped first: it may have more than the snapshot": Row(
        f"{ALONE}; silence cp1; log crc cp1; node cp1 is_written_to=True",
        "lost, all damaged: no advice",
        {"refusal.next_step": STOP_BY_HAND},
    ),
    "a survivor that writes and says nothing is stopped first": Row(
        f"{LAST_ONE}; silence cp3; node cp3 is_written_to=True",
        "lost, cp1 cp2 wiped, cp3 down: no advice",
        {
            "restore.reasons": "...cp3...",
            "rebuild.manual_steps.0": STOP_BY_HAND,
            "refusal.next_step": "...\nManual step: Stop etcd on cp3:\n  mv ...",
        },
    ),
    "a person may insist on the snapshot": Row(
        f"{LAST_ONE}; silence cp3; node cp3 is_written_to=True; ask restore", more={"chosen": "restore S1"}
    ),
    "a survivor that waits for a quorum can be read, and is copied whatever is restored": Row(
        f"{LAST_ONE}; silence cp3; ask restore", "lost, cp1 cp2 wiped, cp3 down: rebuild cp3", {"copy-data.node": "cp3"}
    ),
    "one without its WAL is a source": Row(
        f"{LAST_ONE}; stop cp3; data cp3 has_wal=False", "lost, cp1 cp2 wiped, cp3 damaged: rebuild cp3"
    ),
    "the survivor that applied most is taken, not the one with the higher revision": Row(
        "size 5; wipe cp3 cp4 cp5; stop cp1 cp2; data cp1 entries=900 revision=905; data cp2 entries=901 revision=901",
        "lost, cp1 cp2 down, cp3 cp4 cp5 wiped: rebuild cp2",
        {"rebuild.reasons": "...highest applied index...regardless of its Raft term..."},
    ),
    "a higher term does not make a survivor the best": Row(
        "size 5; wipe cp1 cp2 cp3; member cp4 raft_applied_index=1500 revision=600 raft_term=90",
        "lost, cp1 cp2 cp3 wiped: rebuild cp5",
    ),
    "a snapshot that has more than the survivor stands first, with both losses": Row(
        "save revision=5000; wipe cp1 cp2",
        "lost, cp1 cp2 wiped: restore S1",
        {
            "possible": "restore rebuild",
            "ways.0.is_recommended": True,
            "rebuild.loss.revisions": None,
            "rebuild.loss.text": "at least 4000 revisions...",
        },
    ),
}

DOWN_IN_DOUBT = "may-return, dispute, all down: no advice"
FIRST_START = "begin_anew cp3 is_unused=True cluster_id=None member_id=None"
LESS_THAN_STORED = "save revision=5000; begin_anew all revision=400"
EMPTY = "save revision=5000 entries=6000 keys=800"
OF_ANOTHER_ID = "save revision=9000 cluster_id=0xABC"
SAVED_EMPTY = "save hours_ago=0.5 revision=900 entries=950 keys=3"

EMPTY_DISKS = {
    "the files of a first start are no data": Row(
        FIRST_START, "held, cp3 wiped: replace cp3", {"cp3.evidence.-1": "...findmnt..."}
    ),
    "a first start in another cluster is no history": Row(
        f"{FIRST_START}; data cp3 cluster_id=0xDD member_id=0x99", "held, cp3 foreign: replace cp3", {"histories": []}
    ),
    **{
        f"empty disks are no majority with data: {begun} begun, running {runs}": Row(
            f"save; wipe all; begin_anew {begun}; node {begun} is_running={runs}", "lost, all wiped: restore S1"
        )
        for begun in ("cp1", "cp1 cp2", "all")
        for runs in (True, False)
    },
    "a member that forgot its data does not vote for one that lags": Row(
        "stop cp1 cp2; data cp1 revision=600; begin_anew cp3; node cp3 is_running=True",
        "may-return, cp1 cp2 down, cp3 wiped: start cp1,cp2",
        {"steps": "preflight, stop-etcd cp3, start-etcd cp1 cp2, await-cluster...", "start-etcd.node": "cp1 cp2"},
    ),
    "one that began anew never votes under its old id": Row("begin_anew cp3", "held, cp3 wiped: replace cp3"),
    "a log that etcd has not applied yet counts as data": Row(
        "save; begin_anew all; launch all peer_urls=()", DOWN_IN_DOUBT
    ),
    "a new cluster that waits for its members is no lost one": Row("begin_anew all", "may-return, all down: start all"),
    "a majority that has less than the store is not simply started": Row(
        LESS_THAN_STORED,
        DOWN_IN_DOUBT,
        {
            "commands": "--snapshot S1 --roll-back --method start",
            "start.loss.revisions": None,
            "start.loss.text": "...S1...",
            "seen.regression.new_revisions": 399,
        },
    ),
    "it is rolled back on a word": Row(
        f"{LESS_THAN_STORED}; ask restore roll_back=True", more={"chosen": "restore S1"}
    ),
    "a member that kept its data is not started with two that did not": Row(
        "begin_anew cp1 cp2 revision=400; stop cp3",
        DOWN_IN_DOUBT,
        {
            "refusal.next_step": "...To keep the data on cp3, use --method rebuild --member cp3...",
            "offered": "--method rebuild --member cp3 --method start",
        },
    ),
    "one that merely lags is no sign of that": Row(
        "save revision=1000; stop all; data cp3 revision=90", "may-return, all down: start all"
    ),
    "a survivor that runs, answers nobody and is ahead is not left behind by two that began anew": Row(
        "with_store=False; silence cp3; data cp3 revision=5000",
        "held, cp3 foreign: no advice",
        {"commands": "...--method rebuild --member cp3..."},
    ),
    **{
        f"pods on younger claims than a member that is down: {what}": Row(
            f"{first}stop cp3; data cp3 revision=900; began_on_claims cp3 minutes_ago={age}; began_on_claims {young} minutes_ago=2",
            seen,
        )
        for what, first, age, young, seen in (
            ("they may have begun anew, though they have more", "", 60, "cp1 cp2", "held, cp3 foreign: no advice"),
            (
                "a snapshot shows that it ran before",
                "save hours_ago=0.05; ",
                5,
                "cp1 cp2",
                "held, cp3 foreign: no advice",
            ),
            ("a first start takes minutes", "", 5, "cp1 cp2", "held, cp3 down: start cp3"),
            ("one alone is no quorum", "", 60, "cp2", "held, cp3 down: start cp3"),
            ("members that were replaced have new ids", "", 60, "cp1 cp2 token=other", "held, cp3 down: start cp3"),
        )
    },
    "a survivor that has followed two which began anew is not replaced for being outvoted": Row(
        "diverge cp3; began_on_claims cp3 minutes_ago=60; began_on_claims cp1 cp2 minutes_ago=2",
        "held, cp3 foreign: no advice",
        {"commands": "...--method rebuild --member cp3..."},
    ),
    "a quorum that was made anew under its id sets no survivor aside": Row(
        "save revision=5000; stop cp3; ask roll_back=True",
        "held, dispute, cp3 down: no advice",
        {"seen.data_conflict": "...S1...5000...", "replace.is_possible": False, "restore.is_possible": True},
    ),
    **{
        f"an empty cluster is never called fine: {when}, id {cluster_id:x}": Row(
            f"{EMPTY} cluster_id={cluster_id}; {then}", seen, {"restore.target": "S1"}
        )
        for when, then, seen in (
            ("at once", "ask roll_back=True", DISPUTE),
            ("once it was saved", f"{SAVED_EMPTY}; ask roll_back=True", DISPUTE),
            ("and lost as well", f"{SAVED_EMPTY}; wipe cp1 cp2", "lost, dispute, cp1 cp2 wiped: no advice"),
        )
        for cluster_id in (CLUSTER_ID, 0xABC)
    },
    "a snapshot of seconds ago says so too": Row(
        "save revision=5000 hours_ago=0.001",
        DISPUTE,
        {"seen.regression.loss_description": "...already missing the data in snapshot S1 (revision 5000)..."},
    ),
    "a snapshot of meanwhile, or of another id, is no sign of loss": Row(
        f"save revision=5000 hours_ago=0; {OF_ANOTHER_ID}; write_meanwhile up_to=5001", "held: nothing"
    ),
}

BESIDE_ONE = "size 1; nodes cp1 cp2 cp3; node cp2 cp3 is_running=False; data cp2 cp3 member_id=0x99"
RESTORED_ON_ONE = f"{BESIDE_ONE} cluster_id=0xDD revision=5000"
TWO_CLUSTERS = "held, cp2 cp3 foreign: no advice"
ONE_HAS_MORE = "held, cp3 damaged: no advice"
PLAN = "etcd-dr recover plan"

TWO_HISTORIES = {
    "a snapshot restored on one node: both histories are shown": Row(
        RESTORED_ON_ONE,
        TWO_CLUSTERS,
        {
            "histories": [(("cp1",), 1000, True), (("cp2", "cp3"), 5000, False)],
            "history_text": f"...{CLUSTER_ID:x}...dd...revision 5000...",
            "offered": "--method rebuild --member cp2 --method replace --member cp2...",
        },
    ),
    "the one that serves goes on by a word": Row(
        f"{RESTORED_ON_ONE}; ask replace member=cp2", more={"loss.revisions": None, "loss.text": "...cp2...5000..."}
    ),
    "the stopped history goes on by a word, and all data is kept": Row(
        f"{RESTORED_ON_ONE}; ask rebuild member=cp2",
        more={"copy-data.node": "cp1 cp2 cp3", "fetch-survivor.node": "cp2", "loss.text": "...cp1...1000..."},
    ),
    "a rebuild never means another history by itself": Row(
        f"{RESTORED_ON_ONE}; ask rebuild", more={"offered": "--method rebuild --member cp2"}
    ),
    "a snapshot with still more leaves the word as it is": Row(
        f"{RESTORED_ON_ONE}; save revision=9000",
        "held, dispute, cp2 cp3 foreign: no advice",
        {"replace.command": f"{PLAN} --method replace --member cp2"},
    ),
    "what that snapshot has is part of the loss": Row(
        f"{RESTORED_ON_ONE}; save revision=9000; ask replace member=cp2",
        more={"loss.revisions": None, "loss.text": "...S1...cp2..."},
    ),
    "kubeadm's first node begins anew under its old id, and replaces nobody": Row(
        f"{BESIDE_ONE} revision=5000", TWO_CLUSTERS, {"cp2.evidence.-1": "...bootstrapped again..."}
    ),
    "a history in which nothing was written keeps nobody waiting": Row(
        "member cp1 cluster_id=0xDD revision=1", "held, cp1 foreign: replace cp1", {"loss.revisions": 0}
    ),
    "data of before an earlier recovery is no rival": Row(
        f"{BESIDE_ONE} cluster_id=0xDD revision=900; marker_knows 0xDD {CLUSTER_ID}",
        "held, cp2 cp3 foreign: replace cp2",
        {"histories": []},
    ),
    "a member that alone has more is not replaced without a word": Row(
        "diverge cp3 revision=1040",
        ONE_HAS_MORE,
        {
            "histories": [(("cp1", "cp2"), 1000, True), (("cp3",), 1040, True)],
            "offered": "--method rebuild --member cp3 --method replace --member cp3",
        },
    ),
    "the majority goes on without it": Row(
        "diverge cp3 revision=1040; ask replace member=cp3",
        more={"loss.revisions": None, "loss.text": "at least 40 revisions..."},
    ),
    "all go on with the member that has more": Row(
        "diverge cp3 revision=1040; ask rebuild member=cp3",
        more={"loss.text": "...cp1, cp2...1000...", "copy-data.node": "cp1 cp2 cp3"},
    ),
    "equal hashes do not hide that it has more": Row(
        "member cp3 revision=1200", ONE_HAS_MORE, {"histories": [(("cp1", "cp2"), 1000, True), (("cp3",), 1200, True)]}
    ),
    "a member that has less joins anew": Row(
        "member cp3 revision=800", "held, cp3 damaged: replace cp3", {"loss.revisions": 0}
    ),
    "a leader that has less is a dispute": Row(
        "member cp1 revision=800", DISPUTE, {"seen.data_conflict": "...cp1: revision 800...cp2: revision 1000..."}
    ),
    "what was written between two questions is not its own": Row(
        "diverge cp3 revision=1040 raft_applied_index=2041", "held, cp3 damaged: replace cp3", {"loss.revisions": 0}
    ),
    "the survivor that is called corrupt may be the better one": Row(
        "size 5; wipe cp1 cp2 cp4; diverge cp3 revision=1040; alarm cp3 CORRUPT",
        "lost, dispute, cp1 cp2 cp4 wiped, cp3 damaged: no advice",
    ),
}

ALL_IN_DOUBT = "lost, dispute, all wiped: no advice"
LAST_COPY = "save revision=101; wipe cp1 cp2; delete_files cp3"
FILES_GONE = "lost, cp1 cp2 wiped, cp3 damaged (files-gone)"
MOVED = "/var/lib/etcd/member.old"
PUT_BACK = f"...mv -- {MOVED} /var/lib/etcd/member..."
SET_ASIDE = "save hours_ago=2; move_data all to=/var/lib/etcd.etcd-dr"
CUT_OFF = f"{MORNING:%Y%m%dT%H%M%SZ}-0123456789ab"

HIDDEN_DATA = {
    "the last copy is held open: it is saved first, and not asked for, which may end etcd": Row(
        "wipe cp1 cp2; delete_files cp3",
        "lost, cp1 cp2 wiped, cp3 answers (files-gone): rebuild cp3",
        {
            "seen.urgent_actions.0": "...cp3:\n  for f in /proc/...\n...snapshot save --endpoint https://cp3.example:2379...",
            "steps": "preflight, fetch-survivor cp3, ...",
            "fetch-survivor.endpoint": [""],
            "copy-data": [],
        },
    ),
    "one that does not answer is read before its process is stopped": Row(
        f"{LAST_COPY}; silence cp3",
        f"{FILES_GONE}: rebuild cp3",
        {
            "seen.urgent_actions.0": "...cp3:\n  for f in /proc/...",
            "seen.urgent_actions": Lacks("snapshot save"),
            "steps": "preflight, fetch-survivor cp3, ...",
        },
    ),
    "one that cannot be read yet is no reason to stop etcd": Row(
        f"data cp3 revision=None; {LAST_COPY}; silence cp3",
        f"{FILES_GONE}: no advice",
        {"rebuild.obstacle": "...Do not stop etcd on cp3...", "rebuild.manual_steps": ()},
    ),
    "all that serve from deleted files are replaced in turn, the leader last, after a snapshot": Row(
        "delete_files all",
        "held, all healthy (files-gone): replace cp2,cp3,cp1",
        {
            "steps": "preflight, take-snapshot, " + "fence-writers...lift-fence..." * 3,
            **{f"{kind}.node": "cp2 cp3 cp1" for kind in ("fence-writers", "start-etcd", "lift-fence")},
        },
    ),
    "a learner before them, since nobody can join beside it": Row(
        "add_learner cp4; delete_files all",
        "held, cp1 cp2 cp3 healthy (files-gone), cp4 learner (files-gone): replace cp4,cp2,cp3,cp1",
    ),
    "a member whose log was deleted could not start again": Row(
        "delete_wal cp3", "held, cp3 healthy (files-gone): replace cp3", {"cp3.evidence.-1": "...WAL..."}
    ),
    "data that was moved is not given up for an older snapshot": Row(
        "save; move_data all", ALL_IN_DOUBT, {"refusal.next_step": PUT_BACK}
    ),
    "moved data is given up on a word": Row("save; move_data all; ask restore", more={"chosen": "restore S1"}),
    "it holds up nothing while the others serve": Row(
        "move_data cp3", "held, cp3 wiped: replace cp3", {"cp3.evidence.-1": f"...{MOVED}..."}
    ),
    "an empty cluster that began beside it is not called healthy": Row(
        f"member all revision=1; directory_shows all has_wal=True cluster_id={CLUSTER_ID} member_id=1 "
        f"""database_bytes=20480 set_aside='("{MOVED}",)'""",
        DISPUTE,
        {"refusal.next_step": PUT_BACK},
    ),
    "a recovery that was cut off is resumed and not begun anew": Row(
        f"{SET_ASIDE}-{CUT_OFF}", ALL_IN_DOUBT, {"refusal.next_step": f"...etcd-dr recover resume {CUT_OFF}..."}
    ),
    "one that snapshots followed has ended": Row(
        f"{SET_ASIDE}-20200101T000000Z-0123456789ab", "lost, all wiped: restore S1"
    ),
    "a recovery that was aborted is no reason to wait": Row(
        f"{SET_ASIDE}-20990101T000000Z-0123456789ab-abandoned", "lost, all wiped: restore S1"
    ),
    "members without their databases are started on their logs": Row(
        "save; delete_database all", "may-return, all down: start all", {"loss.revisions": 0}
    ),
    "a log that etcd could not use is lost": Row(
        "save; delete_database all; log no-backend all", "lost, all damaged: restore S1"
    ),
    "the last log is tried before a snapshot takes its place": Row(
        f"{LAST_ONE}; delete_database cp3",
        "lost, dispute, cp1 cp2 wiped, cp3 down: no advice",
        {"refusal.next_step": "...Start etcd on cp3..."},
    ),
}

SURVIVOR = "record; stop cp1; wipe cp2 cp3; data cp1"
LOST_TWICE = "record minutes_ago=40; wipe all; record minutes_ago=5 hours_ago=0.5"

LOG_OF_CHANGES = {
    "a survivor that lags is of the log's history": Row(
        f"{SURVIVOR} revision=1400 entries=1550", "lost, cp1 down, cp2 cp3 wiped: rebuild cp1"
    ),
    "one of a restore by hand has fewer revisions and is newer": Row(
        f"{SURVIVOR} revision=1200 entries=205",
        "lost, dispute, cp1 down, cp2 cp3 wiped: no advice",
        {
            "commands": "--method rebuild --member cp1 --snapshot S1",
            "refusal.next_step": "...restored outside etcd-dr...",
        },
    ),
    "a cluster that serves with less than the log is in question": Row(
        "record",
        DISPUTE,
        {
            "seen.regression.loss_description": "...already missing the data in...(revision 1500)...",
            "seen.data_conflict": "...--roll-back --at...",
        },
    ),
    "what was logged while members were asked raises no question": Row(
        "record last=1001 minutes_ago=0; write_meanwhile up_to=1001", "held: nothing"
    ),
    "of a log with two histories a person says which": Row(
        f"{LOST_TWICE} revision=1010 entries=15 last=1100",
        ALL_IN_DOUBT,
        {
            "seen.data_conflict": f"...--at {MORNING - timedelta(minutes=40):%Y-%m-%dT%H:%M:%SZ}...",
            "commands": "--snapshot S2",
        },
    ),
    "revisions that a recovery raised tell which is newer": Row(
        f"{LOST_TWICE} revision=1001600 entries=30 last=1001700", "lost, all wiped: restore S2"
    ),
}

WORDS = {
    "a silent member is looked after before a served cluster is rolled back": Row(
        "save; lose_node cp3",
        "held, cp3 unknown: no advice",
        {"commands": "--method start --intact cp3 --snapshot S1 --roll-back"},
    ),
    "said to be intact, it is started by hand and awaited": Row(
        "save; lose_node cp3; say intact cp3",
        "held, cp3 said-intact: start",
        {
            "by-hand.node": "cp3",
            "by-hand.title": "manual step on cp3: Start etcd",
            "by-hand.instruction": "...systemctl restart --no-block kubelet...",
            "await-cluster.member_ids.cp3": "<cp3>",
        },
    ),
    "each way that only needs a word says it, and what cannot be taken comes last": Row(
        "save; lose_node cp1 cp2",
        "cannot-tell, cp1 cp2 unknown: no advice",
        {
            "start.command": f"{PLAN} --method start --intact cp1 --intact cp2",
            "rebuild.command": f"{PLAN} --method rebuild --member cp3 --lost cp1 --lost cp2",
            "restore.command": f"{PLAN} --snapshot S1 --lost cp1 --lost cp2",
            "seen.diagnostic_steps": "cp1...--lost cp1...cp2...--lost cp2...",
            "ways.is_possible": [True] * 3 + [False] * 3,
            "refusal.message": Lacks(f"{CLUSTER_ID:x}"),
        },
    ),
    "a missing manifest is put back: a word about the data would start nothing": Row(
        "stop cp2 cp3; node cp2 cp3 launch=None",
        "cannot-tell, cp2 cp3 unknown: no advice",
        {"start.is_possible": False, "seen.diagnostic_steps": Lacks("--intact")},
    ),
    "no removal is named without the quorum that it needs": Row(
        "save; lose_node cp1 cp2; say lost cp1 cp2",
        "lost, cp1 cp2 said-lost: rebuild cp3",
        {"ways": Lacks("member remove")},
    ),
}


@rows("row", FORCED_NEW_CLUSTER | SOURCES | EMPTY_DISKS | TWO_HISTORIES | HIDDEN_DATA | LOG_OF_CHANGES | WORDS)
def test_advice_costs_no_data(row: Row) -> None:
    row.check()


def test_plan_outlives_a_start_on_an_empty_disk() -> None:
    wiped, begun = (bend(PlanningHarness(), orders).assess().assessment for orders in ("wipe cp3", FIRST_START))

    assert extract_plan_facts(begun, snapshot_id="") == extract_plan_facts(wiped, snapshot_id="")


def test_refusal_has_a_command_for_each_way_that_is_open() -> None:
    refusal = Look(bend(PlanningHarness(), "save; lose_node cp1 cp2")).refusal

    assert [way["way"] for way in refusal.ways if way["command"]] == ["start", "rebuild", "restore"]
    assert hint_commands(refusal.next_step) == [
        "etcd-dr recover assess --cluster prod",
        *(way["command"] for way in refusal.ways if way["command"]),
    ]


def test_word_that_also_names_the_way_is_said_once() -> None:
    """As an imported snapshot is, which is only taken where it is named."""
    named = "--snapshot 20260820T030000Z-9f2c"
    way = Candidate(way=RecoveryMethod.RESTORE, summary="", loss=NO_LOSS, named=named, needs=("--lost cp1", named))

    assert way.command == f"{PLAN} {named} --lost cp1"
