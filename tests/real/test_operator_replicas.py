"""Operators under the chart's service account, over a real API server and a real etcd: leases and requests."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.snapshots.slot_claims import MAX_DECISION_BYTES, SlotDecision
from real.kube_site import KubeSite, make_site
from real.operator_process import STALLS_AFTER, OperatorUnderTest, operator_settings, stalling
from real.peers.local_cluster import LocalCluster, stand_still
from real.peers.tcp_proxy import TcpProxy
from real.peers.weed import WeedS3
from real.store_settings import open_bucket, s3_section
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.timeout(600)
QUICK = {"duration": "15s", "renew_deadline": "8s", "retry_period": "1s", "request_timeout": "3s", "claim_life": "30s"}
"""Shorter than any installation has them, and long enough that an API server which is merely slow costs no lease."""
LONG = QUICK | {"duration": "20m", "renew_deadline": "10m", "request_timeout": "30s"}
"""No test waits until one of these has run out: whoever leads after another one was handed its lease."""
OWN_SERVER = pytest.mark.parametrize("rig", ["fresh_kube_apiserver"], indirect=True)


class Rig:
    """What all replicas share. They store in a directory, or in a bucket after `use_bucket`."""

    def __init__(self, directory: Path, etcd: LocalCluster, site: KubeSite, stack: ExitStack) -> None:
        self.directory, self.etcd, self.site, self._stack = directory, etcd, site, stack
        self.prod = operator_settings(etcd, directory, health={"interval": "5s"})["clusters"][0]
        self.kubernetes = {"kubeconfig": str(site.kubeconfig), "resync": "5s", "records": 2, "leases": QUICK}
        self._stores: dict[str, Any] = {}
        self.operator = operator_settings(etcd, directory)["operator"]

    def use_bucket(self, server: WeedS3, bucket: str) -> None:
        """And leave requests alone."""
        section = s3_section(server, bucket, self.directory / "keys")
        self.bucket = self._stack.enter_context(closing(open_bucket(section)))
        s3 = section.model_dump(mode="json", include={"bucket", "endpoint", "access_key_file", "secret_key_file"})
        self._stores = {"stores": [{"name": "main", "s3": s3}]}
        self.kubernetes |= {"requests": False, "records": 0}

    def replica(self, name: str, *, clusters: tuple[str, ...] = ("prod",), endpoint: str = "") -> OperatorUnderTest:
        place = self.directory / name
        place.mkdir()
        etcd = self.prod["etcd"] | ({"endpoints": [endpoint]} if endpoint else {})
        config = operator_settings(self.etcd, self.directory) | self._stores | {"scratch_dir": str(place)}
        config |= {"kubernetes": self.kubernetes, "operator": self.operator}
        config["clusters"] = [self.prod | {"name": each, "etcd": etcd} for each in clusters]
        return self._stack.enter_context(OperatorUnderTest(place, config))

    def stored(self, name: str = "manifest.json", cluster: str = "prod") -> list[dict[str, Any]]:
        """Return the records of this name that the bucket holds, oldest first."""
        keys = sorted(each.key for each in self.bucket.list(f"v1/{cluster}/") if each.key.endswith(f"/{name}"))
        return [json.loads(self.bucket.get(key, limit_bytes=MAX_DECISION_BYTES)) for key in keys]

    def answer(self, name: str, *phases: str, plural: str = "etcdsnapshots") -> dict[str, Any]:
        """Return a request once it is in one of these phases, or has ended."""
        return self.site.wait_for(plural, name, lambda s: s.get("phase") in (*phases, "Completed", "Failed", "Refused"))


@pytest.fixture
def rig(
    request: pytest.FixtureRequest,
    tmp_path: Path,
    fresh_cluster: Callable[..., LocalCluster],
    stock_program: Callable[[str], Path],
) -> Iterator[Rig]:
    if hasattr(request, "param"):
        server, namespace = request.getfixturevalue(request.param)(), "default"
    else:
        server, namespace = map(request.getfixturevalue, ("kube_apiserver", "kube_namespace"))
    site = make_site(server, namespace, stock_program=stock_program)
    with closing(site.admin), closing(site.account), ExitStack() as stack:
        yield Rig(tmp_path, fresh_cluster(size=1), site, stack)


def led(replica: OperatorUnderTest) -> int:
    """Return how many clusters a replica says that it leads."""
    return len(re.findall(r"^etcd_dr_leader\{.*\} 1\.0$", replica.get("/metrics"), re.MULTILINE))


def survives(replica: OperatorUnderTest) -> bool:
    with suppress(OSError):  # it is not ready yet
        return "survival mode" in replica.get("/readyz") and "etcd_dr_survival_mode 1.0" in replica.get("/metrics")
    return False


def test_clusters_are_shared_and_those_of_a_killed_replica_taken_over(
    rig: Rig, s3_server: WeedS3, s3_bucket: str
) -> None:
    rig.use_bucket(s3_server, s3_bucket)
    both = ("prod", "stage")
    a = rig.replica("a", clusters=both)
    a.wait_for(lambda: led(a) == 2, "leader of all", every=0.5)
    b = rig.replica("b", clusters=both)
    b.wait_for(lambda: (led(a), led(b)) == (1, 1), "fair spread", every=0.5)
    b.wait_for(lambda: all(rig.stored(cluster=name) for name in both), "first snapshots", every=0.5)

    a.process.kill()

    b.wait_for(lambda: led(b) == 2, "take-over", every=1)
    assert b.stop() == 0
    assert [len(rig.stored(cluster=name)) for name in both] == [1, 1], "the first slot was taken once, whoever led"
    assert [len(rig.stored("decision.json", name)) for name in both] == [1, 1]


def test_standby_reports_the_leaders_snapshot_without_waiting_for_its_catalogue_interval(rig: Rig) -> None:
    rig.operator = {"listen": "127.0.0.1:0", "catalogue_interval": "24h"}
    leader = rig.replica("a")
    leader.wait_for_event("snapshot.committed")
    standby = rig.replica("b")
    standby.wait_for_metrics('restorable_points{cluster="prod",store="main"} 1.0', "next_run_timestamp_seconds{")

    rig.site.request("EtcdSnapshot", "second")

    standby.wait_for_metrics('restorable_points{cluster="prod",store="main"} 2.0')
    assert (led(leader), led(standby)) == (1, 0)


@pytest.mark.matrix
def test_leader_stopped_in_its_tracks_in_mid_upload_makes_no_second_snapshot(
    rig: Rig, s3_server: WeedS3, s3_bucket: str, tcp_proxy: Callable[[int], TcpProxy]
) -> None:
    """SIGSTOP while the stream runs, another one takes over and saves, SIGCONT: the slot has one snapshot."""
    rig.use_bucket(s3_server, s3_bucket)
    proxy, prefix = stalling(rig.etcd, tcp_proxy), ClusterLayout("", "prod").snapshots
    a = rig.replica("a", endpoint=proxy.endpoint)
    a.wait_for_event("leadership.begun")
    b = rig.replica("b")  # while the stream begins: it must not be given up before the second one is there
    a.wait_for(lambda: proxy.bytes_to_client >= STALLS_AFTER, "stream under way")
    b.wait_for_event("operator.started")

    stand_still(a.process)
    b.wait_for_event("snapshot.committed")
    proxy.heal()
    a.process.send_signal(signal.SIGCONT)
    a.wait_for(lambda: a.of("snapshot.failed") or a.of("slot.lost"), "end of the first replica's run")

    def begun() -> set[str]:
        found = (*rig.bucket.list(prefix), *rig.bucket.unfinished_uploads(prefix))
        return {each.key.removeprefix(prefix).partition("/")[0] for each in found}

    [manifest] = rig.stored()
    a.wait_for(lambda: begun() == {manifest["id"]}, "end of what it had begun", every=0.5)
    assert manifest["fencing"] > a.of("leadership.begun")[0]["fencing"]
    assert (a.of("snapshot.committed"), a.stop(), b.stop()) == ([], 0, 0)


@pytest.mark.matrix
@OWN_SERVER
def test_api_server_hangs_and_scheduled_slots_go_on_once_each(rig: Rig, s3_server: WeedS3, s3_bucket: str) -> None:
    """It accepts connections and answers nothing: nobody leads on, both say so, and the leases come back."""
    rig.use_bucket(s3_server, s3_bucket)
    rig.prod["schedule"] = {"cron": "* * * * *"}
    a, b = rig.replica("a"), rig.replica("b")
    a.wait_for(lambda: led(a) + led(b) == 1 and rig.stored(), "first snapshot", every=0.5)

    rig.site.server.pause()
    a.wait_for(lambda: survives(a) and survives(b), "survival mode", every=0.5)
    assert led(a) + led(b) == 0
    a.wait_for(lambda: rig.stored()[-1]["fencing"] is None, "a slot without the API", seconds=160, every=2)
    rig.site.server.resume()
    a.wait_for(lambda: rig.stored()[-1]["fencing"] is not None, "a slot under a lease", seconds=220, every=2)
    assert (led(a) + led(b), survives(a), survives(b), a.stop(), b.stop()) == (1, False, False, 0, 0)

    manifests, decisions = rig.stored(), [SlotDecision.model_validate(each) for each in rig.stored("decision.json")]
    assert sorted(each.manifest.id for each in decisions) == sorted(each["id"] for each in manifests), "one for a slot"
    assert len(a.of("snapshot.committed")) + len(b.of("snapshot.committed")) == len(manifests)
    # A snapshot that came late for its slot is one for the slot after it, too, if that had begun.
    taken = {datetime.fromisoformat(each["taken_at"]).replace(second=0, microsecond=0) for each in manifests}
    served = sorted(taken | {each.slot for each in decisions})
    assert {later - earlier for earlier, later in pairwise(served)} == {timedelta(minutes=1)}, "no slot was missed"


def test_a_day_of_requests(rig: Rig) -> None:
    """What kubectl's user asks for is answered; records follow the store; a second replica goes on after a stop."""
    del rig.prod["schedule"]
    rig.kubernetes["leases"] = LONG
    first = rig.replica("a")

    snapshot_id = ask_for_a_snapshot(rig, first)
    see_records_come_back(rig, first)
    ask_by_the_plugin(rig)

    first.wait_for_metrics(
        'requests_followed{kind="EtcdSnapshot"} 1.0',
        'requests_answered_total{cluster="prod",kind="EtcdDrill",phase="Completed"} 1.0',
    )
    assert first.of("snapshot.committed")[0]["snapshot_id"] == snapshot_id
    assert not first.of("requests.unheard")
    hand_over_amid_requests(rig, first)


def ask_for_a_snapshot(rig: Rig, operator: OperatorUnderTest) -> str:
    """It has its status, its conditions, and a word for each step, where docs/how-to/use-custom-resources.md says."""
    site = rig.site

    def reasons() -> list[str]:
        events = site.admin.get(f"/api/v1/namespaces/{site.namespace}/events")["items"]
        return sorted(each["reason"] for each in events if each["involvedObject"]["name"] == "before-upgrade")

    site.request("EtcdSnapshot", "before-upgrade", note="1.34 to 1.35", pin=True)
    status = rig.answer("before-upgrade")["status"]

    assert {each["type"]: (each["status"], each["reason"]) for each in status["conditions"]} == {
        "Accepted": ("True", "Admitted"),
        "Stored": ("True", "Committed"),
        "Proven": ("True", "Consistent"),
        "Failed": ("False", "Completed"),
    }
    assert (status["phase"], status["store"], status["pinned"]) == ("Completed", "main", True)
    assert min(status["revision"], status["sizeBytes"]) >= 1
    proofs = {each["level"]: each["result"] for each in status["proofs"]}
    assert proofs == dict.fromkeys(("stored", "intact", "consistent"), "passed")
    assert (rig.directory / "store" / "v1" / "prod" / "snapshots" / status["snapshotID"] / "pin.json").exists()
    operator.wait_for(lambda: reasons() == ["Completed", "Started"], "events")
    site.kubectl("wait", "--for=jsonpath={.status.phase}=Completed", "esnap/before-upgrade")
    site.kubectl("wait", "--for=condition=Proven", "esnap/before-upgrade")
    assert "accepted by" in site.kubectl("describe", "esnap", "before-upgrade")
    return status["snapshotID"]


def see_records_come_back(rig: Rig, operator: OperatorUnderTest) -> None:
    """A request that has had its time goes, and becomes a record; deleting that one makes it come back."""
    site = rig.site
    site.request("EtcdSnapshot", "short", ttlSecondsAfterFinished=1)
    operator.wait_for(lambda: site.names("etcdsnapshots")[-1].startswith("prod-"), "record", every=0.5)
    [_, record] = site.names("etcdsnapshots")
    shown = rig.answer(record)
    assert (shown["metadata"]["labels"]["etcd-dr.io/cluster"], shown["status"]["proven"]) == ("prod", "consistent")
    assert record in site.kubectl("get", "esnap", "-l", "etcd-dr.io/cluster=prod", "--sort-by=.status.takenAt")

    site.admin.delete(site.path("etcdsnapshots", record))

    operator.wait_for(lambda: record in site.names("etcdsnapshots"), "record again", every=0.5)
    assert rig.answer(record)["metadata"]["uid"] != shown["metadata"]["uid"]
    assert len(list(rig.directory.glob("store/v1/prod/snapshots/*/manifest.json"))) == 2


def ask_by_the_plugin(rig: Rig) -> None:
    """`kubectl etcd-dr request …` is found by kubectl, speaks as its user, and its exit status is the answer."""
    site, home = rig.site, str(rig.directory)
    (rig.directory / "kubectl-etcd_dr").symlink_to(Path(sys.executable).with_name("etcd-dr"))

    def plugin(words: str) -> subprocess.CompletedProcess[str]:
        command = [site.kubectl_program, "etcd-dr", "request", *words.split(), "-n", site.namespace]
        environment = {"PATH": home, "KUBECONFIG": str(site.server.admin_kubeconfig), "HOME": home}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=180, check=False)

    snapshot = plugin("snapshot --cluster prod --note by-hand -o json")
    drill = plugin("drill --cluster prod --name rehearsal -o json")
    refused = plugin("snapshot --cluster staging --name elsewhere -o json")
    table = plugin("snapshot --cluster prod --name unawaited --no-wait")

    assert [each.returncode for each in (snapshot, drill, refused, table)] == [0, 0, 1, 0], (
        snapshot.stderr + drill.stderr
    )
    assert list(differences(examples()["request snapshot"], json.loads(snapshot.stdout))) == []
    assert list(differences(examples()["request drill"], json.loads(drill.stdout))) == []
    assert json.loads(snapshot.stdout)["snapshot"]["proven"] == "consistent"
    assert json.loads(refused.stderr.splitlines()[-1])["error"]["code"] == "kubernetes.request_failed"
    assert "EtcdDrill rehearsal" in drill.stderr
    assert "EtcdSnapshot" in table.stdout
    assert "kubectl etcd-dr request snapshot" in plugin("snapshot --help").stdout
    drilled, why = rig.answer("rehearsal", plural="etcddrills")["status"], rig.answer("elsewhere")["status"]
    assert (drilled["result"], drilled["rtoSeconds"] > 0) == ("passed", True)
    assert drilled["snapshotID"] in snapshot.stdout
    assert ("Accepted", "False", "UnknownCluster") in [(c["type"], c["status"], c["reason"]) for c in why["conditions"]]
    assert "prod" in why["error"]["message"]
    assert rig.answer("unawaited")["status"]["phase"] == "Completed"


def hand_over_amid_requests(rig: Rig, first: OperatorUnderTest) -> None:
    """Both see every request and one carries it out; when that one is stopped it lets go, and none is lost."""
    second, before = rig.replica("b"), len(first.of("snapshot.committed"))
    second.wait_for_event("operator.started")
    for name in ("one", "two", "three"):
        rig.site.request("EtcdSnapshot", name)
    rig.answer("one", "Running")

    assert first.stop() == 0
    rig.site.request("EtcdSnapshot", "four")

    answers = [rig.answer(name)["status"] for name in ("one", "two", "three", "four")]
    committed = [*first.of("snapshot.committed")[before:], *second.of("snapshot.committed")]
    assert sorted(each["snapshotID"] for each in answers) == sorted(told["snapshot_id"] for told in committed)
    assert second.of("snapshot.committed")


@pytest.mark.matrix
@OWN_SERVER
def test_api_that_dies_in_the_middle_of_a_request_gets_its_answer_later(
    rig: Rig, tcp_proxy: Callable[[int], TcpProxy]
) -> None:
    """The snapshot is stored while the API is gone, and the status says so when it is back: once."""
    del rig.prod["schedule"]
    rig.prod["health"] = {"interval": "1h"}  # the one round at the start: no more bytes than are awaited
    proxy = stalling(rig.etcd, tcp_proxy)
    operator = rig.replica("a", endpoint=proxy.endpoint)
    rig.site.request("EtcdSnapshot", "now")
    operator.wait_for(lambda: proxy.bytes_to_client >= STALLS_AFTER, "stream under way")

    rig.site.server.kill()
    operator.wait_for_metrics("survival_mode 1.0")  # nobody takes over: the work goes on all the same
    proxy.heal()
    operator.wait_for_metrics("requests_unreported 1.0")
    rig.site.server.start()

    status, [committed] = rig.answer("now")["status"], operator.of("snapshot.committed")
    assert (status["phase"], status["snapshotID"]) == ("Completed", committed["snapshot_id"])
    assert {told["kind"] for told in operator.of("requests.unheard")} == {"EtcdSnapshot", "EtcdDrill"}
    operator.wait_for(lambda: len({told["kind"] for told in operator.of("requests.heard_again")}) == 2, "both kinds")
    assert operator.stop() == 0
