"""The plan of each way: its steps, its loss, its obstacles. `scenarios.assessment_rows` explains the rows."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
import yaml

from builders.planning import CLUSTER_ID, PlanningHarness
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.nodes.disk_space import restored_size_bytes
from etcd_dr.domain.nodes.distributions import K3S, DistributionServer
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.estimates import format_size_estimate
from etcd_dr.domain.recovery.journal import parse_plan_file, plan_document
from etcd_dr.domain.recovery.losses import NO_LOSS, Loss
from etcd_dr.domain.recovery.new_cluster import expected_ids
from etcd_dr.domain.recovery.new_cluster_candidates import RecoverySituation
from etcd_dr.domain.recovery.planner import propose_candidates
from etcd_dr.errors import SnapshotNotFound, SnapshotNotVouched
from etcd_dr.workflows.recovery.plan import current_plan_facts
from fakes.clock import MORNING
from fakes.signers import Person
from rows import bend, rows
from scenarios.assessment_rows import Lacks, Look, Row

ALL = "cp1 cp2 cp3"
UNTIL_KUBERNETES_WORKS = (
    f"restart-kubelet {ALL}, await-api-server {ALL} + take-snapshot, verify-kubernetes, await-nodes"
)
ALL_DOWN = "may-return, all down: start all"

START = {
    "all that are down with their data are started, and awaited with their old ids": Row(
        "save; stop all",
        ALL_DOWN,
        {
            "steps": f"preflight, start-etcd {ALL}, await-cluster, verify-cluster, {UNTIL_KUBERNETES_WORKS}",
            "loss.seconds": 0.0,
            "loss.revisions": 0,
            "seen.highest_observed_revision": 1000,
            "await-cluster.cluster_id": format_etcd_id(CLUSTER_ID),
            "await-cluster.endpoints": "https://cp1.example:2379 https://cp2.example:2379 https://cp3.example:2379",
        },
    ),
    **{
        f"no new cluster takes their place: {asked}": Row(f"save; stop all; ask {asked}", ALL_DOWN, {"offered": ""})
        for asked in ("restore", "restore roll_back=True", "rebuild")
    },
    "a process that runs and says nothing is waited for": Row(
        "stop cp1 cp2; silence cp3",
        ALL_DOWN,
        {
            "start.effects.node": ALL,
            "start.effects.effect": "start etcd with its existing data " * 2 + "...",
            "start.effects.2.effect": "...crictl stop --timeout 20...",
        },
    ),
    "members that merely lost one another are waited for": Row(
        "member all is_partitioned=True",
        "may-return: start",
        {"steps": f"preflight, await-cluster, verify-cluster, {UNTIL_KUBERNETES_WORKS}"},
    ),
    "a member that is left alone is not waited for, and still out": Row(
        "save; wipe cp1; stop cp2 cp3",
        "may-return, cp1 wiped, cp2 cp3 down: start cp2,cp3",
        {"await-cluster.may_be_absent": "<cp1>", "start-etcd.node": "cp2 cp3", "still_out": "cp1 wiped"},
    ),
    "one that only the others' databases know of is not waited for": Row(
        "stop cp1 cp2; wipe cp3; database_lists cp1; database_lists cp2",
        "may-return, cp1 cp2 down, cp3 wiped: start cp1,cp2",
        {"await-cluster.may_be_absent": "<cp3>"},
    ),
    "a learner that catches up is not out": Row(
        "size 5; stop cp4; wipe cp5; add_learner cp6",
        "held, cp4 down, cp5 wiped, cp6 learner: start cp4",
        {"still_out": "cp5 wiped"},
    ),
    "members that are said to be intact are started by hand": Row(
        "save; lose_node cp1 cp2; say intact cp1 cp2",
        "may-return, cp1 cp2 said-intact: start",
        {"steps": "preflight, by-hand cp1, by-hand cp2, ..."},
    ),
    "a voter that was added and never started is started to join": Row(
        "size 2; wipe cp2; member cp2 name=''",
        "may-return, cp2 never-started: start cp2",
        {"start-etcd.node": "cp2", "start-etcd.joins": "cp1 https://cp1.example:2380 cp2 https://cp2.example:2380"},
    ),
    "at a URL that no node has, a person starts it or gives it up": Row(
        "size 1; add_elsewhere cp2",
        "may-return, <cp2> never-started: start",
        {
            "start.manual_steps.0": "...10.0.0.7...rebuild the cluster from a surviving member:\n  etcd-dr recover plan --lost <cp2>..."
        },
    ),
    "given up, it leaves the data to a new cluster": Row(
        "size 1; add_elsewhere cp2; say lost <cp2>", "lost, <cp2> said-lost: rebuild cp1"
    ),
    "while the quorum is held it is removed": Row(
        "add_elsewhere cp4",
        "held, <cp4> never-started: start",
        {"start.manual_steps.0": "...member remove <cp4>...", "start.manual_steps": Lacks("--lost")},
    ),
    "it costs no new cluster where others can be started": Row(
        "add_elsewhere cp4; stop cp3",
        "may-return, <cp4> never-started, cp3 down: start cp3",
        {"start.manual_steps.0": "...--lost <cp4>...", "start.manual_steps": Lacks("rebuilds")},
    ),
    "once it is given up the others are started": Row(
        "add_elsewhere cp4; stop cp3; say lost <cp4>", "may-return, <cp4> said-lost, cp3 down: start cp3"
    ),
}

MOVED = "move_address all; node cp1"

REPAIR = {
    **{
        f"a cause is removed by hand, and then all are started: {cause}": Row(
            f"save; stop all; log {line} all",
            f"may-return, all down ({cause}): repair {cause}",
            {
                "repair.manual_steps": f"...{command}" * 3 + "...",
                "steps": f"preflight, by-hand cp1, by-hand cp2, by-hand cp3, start-etcd {ALL}, "
                f"await-cluster, verify-cluster, {UNTIL_KUBERNETES_WORKS}",
            },
        )
        for line, cause, command in (
            ("expired", "certificate-expired", "kubeadm certs renew etcd-peer"),
            ("disk-full", "disk-full", "df -h /var/lib/etcd"),
            ("'flag provided but not defined: -nam'", "manifest-wrong", "/etc/kubernetes/manifests/etcd.yaml"),
        )
    },
    "room is made, on the leader last, before NOSPACE is disarmed": Row(
        "save; alarm cp2 NOSPACE",
        "held, cp2 healthy (no-space): repair no-space",
        {
            "steps": "preflight, compact-history, defragment-member cp2, defragment-member cp3, defragment-member cp1, "
            "disarm-alarms, await-cluster, verify-cluster, take-snapshot, verify-kubernetes, await-nodes",
            "plan.afterwards": "...--quota-backend-bytes...",
        },
    ),
    "a member that was down gets room too": Row(
        "stop cp3; alarm cp1 NOSPACE",
        "held, cp1 healthy (no-space), cp3 down: repair no-space",
        {"steps": "...start-etcd cp3, await-cluster, defragment-member cp3, disarm-alarms, verify-cluster..."},
    ),
    "a full cluster that is started again gets room": Row(
        "stop all; log nospace all",
        "may-return, all down (no-space): start all",
        {"defragment-member.member": ALL, "loss.text": "compaction removes only old revisions..."},
    ),
    "an alarm waits for the quorum": Row(
        "alarm cp2 NOSPACE; stop cp1 cp3", "may-return, cp1 cp3 down, cp2 answers (no-space): start cp1,cp3"
    ),
    "CORRUPT with the majority's hash is only disarmed": Row(
        "alarm cp2 CORRUPT", "held, cp2 healthy (false-corrupt): repair false-corrupt", {"defragment-member": []}
    ),
    "a new address is made known to the others": Row(
        "move_address cp3",
        "held, cp3 down (address-changed): repair address-changed",
        {
            "update-peer-urls.member": "cp3",
            "update-peer-urls.peer_urls": "https://10.1.0.1:2380",
            "start-etcd.node": "cp3",
        },
    ),
    "a member that moved and serves is made known, and not started": Row(
        "move_address cp3; cluster.cp3.start",
        "held, cp3 healthy (address-changed): repair address-changed",
        {"update-peer-urls.member": "cp3", "update-peer-urls.peer_urls": "https://10.1.0.1:2380", "start-etcd": []},
    ),
    "members find one that kept its address": Row(
        "move_address cp1 cp2; silence cp3",
        "may-return, cp1 cp2 down (address-changed), cp3 down: start all",
        {"cp1.evidence.-1": "...etcdctl member update..."},
    ),
    "they find one that has its old address beside the new one": Row(
        f"""{MOVED} addresses='{{"10.1.0.1", "10.0.0.1"}}'""",
        "may-return, cp1 down, cp2 cp3 down (address-changed): start all",
    ),
    "they find one that is sought by a name": Row(
        f"""{MOVED} sought_at='("https://cp1.example:2380",)'""",
        "may-return, cp1 down, cp2 cp3 down (address-changed): start all",
    ),
    "where all have moved, they get a new cluster": Row(
        "move_address all",
        "lost, all down (address-changed): rebuild cp1",
        {"plan.expected.members.0.peer_urls": "https://10.1.0.1:2380", "start.is_possible": False},
    ),
    "two that moved do not find each other without the third": Row(
        "move_address cp1 cp2; member cp1 cp2 refuses=False is_partitioned=True; wipe cp3",
        "lost, cp1 cp2 answers (address-changed), cp3 wiped: rebuild cp1",
    ),
}

JOINS = {name: (f"https://{name}.example:2380",) for name in ("cp1", "cp2", "cp3", "cp4")}
HELD_UP = "held, cp3 wiped: no advice"
NEW_MACHINE = "nodes cp1 cp2 cp4; silence cp3; wipe cp4"
BY_HAND = {
    "replace.target": "cp2",
    "replace.is_possible": False,
    "replace.manual_steps.0": "...crictl exec...member remove <cp2>...",
}

REPLACE = {
    "a wiped member is replaced while the others serve": Row(
        "save; wipe cp2",
        "held, cp2 wiped: replace cp2",
        {
            "cp2.evidence": ".../var/lib/etcd...",
            "steps": "preflight, take-snapshot, fence-writers cp2, stop-etcd cp2, remove-member cp2, "
            "set-data-aside cp2, add-learner cp2, start-etcd cp2, promote-learner cp2, lift-fence cp2, await-cluster, "
            "verify-cluster, await-api-server cp2 + take-snapshot, restart-kubelet cp2, await-nodes",
            "start-etcd.joins": [{name: JOINS[name] for name in ALL.split()}],
            "remove-member.undo": "the removal cannot be undone...never reuses a member ID...",
            "loss.revisions": 0,
            "plan.source": None,
            "plan.expected": None,
        },
    ),
    "one with wrong data is stopped before a snapshot is taken": Row(
        "save; diverge cp3",
        "held, cp3 damaged: replace cp3",
        {"steps": "...stop-etcd...take-snapshot...", "take-snapshot.kind": "take-snapshot"},
    ),
    "it stays while too few others are healthy": Row(
        "size 5; diverge cp3; lose_node cp4 cp5",
        "held, cp3 damaged, cp4 cp5 unknown: no advice",
        {"replace.obstacle": "...2 of 4..."},
    ),
    "a node that was removed already is only added": Row(
        "size 2; nodes cp1 cp2 cp3; wipe cp3; ask replace",
        more={"chosen": "replace cp3", "remove-member": [], "add-learner.member": "cp3"},
    ),
    "lost voters leave together, and join one at a time": Row(
        "size 5; wipe cp4 cp5",
        "held, cp4 cp5 wiped: replace cp4",
        {
            "remove-member.member": "cp5 cp4",
            "start-etcd.joins": [JOINS],
            "await-cluster.may_be_absent": "<cp5>",
            "still_out": "cp5 wiped",
        },
    ),
    "two of one name are told apart for whoever joins": Row(
        "wipe cp3; member cp2 name=cp1",
        "held, cp3 wiped: replace cp3",
        {"start-etcd.joins": "cp1-<cp2> ... cp1-<cp1> ... cp3 https://cp3.example:2380"},
    ),
    "only a person knows that a new machine takes the place of a dead one": Row(
        NEW_MACHINE,
        "held, cp3 unknown, cp4 wiped: no advice",
        {
            "replace.target": "cp4",
            "replace.needs": ("--lost cp3",),
            "replace.because.0": "...cp3 (member ID <cp3>)...remove it from the cluster during the recovery.",
        },
    ),
    "the dead one is removed before the new machine joins": Row(
        f"{NEW_MACHINE}; say lost cp3",
        "held, cp3 said-lost, cp4 wiped: replace cp4",
        {"remove-member.member": "cp3", "start-etcd.joins": [{name: JOINS[name] for name in ("cp1", "cp2", "cp4")}]},
    ),
    "on a dead machine nothing is replaced": Row("lose_node cp2", "held, cp2 unknown: no advice", BY_HAND),
    "nothing is replaced on one that is said to be lost": Row(
        "lose_node cp2; say lost cp2", "held, cp2 said-lost: no advice", BY_HAND
    ),
    "a machine without etcd joins by hand": Row(
        "wipe cp2; node cp2 launch=None",
        "held, cp2 unknown: no advice",
        {
            "replace.obstacle": "...If the etcd manifest or unit was moved, move it back...member remove <cp2>...kubeadm join..."
        },
    ),
    "a node that cannot join says so": Row(
        "wipe cp2; launch cp2 problem='--config-file takes precedence'",
        "held, cp2 wiped: no advice",
        {"replace.obstacle": "...--config-file..."},
    ),
    "an etcd that is older than the cluster is not asked to": Row(
        "wipe cp3; node cp3 etcd_version=3.4.23", HELD_UP, {"replace.obstacle": "...3.4.23...3.5..."}
    ),
    "whoever names a sound member is told the right one": Row(
        "wipe cp2; ask replace member=cp3", more={"refusal": "...cp3...: cp2..."}
    ),
    "nobody is removed while a learner keeps the next one out": Row(
        "add_learner cp4; wipe cp3",
        "held, cp3 wiped, cp4 learner: no advice",
        {
            "replace.is_possible": False,
            "replace.manual_steps.0": "...member promote <cp4>...member remove <cp4>...",
            "refusal.next_step": "...\nManual step: Promote learner cp4...",
        },
    ),
    "once it votes, the plan is made": Row(
        "add_learner cp4 is_learner=False; wipe cp3", "held, cp3 wiped: replace cp3"
    ),
    "a learner that does not answer is started before it gets a vote": Row(
        "add_learner cp4; wipe cp3; lose_node cp4",
        "held, cp3 wiped, cp4 unknown (learner-stuck): no advice",
        {"replace.manual_steps.0": "Start learner cp4, and promote it...member promote <cp4>..."},
    ),
    "one that lost its data is replaced first, and the lost voter leaves along with it": Row(
        "add_learner cp4; wipe cp3 cp4",
        "held, cp3 wiped, cp4 wiped (learner-stuck): replace cp4",
        {"remove-member.member": "cp3 cp4", "ways.manual_steps": "Remove learner cp4:\n..."},
    ),
    "one that can never vote is replaced first": Row(
        "add_learner cp4 is_called_voter=True; wipe cp3",
        "held, cp3 wiped, cp4 learner (learner-stuck): replace cp4",
        {"ways.manual_steps": "Remove learner cp4:\n..."},
    ),
    "the drop-in that lets etcd join is left to people to remove": Row(
        "plane.platform=systemd; wipe cp3",
        "held, cp3 wiped: replace cp3",
        {"plan.afterwards": "...cp3...zy-etcd-dr-join-20260820T030000Z-000000000001.conf..."},
    ),
}

RUNS, STOPPED = "lost, cp1 cp2 wiped: rebuild cp3", "lost, cp1 cp2 wiped, cp3 down: rebuild cp3"

REBUILD = {
    "a running survivor goes before an older snapshot, and is fetched before anything is stopped": Row(
        "save; wipe cp1 cp2",
        RUNS,
        {
            "steps": f"preflight, fetch-survivor cp3, fence-writers {ALL} + build-data {ALL}, stop-etcd {ALL}, "
            f"restart-kubelet {ALL} + copy-data cp3, set-data-aside {ALL}, place-data {ALL}, "
            "start-etcd cp1, start-etcd cp2, start-etcd cp3, await-cluster, disarm-alarms, verify-cluster, "
            f"start-ahead cp1, lift-fence {ALL} + accept-cluster-id, await-api-server {ALL} + take-snapshot, "
            f"restart-kubelet {ALL}, verify-kubernetes, await-nodes",
            "loss.seconds": None,
            "loss.revisions": None,
            "loss.text": "...cp3...",
            "plan.source.kind": "survivor",
            "plan.source.revision": 1000,
            "still_out": [],
            "cp3.can_be_source": True,
        },
    ),
    "a stopped one is copied first, and may have been full": Row(
        "save; wipe cp1 cp2; stop cp3",
        STOPPED,
        {
            "steps": "...stop-etcd...copy-data...fetch-survivor...build-data...set-data-aside...",
            "compact-history.why": "...NOSPACE...",
            "defragment-member.member": ALL,
            "defragment-member.why": "...NOSPACE" * 3 + "...",
            "rebuild.effects.0.effect": Lacks("aside"),
            "rebuild.effects.2.effect": "...move the old data aside...",
        },
    ),
    "one that was full gets room before anything is written": Row(
        "wipe cp1 cp2; alarm cp3 NOSPACE",
        "lost, cp1 cp2 wiped, cp3 answers (no-space): rebuild cp3",
        {
            "steps": "...await-cluster, compact-history, defragment-member cp1, defragment-member cp2, "
            "defragment-member cp3, disarm-alarms, verify-cluster..."
        },
    ),
    "data above the quota asks for a larger one before anything is stopped": Row(
        f"wipe cp1 cp2; alarm cp3 NOSPACE; member cp3 db_in_use_bytes={3 << 30} db_quota_bytes={2 << 30}",
        "lost, cp1 cp2 wiped, cp3 answers (no-space): rebuild cp3",
        {
            "rebuild.manual_steps": f"...cp1, cp2, cp3...--quota-backend-bytes={6 << 30}...",
            "steps": "preflight, fetch-survivor cp3, by-hand, fence-writers...",
        },
    ),
    "a machine that was lost is out of the new cluster": Row(
        "wipe cp1; lose_node cp2; say lost cp2",
        "lost, cp1 wiped, cp2 said-lost: rebuild cp3",
        {"still_out": "cp2 said-lost"},
    ),
    "a survivor from before a recovery does not lack what was raised": Row(
        "save revision=5000300 entries=40; wipe cp1 cp2; stop cp3; ask rebuild",
        more={"rebuild.loss.revisions": None, "rebuild.reasons": "...does not include the revision bump..."},
    ),
}

GONE, RESTORED, REFUSED = ("save; wipe all", "lost, all wiped: restore S1", "lost, all wiped: no advice")
TWO_UNSEEN = "save; wipe cp3; lose_node cp1 cp2"
STRAY = "save; wipe cp1 cp2; stop cp3; data cp3 cluster_id=0xBAD"

RESTORE = {
    "all data is gone: the loss is a bound, and people are told what is left to do": Row(
        GONE,
        RESTORED,
        {
            "steps": "preflight, fetch-snapshot, ...",
            "copy-data": [],
            "loss.seconds": 3600.0,
            "loss.revisions": None,
            "restore.expected_seconds": Lacks("None"),
            "restore.reasons.0": "...data disk is mounted on cp1, cp2, cp3...",
            "plan.afterwards": "...kubelet on each worker node...131115...operators...kube-apiserver...118501...",
        },
    ),
    "nobody is told of old data where there is none": Row(GONE, RESTORED, {"plan.afterwards": Lacks("old data")}),
    "without a snapshot every way says what stands against it, the gentlest first": Row(
        "wipe all", REFUSED, {"ways.way": "nothing start repair replace rebuild restore", "possible": []}
    ),
    "a store that is unreachable is the obstacle": Row(
        "wipe all; store_fails store.unreachable list", REFUSED, {"restore.obstacle": "cannot read the store: no"}
    ),
    "a disk that is too small is the obstacle": Row(
        "save size_bytes=1000000000; wipe all; node cp2 free_bytes=500000000",
        REFUSED,
        {
            "restore.obstacle": f"...cp2...{format_size_estimate(500_000_000)}...{format_size_estimate(restored_size_bytes(1_000_000_000))}..."
        },
    ),
    "a damaged newest snapshot is passed over": Row(
        "save hours_ago=2; save state=damaged; wipe all", RESTORED, {"restore.reasons": "...S2...damaged..."}
    ),
    "a damaged one is refused also by name": Row(
        "save state=damaged; wipe all; ask restore snapshot=S1", more={"refusal": "...damaged..."}
    ),
    "an unproven one has to be named": Row(
        "save state=unproven; wipe all", REFUSED, {"restore.needs": "--snapshot S1", "restore.because": "...verify..."}
    ),
    "an unproven one that is named is taken": Row(
        "save state=unproven; wipe all; ask restore snapshot=S1", more={"chosen": "restore S1"}
    ),
    "one of another cluster needs a word": Row(
        "save cluster_id=0xBAD; wipe all; ask snapshot=S1",
        REFUSED,
        {"restore.needs": "--foreign-snapshot", "restore.because.0": "...bad..."},
    ),
    "with that word it is taken": Row(
        "save cluster_id=0xBAD; wipe all; ask restore snapshot=S1 foreign_snapshot=True", more={"chosen": "restore S1"}
    ),
    "to name a snapshot is to ask for a restore": Row(
        "save; wipe cp1 cp2; ask snapshot=S1",
        more={"chosen": "restore S1", "loss.revisions": None, "loss.text": "...at least 100 revisions"},
    ),
    "data of an unknown cluster asks whether the store is the right one": Row(
        STRAY,
        "lost, cp1 cp2 wiped, cp3 foreign: no advice",
        {"restore.reasons": "...store does not match...may belong to a different cluster..."},
    ),
    "a person says that it is": Row(f"{STRAY}; ask restore", more={"chosen": "restore S1"}),
    "another patch of etcd needs no word": Row("save etcd_version=3.5.1; wipe all", RESTORED),
    "the minor before is an upgrade under way": Row("save etcd_version=3.4.23; wipe all", RESTORED),
    "3.0 is what a new cluster calls itself": Row("save etcd_version=3.0.0; wipe all", RESTORED),
    "a newer minor needs a word": Row("save etcd_version=3.6.1; wipe all", REFUSED, {"restore.needs": "--other-minor"}),
    "a minor of long ago needs a word": Row(
        "save etcd_version=3.3.27; wipe all", REFUSED, {"restore.needs": "--other-minor"}
    ),
    "with the word another minor is taken": Row(
        "save etcd_version=3.6.1; wipe all; ask other_minor=True", more={"restore.is_ready": True}
    ),
    "an etcdutl of the nodes' minor is needed": Row(
        f"{GONE}; etcdutl 3.6.1",
        more={
            "restore.obstacle": "...etcdutl...",
            "restore.manual_steps.0": "...etcd 3.5...https://github.com/etcd-io/etcd/releases...",
        },
    ),
    "it may be one of several": Row(f"{GONE}; etcdutl 3.6.1 3.5.30", more={"restore.is_ready": True}),
    "one that cannot raise revisions needs a word": Row(f"{GONE}; etcdutl 3.5.1", more={"restore.needs": "--no-bump"}),
    "revisions that were not raised are told afterwards": Row(
        f"{GONE}; etcdutl 3.5.1; ask no_bump=True",
        more={"build-data.bump_revision": [0, 0, 0], "plan.afterwards.0": "...--no-bump..."},
    ),
    "nodes that nobody sees need a word": Row(
        TWO_UNSEEN,
        "cannot-tell, cp1 cp2 unknown, cp3 wiped: no advice",
        {"offered": "...--snapshot S1 --lost cp1 --lost cp2"},
    ),
    "then the new cluster is made of the others": Row(
        f"{TWO_UNSEEN}; say lost cp1 cp2",
        "lost, cp1 cp2 said-lost, cp3 wiped: restore S1",
        {
            "plan.expected.members.name": "cp3",
            "plan.statements": {"cp1": "lost", "cp2": "lost"},
            "still_out": "cp1 said-lost cp2 said-lost",
        },
    ),
    "a cluster that serves is rolled back only on a word": Row(
        "save; ask restore", more={"offered": "--snapshot S1 --roll-back"}
    ),
    "all data of a cluster that is rolled back is copied first": Row(
        "save; ask restore roll_back=True", more={"loss.revisions": 100, "copy-data.node": ALL}
    ),
    "nodes of one name get one each": Row(
        f"{GONE}; launch all member_name=etcd",
        RESTORED,
        {
            "build-data.member": "etcd-cp1 etcd-cp2 etcd-cp3",
            "build-data.2.initial_cluster": "etcd-cp1...etcd-cp2...etcd-cp3...",
        },
    ),
    "nodes without writers are not fenced": Row(
        f"plane.platform=systemd; node all writers={{}}; {GONE}", RESTORED, {"fence-writers": [], "lift-fence": []}
    ),
    **{
        f"revisions that a recovery raised are not told as lost: {which}": Row(
            f"save hours_ago=2 revision=300 entries=310 cluster_id={id_before}; "
            "save revision=1000300 entries=40; wipe all; ask snapshot=S1 foreign_snapshot=True",
            "lost, all wiped: restore S2",
            {"restore.loss.revisions": None, "restore.loss.text": Lacks("highest observed write rate")},
        )
        for which, id_before in (("a new id", 0xABC), ("the same id, as on Talos", CLUSTER_ID))
    },
}

K3S_BY_HAND = {
    "k3s is restored by its own commands": Row(
        f"run_by_k3s; {GONE}",
        RESTORED,
        {
            "steps": "by-hand, by-hand, " + "by-hand cp1, " * 3 + "by-hand cp2, by-hand cp3, by-hand cp1, by-hand",
            "by-hand.0.instruction": "...:\n  etcd-dr snapshot fetch --raised S1 --to /root/etcd.db\nCopy...cp1.",
            "by-hand.1.instruction": "...:\n  systemctl stop k3s",
            "by-hand.3.instruction": "...:\n  k3s server --cluster-reset --etcd-s3=false "
            "--cluster-reset-restore-path=/root/etcd.db",
        },
    ),
    "its survivor is saved before it is reset": Row(
        "run_by_k3s; save; wipe cp1 cp2; stop cp3; ask rebuild",
        more={"steps": "by-hand cp3, ...", "by-hand.0.instruction": "...etcd-dr snapshot import..."},
    ),
    "a wiped server joins once its old member is removed": Row(
        "run_by_k3s; save; wipe cp2", "held, cp2 wiped: replace cp2", {"steps": "by-hand, by-hand cp2"}
    ),
}


@rows("row", START | REPAIR | REPLACE | REBUILD | RESTORE | K3S_BY_HAND)
def test_plan_is_made(row: Row) -> None:
    row.check()


def look_at(orders: str) -> Look:
    return Look(bend(PlanningHarness(), orders))


def test_steps_of_k3s_need_no_nodes() -> None:
    """Where only the settings tell whose etcd it is, the servers have no names, and all of them have their step."""
    look = look_at("nodes; save")

    ways = propose_candidates(
        RecoverySituation(replace(look.seen, server=DistributionServer(K3S)), look.survey.catalog)
    )

    restore = next(way for way in ways if way.way is RecoveryMethod.RESTORE)
    assert any(step.startswith("Join each remaining server") for step in restore.manual_steps)


def test_loss_ends_when_the_members_last_wrote() -> None:
    """Files and snapshots tell whole seconds, so a write in the second of the snapshot may be lost."""

    def loss(**wrote_ago: int) -> Loss:
        world = bend(PlanningHarness(), "save hours_ago=3 revision=2000; stop all; data all damage='page 7'")
        world.written_at(MORNING - timedelta(**wrote_ago))
        return world.plan().chosen.loss

    assert loss(hours=1).seconds == 7201.0
    assert loss(hours=3) != NO_LOSS
    assert loss(hours=3, seconds=1) == NO_LOSS


def test_snapshot_that_is_not_there_cannot_be_asked_for() -> None:
    with pytest.raises(SnapshotNotFound):
        look_at("save; ask snapshot=19990101T000000Z")


def test_room_is_asked_for_on_nodes_and_here() -> None:
    [step] = look_at("save size_bytes=1000000000; wipe all").at("preflight")

    assert set(step.node_bytes_needed) == {"cp1", "cp2", "cp3"}
    assert all(1_064_000_000 < size < 1_200_000_000 for size in step.node_bytes_needed.values())
    assert 2_000_000_000 < step.local_bytes_needed < 2_400_000_000  # the snapshot, and what all members share
    assert step.etcdutl_minor == "3.5"


@pytest.mark.parametrize("size", [1, 3, 5])
def test_expected_ids_follow_from_urls_and_a_new_token(size: int) -> None:
    look = look_at(f"size {size}; {GONE}")
    builds, expected = look.at("build-data"), look.at("plan.expected")

    cluster_id, members = expected_ids(builds[0].initial_cluster, expected.token)

    assert [(build.member, build.token) for build in builds] == [(f"cp{n + 1}", expected.token) for n in range(size)]
    assert expected.cluster_id == format_etcd_id(cluster_id) != format_etcd_id(CLUSTER_ID)
    assert {m.name: m.id for m in expected.members} == {name: format_etcd_id(id_) for name, id_ in members.items()}
    assert all(all(look.at(f"{kind}.undo")) for kind in ("stop-etcd", "set-data-aside", "place-data", "start-etcd"))


def test_bump_exceeds_everything_seen_ten_times_over() -> None:
    """A damaged snapshot's revision was handed out too."""
    look = look_at("save hours_ago=2 revision=1000; save revision=501000 state=damaged; wipe all")

    [bump] = set(look.at("build-data.bump_revision"))

    assert bump >= 10 * 500_000
    assert look.at("verify-cluster.lowest_revision") == [501_000]


def test_advice_for_a_machine_that_nobody_saw_costs_no_cluster_its_data() -> None:
    """It is only named with --lost. The original of a copy may serve there."""
    plan = look_at("nodes cp1; save; silence cp2 cp3; wipe cp1; say lost cp2 cp3").plan

    [advice] = [sentence for sentence in plan.afterwards if "cp2" in sentence or "cp3" in sentence]

    assert all(words in advice for words in ("cp2, cp3", "still serves another cluster", "aside"))
    assert "empty" not in advice


def test_each_machine_that_is_left_out_is_named_once() -> None:
    told = look_at(f"{TWO_UNSEEN}; say lost cp1 cp2").plan.afterwards

    assert [sum(name in sentence for sentence in told) for name in ALL.split()] == [1, 1, 0]


def test_nodes_that_are_not_configured_are_asked_for_with_the_line_to_write() -> None:
    restore = look_at("nodes; save; silence all; say lost cp1 cp2 cp3").at("restore")

    section = restore.manual_steps[0].partition("control_plane: ")[2].partition("`")[0]

    assert "nodes that run etcd are not configured" in restore.obstacle
    assert [node["name"] for node in yaml.safe_load(section)["nodes"]] == ["cp1", "cp2", "cp3"]


def test_plan_is_stale_when_a_member_comes_back_or_its_snapshot_is_lost() -> None:
    """Neither time nor a newer snapshot makes it so."""
    world = bend(PlanningHarness(), "save hours_ago=2; wipe all")
    plan, chosen = world.plan(), world.meanings["S1"]

    def changes(orders: str = "") -> tuple[str, ...]:
        return plan.facts.describe_changes(current_plan_facts(plan, bend(world, orders).assess()))

    assert changes("clock.advance 600; save") == ()
    for key in [key for key in world.store.keys if chosen in key]:
        world.store.delete(key)
    assert any(chosen in change for change in changes())
    assert any("cp1" in change and "wiped" in change for change in changes("cluster.cp1.start"))


def test_plan_names_the_unsigned_snapshot_that_a_person_trusted(tmp_path: Path) -> None:
    """Whoever reads the plan sees it, and the look before the run still finds the snapshot."""
    world, owner = bend(PlanningHarness(), f"{GONE}; ask snapshot=S1"), Person(tmp_path, "owner")
    chosen, world.store.signatures = world.meanings["S1"], owner.signatures(trusting=[owner])

    with pytest.raises(SnapshotNotVouched):
        world.plan()
    world.ask(snapshot="S1", trust_unsigned=(chosen,))
    plan = world.plan()

    assert plan.trusted_unsigned == (chosen,)
    assert parse_plan_file(json.dumps(plan_document(plan)).encode(), subject="plan.json") == plan
    assert current_plan_facts(plan, world.assess(plan.trusted_unsigned)).snapshot_id == chosen
    assert current_plan_facts(plan, world.assess()).snapshot_id == ""
