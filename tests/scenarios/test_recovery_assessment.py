"""What is seen of a broken cluster: verdicts, causes and the quorum. `scenarios.assessment_rows` explains the rows."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from builders.planning import CLUSTER_ID, PlanningHarness
from etcd_dr.domain.members.observation import EndpointObservation, ProbeResult
from etcd_dr.domain.recovery.assessment import Assessment, AssessmentInput, QuorumStatus
from etcd_dr.domain.recovery.assessor import assess
from etcd_dr.domain.recovery.journal import RecoveryLock
from etcd_dr.errors import ConfigError, EtcdError, Failure, MemberTimeout, UsageError
from etcd_dr.workflows.journal.lock import acquire_lock
from etcd_dr.workflows.recovery.plan import current_plan_facts
from fakes.clock import MORNING
from rows import bend, rows
from scenarios.assessment_rows import Lacks, Look, Row

ALL_DOWN, DISPUTE = "may-return, all down: start all", "held, dispute: no advice"

QUORUM = {
    "a sound cluster needs nothing, and goes back to a snapshot only on a word": Row(
        "save",
        "held: nothing",
        {
            "seen.members.node": "cp1 cp2 cp3",
            "seen.last_alive_at": MORNING,
            "seen.cluster_id": CLUSTER_ID,
            "seen.highest_observed_revision": 1000,
            "seen.etcd_version": "3.5.30",
            "possible": "nothing restore",
            "nothing.is_ready": True,
            "commands": "--snapshot S1 --roll-back",
        },
    ),
    "one of one is a majority": Row("size 1; wipe all; save", "lost, all wiped: restore S1"),
    "without a store the nodes say who the members are": Row(
        "with_store=False; stop all",
        ALL_DOWN,
        {"seen.cluster_id": CLUSTER_ID, "seen.notes": "...the etcd settings on the nodes..."},
    ),
    "a store that refuses is noted and hides nothing": Row(
        "stop all; store_fails store.denied get list",
        ALL_DOWN,
        {"survey.catalog.failure_code": "store.denied", "seen.notes": "...store.denied..."},
    ),
    "a word about one of two silent members is not enough": Row(
        "save; lose_node cp1 cp2; say lost cp1", "cannot-tell, cp1 said-lost, cp2 unknown: no advice"
    ),
    "a word never overrules what is seen": Row(
        "save; wipe cp1; stop cp2; say intact cp1; say lost cp2 cp3",
        "may-return, cp1 wiped, cp2 down: start cp2",
        {"seen.members.contradiction": "...does not exist...its data exists...it is responding"},
    ),
    "a slow node is a value": Row(
        "stop cp1; node cp1 seconds_per_call=1000",
        "may-return, cp1 unknown: start",
        {"cp1.node_state.failure_code": "node.unreachable"},
    ),
    "members without a node and nodes without a member are rows": Row(
        "nodes cp1 cp2 spare; wipe spare",
        "held, spare wiped: replace spare",
        {
            "seen.members.name": "cp1 cp2 cp3 spare",
            "seen.members.node": ["cp1", "cp2", "", "spare"],
            "seen.voters.name": "cp1 cp2 cp3",
        },
    ),
    "the revision of a snapshot that would not be used was handed out too": Row(
        "save hours_ago=2 revision=5000 state=damaged; save; wipe cp1 cp2",
        "lost, cp1 cp2 wiped: rebuild cp3",
        {"seen.highest_observed_revision": 5000},
    ),
    "a member of k3s, whose name went with its data, is known by its node's": Row(
        "members cp1-0a1b2c3d cp2-0a1b2c3d; nodes cp1 cp2; save; silence all; wipe all; run_by_k3s; "
        "launch all member_name=default data_dir=/d peer_urls=() client_urls=()",
        "lost, all wiped: restore S1",
        {"seen.members.name": "cp1-0a1b2c3d cp2-0a1b2c3d", "seen.members.node": "cp1 cp2"},
    ),
}

DATA = {
    "a page that cannot be read is no source": Row(
        "stop cp3; data cp3 damage='page 7'", "held, cp3 damaged: replace cp3", {"cp3.can_be_source": False}
    ),
    "a database without its WAL is a source": Row(
        "stop cp3; data cp3 has_wal=False", "held, cp3 damaged: replace cp3", {"cp3.can_be_source": True}
    ),
    "data of a removed member is not its successor's": Row(
        "stop cp3; data cp3 member_id=0x99", "held, cp3 damaged: replace cp3"
    ),
    "data of another cluster is no source": Row(
        "stop cp3; data cp3 cluster_id=0xBAD", "held, cp3 foreign: no advice", {"cp3.can_be_source": False}
    ),
    "a process of another cluster is foreign": Row(
        "save; member cp3 cluster_id=0xBAD", "held, cp3 foreign: no advice", {"seen.cluster_id": CLUSTER_ID}
    ),
    "data of a majority counts though the store does not know its id": Row(
        "save; stop all; data all cluster_id=0xAB",
        "may-return, dispute, all down: no advice",
        {"seen.cluster_id": 0xAB, "seen.notes": "...recovered outside etcd-dr..."},
    ),
    "an odd leader is a dispute": Row("save; diverge cp1", DISPUTE, {"refusal": "...leader..."}),
    "one against one is a dispute": Row("diverge cp2; stop cp3", "held, dispute, cp3 down: no advice"),
    "three that all differ are a dispute": Row(
        "member cp2 revision=1100; member cp3 revision=1200", DISPUTE, {"seen.data_conflict": "...no majority..."}
    ),
    "the alarm CORRUPT with another hash is damage": Row(
        "alarm cp2 CORRUPT; diverge cp2", "held, cp2 damaged: replace cp2"
    ),
    "survivors that crashed do not differ by revision": Row(
        "size 5; stop cp3 cp4 cp5; member cp2 revision=1005", "may-return, cp3 cp4 cp5 down: start cp3,cp4,cp5"
    ),
}

DOWN, HANGS = "stop cp3; log starting cp3; log", "member cp3 hangs=True; log_error"
REFUSED = "'tls: failed to verify certificate: x509: certificate is valid for cp9.example, not cp3.example' about=<cp3>"
EXPIRED = "'x509: certificate has expired or is not yet valid'"
MANIFEST_WRONG = "held, cp3 down (manifest-wrong): repair manifest-wrong"
RENEWED = "held, cp3 down (certificate-expired): repair certificate-expired"

CAUSES = {
    "a panic over pages is damage": Row(f"{DOWN} freepages cp3", "held, cp3 damaged: replace cp3"),
    "a log that is too short is damage": Row(f"{DOWN} tocommit cp3", "held, cp3 damaged: replace cp3"),
    "a removal is damage": Row(f"{DOWN} removed cp3", "held, cp3 damaged: replace cp3"),
    "a name that is not listed": Row(
        f"""{DOWN} "couldn't find local name in the initial cluster configuration" cp3""", MANIFEST_WRONG
    ),
    "a missing file": Row(
        f"{DOWN} 'open /etc/kubernetes/pki/etcd/peer.crt: no such file or directory' cp3", MANIFEST_WRONG
    ),
    "a stranger's request is no cause": Row(f"{DOWN} 'request cluster ID mismatch' cp3", "held, cp3 down: start cp3"),
    "an old alarm is no cause": Row("stop cp3; log nospace cp3", "held, cp3 down: start cp3"),
    "a full disk needs no log, and without a manifest nothing is known": Row(
        "stop cp1 cp2; node cp1 free_bytes=4096; node cp2 launch=None",
        "may-return, cp1 down (disk-full), cp2 unknown: repair disk-full",
    ),
    "a start that failed for an unknown reason is read by a person": Row(
        "stop cp2 cp3; log started all; log served all; log started cp2 cp3; log ended cp2 cp3",
        "may-return, cp2 cp3 down (manifest-wrong): repair manifest-wrong",
        {"cp2.evidence.-1": "...something new..."},
    ),
    "a member that served before it ended is started": Row(
        "stop cp2 cp3; log started all; log served all; log ended cp2 cp3", "may-return, cp2 cp3 down: start cp2,cp3"
    ),
    "only the peers say that they refuse its certificate": Row(f"{HANGS} cp1 {REFUSED} minutes_ago=0", MANIFEST_WRONG),
    "peers say it by their own clocks": Row(f"{HANGS} cp1 {REFUSED} minutes_ago=0 clock_lags=7", MANIFEST_WRONG),
    "what they said long ago is over": Row(f"{HANGS} cp1 {REFUSED} minutes_ago=10", "held, cp3 down: start cp3"),
    "it is over also by a clock that lags": Row(
        f"{HANGS} cp1 {REFUSED} minutes_ago=10 clock_lags=7", "held, cp3 down: start cp3"
    ),
    "a running member is judged by what it just said": Row(f"{HANGS} cp3 {EXPIRED} minutes_ago=1", RENEWED),
    "it is not judged by older words": Row(f"{HANGS} cp3 {EXPIRED} minutes_ago=30", "held, cp3 down: start cp3"),
    "one that has ended keeps its last words": Row(f"{HANGS} cp3 {EXPIRED} minutes_ago=30; stop cp3", RENEWED),
    "one log tells of a certificate that the others have pushed out": Row(
        f"member all hangs=True; log {EXPIRED} cp3",
        "may-return, cp1 cp2 down, cp3 down (certificate-expired): repair certificate-expired",
    ),
    "expired peer certificates are renewed and not waited for": Row(
        "member all is_partitioned=True; expire_peer_certificates",
        "may-return, all answers (certificate-expired): repair certificate-expired",
    ),
}

WRONG_NAME = "the member's certificate is not for 10.0.0.3 but for cp9.example"
STRANGER = "the member's certificate was signed by CN=other, which is not trusted by /ca.crt"

REFUSALS = {
    "members that refuse our login may serve everybody else": Row(
        "save; member all denies=True",
        "cannot-tell, blind, all down: no advice",
        {"seen.access_problem": "...login...", "possible": []},
    ),
    "without a leader a member refuses every login": Row(
        "member cp1 denies=True; stop cp2 cp3",
        ALL_DOWN,
        {"cp1.evidence": "...waiting for quorum..."},
    ),
    "our own expired certificate blinds us, whatever else is seen": Row(
        "save; expire_own_certificate; node all data=None is_running=False",
        "lost, blind, all wiped: no advice",
        {"possible": [], **{f"{way}.obstacle": ".../client.crt..." for way in ("start", "rebuild", "restore")}},
    ),
    **{
        f"a running member with a wrong certificate is not started: {problem}": Row(
            f'member cp3 tls_problem="{problem}"',
            MANIFEST_WRONG,
            {"cp3.evidence.-1": f"...{problem}...", "start.is_possible": False},
        )
        for problem in (WRONG_NAME, STRANGER)
    },
    "a wrong CA file here looks like wrong certificates everywhere": Row(
        f'member all tls_problem="{STRANGER}"',
        "cannot-tell, blind, all down (manifest-wrong): no advice",
        {"seen.access_problem": f"...{STRANGER}..."},
    ),
    "a majority that refuses only us may serve everybody else": Row(
        f'member cp1 is_partitioned=True; member cp2 cp3 tls_problem="{STRANGER}"',
        "cannot-tell, blind, cp2 cp3 down (manifest-wrong): no advice",
        {"seen.access_problem": f"...{STRANGER}..."},
    ),
    "so may a majority that the Kubernetes API does not lead to": Row(
        "member cp1 is_partitioned=True; cannot_ask cp2 cp3", "cannot-tell, blind, cp2 cp3 down: no advice"
    ),
    "a wrong certificate of one keeps nobody from starting the others": Row(
        f'member cp1 tls_problem="{WRONG_NAME}"; stop cp2 cp3',
        "may-return, cp1 down (manifest-wrong), cp2 cp3 down: start cp2,cp3",
    ),
}

NEVER_VOTES = "size 2; add_learner cp3 is_called_voter=True"
KNOWS_IT = f"{NEVER_VOTES}; database_lists cp1 votes=cp1,cp2 learns=cp3; wipe cp2 cp3"

LEARNERS = {
    "a silent learner is stuck, and replaced": Row(
        "add_learner cp4; wipe cp4",
        "held, cp4 wiped (learner-stuck): replace cp4",
        {"cp4.is_voter": False, "add-learner.peer_urls": "https://cp4.example:2380"},
    ),
    "a lagging one is left to catch up unless it is asked for": Row(
        "add_learner cp4 raft_applied_index=1000; ask replace member=cp4",
        "held, cp4 learner (learner-behind): nothing",
        {"chosen": "replace cp4"},
    ),
    "one that is called a voter can never be promoted": Row(
        "add_learner cp4 is_called_voter=True", "held, cp4 learner (learner-stuck): replace cp4"
    ),
    "a learner that is called a voter brings no quorum back": Row(
        f"{NEVER_VOTES}; wipe cp2",
        "lost, cp2 wiped, cp3 learner: rebuild cp1",
        {
            "cp3.is_voter": False,
            "seen.notes": "...cp3...listed as a voting member, but is a learner according to its metrics...corrected role",
        },
    ),
    "a survivor's database tells who never voted": Row(
        KNOWS_IT, "lost, cp2 cp3 wiped: rebuild cp1", {"seen.voters.name": "cp1 cp2"}
    ),
    "a stopped survivor's database tells it too": Row(
        f"{KNOWS_IT}; stop cp1", "lost, cp1 down, cp2 cp3 wiped: rebuild cp1", {"seen.voters.name": "cp1 cp2"}
    ),
    "removed members in a database do not count": Row(
        "nodes cp1; database_lists cp1 votes=cp1; size 1; stop cp1",
        "may-return, all down: start cp1",
        {"seen.members.name": "cp1"},
    ),
    "up to etcd 3.6 an update would make a voter of a learner that moved": Row(
        "add_learner cp4; move_address cp4; cluster.cp4.start",
        "held, cp4 learner (learner-stuck): replace cp4",
        {"steps": Lacks("update-peer-urls")},
    ),
}


@rows("row", QUORUM | DATA | CAUSES | REFUSALS | LEARNERS)
def test_cluster_is_assessed(row: Row) -> None:
    row.check()


def test_word_about_nobody_is_refused() -> None:
    """A misspelt name must not be taken for silence."""
    with pytest.raises(UsageError, match="cp1, cp2, cp3"):
        bend(PlanningHarness(), "say lost cp9").assess()


def test_recovery_that_has_not_ended_is_named() -> None:
    world = PlanningHarness()
    acquire_lock(world.archive, RecoveryLock(recovery_id="left", by="bob@office", place="/state", since=MORNING))

    notes = world.assess().assessment.notes

    assert [note for note in notes if "bob@office" in note and note.endswith("etcd-dr recover status left")]


def test_members_under_load_do_not_differ() -> None:
    """Each is asked at another moment, and between its own two numbers more is written."""
    world = PlanningHarness()

    def write_on(endpoint: str, method: str) -> None:
        for member in world.cluster.members:
            member.revision += 7
            member.raft_index += 7
            member.raft_applied_index = member.raft_index - 3

    world.cluster.on_call = write_on

    assert Look(world).summary == "held: nothing"


def assessed_with(gathered: AssessmentInput, *endpoints: EndpointObservation) -> Assessment:
    return assess(replace(gathered, observation=replace(gathered.observation, endpoints=endpoints)))


def test_learner_that_takes_no_login_hides_no_loss_of_the_quorum() -> None:
    """It refuses everybody without a voter's token. Where it is all that we ask, the voters may serve."""
    world = bend(PlanningHarness(), "size 2; add_learner cp3 denies=True")
    gathered = world.assess().gathered
    learner = gathered.observation.endpoints[-1]
    world.stop("cp1", "cp2")
    silent = world.assess().gathered.observation.endpoints[:-1]  # the learner still names the last leader

    assert assessed_with(gathered, *silent, learner).access_problem == ""
    assert "login" in assessed_with(gathered, learner).access_problem


def test_missing_key_on_this_machine_says_nothing_about_members_that_run() -> None:
    world = PlanningHarness()
    failed: ProbeResult[Any] = ProbeResult.failed(Failure(ConfigError.code, "/client.key: no such file"))
    endpoints = [EndpointObservation(endpoint, True, status=failed) for endpoint in world.cluster.endpoints]

    found = assessed_with(world.assess().gathered, *endpoints)

    assert found.quorum is QuorumStatus.CANNOT_TELL
    assert "/client.key" in found.access_problem


def test_data_from_the_future_tells_no_time() -> None:
    world = PlanningHarness()
    world.written_at(MORNING + timedelta(days=900))

    found = world.assess().assessment

    assert [member.data and member.data.written_at for member in found.members] == [None] * 3
    assert any("timedatectl" in note for note in found.notes)


class ElectingWorld(PlanningHarness):
    """The leader has lost its data; `on_wait` is what happens while a look waits for the election."""

    def __init__(self) -> None:
        super().__init__()
        bend(self, "save; wipe cp1")
        self.waits: list[float] = []
        self.pause = self._wait
        self.on_wait: Callable[[], object] = lambda: None

    def _wait(self, seconds: float) -> None:
        self.waits.append(seconds)
        self.clock.advance(seconds)
        self.on_wait()

    def lead(self) -> None:
        self.cluster.leader = "cp2"


def test_election_neither_hides_a_lost_member_nor_makes_a_plan_stale() -> None:
    """Who looks at that moment sees no quorum, and would wait for members to find one another."""
    world = ElectingWorld()
    world.on_wait = world.lead

    look = Look(world)
    assert (look.chosen, len(world.waits)) == ("replace cp1", 1)

    world.cluster.leader = None
    assert look.plan.facts.describe_changes(current_plan_facts(look.plan, world.assess())) == ()


def test_member_that_has_not_heard_of_the_leader_yet_is_waited_for() -> None:
    world = bend(ElectingWorld(), "lead")
    late = world.cluster["cp3"]
    late.errors["read"] = MemberTimeout("etcdserver: leader changed", context={"reason": "leader-changed"})
    world.on_wait = late.errors.clear

    assert Look(world).chosen == "replace cp1"


def test_members_that_elect_nobody_are_not_waited_for_without_end() -> None:
    world = ElectingWorld()

    assert world.assess().assessment.quorum is QuorumStatus.MAY_RETURN
    assert 10 <= sum(world.waits) < 11


def test_nobody_waits_for_what_cannot_come() -> None:
    """Too few are left to elect a leader; or the alarm CORRUPT forbids every read."""
    too_few, corrupt = bend(ElectingWorld(), "wipe cp2"), bend(ElectingWorld(), "lead; alarm cp3 CORRUPT")
    corrupt.member("cp2", "cp3", errors={"read": EtcdError("corrupt cluster", context={"reason": "corrupt"})})

    corrupt.assess()

    assert too_few.assess().assessment.quorum is QuorumStatus.LOST_FOR_GOOD
    assert too_few.waits == corrupt.waits == []
