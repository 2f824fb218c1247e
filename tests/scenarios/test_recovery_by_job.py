"""A large snapshot is fetched on the claim by a Job: a real shell, codec and download, and an API that runs the fetcher."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pyrage
import pytest

from builders.recovery import RecoveryHarness
from etcd_dr.adapters import fetcher
from etcd_dr.adapters.codec import AgeIdentity, EnvelopeDecoder, EnvelopeEncoder, parse_recipients
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.platforms.data_directory import DataDirectory
from etcd_dr.adapters.platforms.fetch_job import FetchingPod, check_job_pod
from etcd_dr.adapters.platforms.shell import LocalShell
from etcd_dr.config.connections import PodsSection
from etcd_dr.errors import Cancelled, EtcdDrError, ResourceMissing, StoreError, UnsupportedFormat
from etcd_dr.ports.object_store import Download
from real.store_settings import ServedBucket
from rows import bend, rows

BLOCK = fetcher.BLOCK_BYTES
PLAIN = random.Random(7).randbytes(20 * BLOCK + 32)
BUILT = b"meta" + PLAIN[4:-32] + bytes(3 * BLOCK) + b"end"  # changed, without its trailer, and grown
KEY, OTHER = (pyrage.x25519.Identity.generate() for _ in range(2))


class Claim:
    """One pod's node over a directory, and its API: a Job runs when its pod is first asked for."""

    def __init__(self, directory: Path, bucket: ServedBucket) -> None:
        self.root, self.bucket, self.store, self.built = directory / "claim", bucket, bucket.open(), directory / "built"
        for name, body in (("snap/db", BUILT), ("wal/0.wal", b"log")):
            (self.built / "member" / name).parent.mkdir(parents=True)
            (self.built / "member" / name).write_bytes(body)
        self.made: list[Any] = []
        self.is_interrupted, self.format = False, fetcher.FORMAT
        self.holds(PLAIN)
        pods: Any = SimpleNamespace(api=self, namespace="shop", path_of=str)
        serve: Any = lambda at: SimpleNamespace(  # noqa: E731
            session=at, data_directory=lambda: DataDirectory(at, f"{self.root}/etcd")
        )
        shell = LocalShell("etcd-0", location="", cancellation=CancellationSwitch())
        section = PodsSection(statefulset="etcd", image="etcd-dr:1")
        keeper = lambda: {"metadata": {"labels": {}}, "spec": {"containers": [{"volumeMounts": []}], "volumes": []}}  # noqa: E731
        self.node = FetchingPod(shell, serve, pods=pods, section=section, pod_template=keeper, pause=lambda _: None)

    def holds(self, plain: bytes, cut: int = 0) -> None:
        encoder = EnvelopeEncoder(recipients=parse_recipients(str(key.to_public()) for key in (OTHER, KEY)))
        body = bytearray()
        encoder.encode(iter([plain]), body.extend)
        self.bucket.objects["data"] = bytes(body[: len(body) - cut]), {}
        key = EnvelopeDecoder([AgeIdentity("", KEY)]).file_key(bytes(body), subject="")
        self.download = Download(self.store.presign("data", seconds=60), key, encoder.stages[:1], len(plain))

    def place(self) -> int | None:
        return self.node.place_fetched(self.built, self.download, recovery_id="r1", deadline=600)

    def create(self, path: str, body: Any) -> Any:
        self.made.append(json.loads(json.dumps(body)))
        self.made[-1]["metadata"]["uid"] = f"uid-{len(self.made)}"
        self.made[-1].get("spec", {})["selector"] = {"matchLabels": {}}
        return self.made[-1]

    def delete(self, path: str) -> None:
        self.deleted, self.made = self.made, []

    def get(self, path: str, **query: str) -> Any:
        if not self.made or self.is_interrupted:
            raise Cancelled("stopped") if self.made else ResourceMissing("no such Job")
        if path != "pods":
            return self.made[0]
        order = json.loads(self.made[1]["stringData"]["order.json"]) | {"format": self.format}
        try:
            fetcher.fetch(order, Path(self.made[0]["spec"]["template"]["spec"]["containers"][0]["command"][-1]))
        except EtcdDrError as error:
            return {"items": [pod(terminated={"exitCode": 1, "message": str(error)})]}
        return {"items": [pod(terminated={"exitCode": 0})]}


def pod(**state: Any) -> dict[str, Any]:
    return {"status": {"containerStatuses": [{"name": "fetch", "state": state}]}}


@pytest.fixture
def claim(tmp_path: Path) -> Iterator[Claim]:
    with ServedBucket(tmp_path / "keys") as bucket:
        yield Claim(tmp_path, bucket)


def test_only_what_differs_is_sent_and_a_resume_goes_on_with_the_job(claim: Claim) -> None:
    claim.is_interrupted = True
    with pytest.raises(Cancelled):
        claim.place()
    claim.is_interrupted = False

    assert claim.place() == 3 * BLOCK
    [job], secret = [each for each in claim.deleted if "spec" in each], claim.deleted[1]
    assert secret["metadata"]["ownerReferences"][0]["uid"] == job["metadata"]["uid"]
    assert "Signature" in str(secret) and "Signature" not in str(job) and str(KEY) not in str(secret)  # noqa: PT018
    assert (claim.root / "etcd/member/snap/db").read_bytes() == BUILT
    assert sorted(path.name for path in claim.root.rglob("*") if path.is_file())[:-1] == ["0.wal", "db"]
    assert (claim.place(), claim.made) == (None, [])


FAILURES = {
    "the store refuses": ("bucket.objects.clear", "returned HTTP 404 NoSuchKey"),
    "the store is not reached": ("bucket.stop", "cannot download from the store at 127.0.0.1:.*refused"),
    "the object is cut": ("holds b\\'x\\' 1", "the age data is damaged"),
    "another release": ("format=2", "etcd-dr .* in the image does not support download requests from"),
}


@rows("orders, said", FAILURES)
def test_job_that_fails_says_why_and_leaves_nothing(claim: Claim, orders: str, said: str) -> None:
    with pytest.raises(EtcdDrError, match=said) as raised:
        bend(claim, orders).place()

    assert "Signature" not in str(raised.value)
    assert (claim.made, [path for path in claim.root.rglob("*") if path.is_file()]) == ([], [])


def test_file_that_is_not_what_its_checksums_say_is_never_placed(claim: Claim) -> None:
    fetched = claim.root / "etcd.etcd-dr-r1.partial-fetched"
    fetched.mkdir(parents=True)
    fetcher.fetch(json.loads(fetcher.serialize_order(claim.download)), fetched)
    (fetched / fetcher.SNAPSHOT_FILE_NAME).write_bytes(PLAIN[::-1])

    with pytest.raises(EtcdDrError, match="NOT match"):
        claim.place()
    assert list(claim.root.iterdir()) == []


def test_keys_that_open_other_snapshots_are_never_passed_on(claim: Claim, tmp_path: Path) -> None:
    (tmp_path / "sse").write_bytes(bytes(32))
    with pytest.raises(StoreError, match="SSE-C"):
        claim.bucket.open(sse="customer", sse_customer_key_file=tmp_path / "sse").presign("data", seconds=1)
    with pytest.raises(UnsupportedFormat, match="plugin key"):
        EnvelopeDecoder([AgeIdentity("", object())]).file_key(claim.bucket.objects["data"][0], subject="")


def test_pod_is_waited_for_only_while_it_may_come_to_work() -> None:
    old = pod(terminated={"exitCode": 1, "message": "python3: No module named etcd_dr.adapters.fetcher\n"})
    making, pulling = (pod(waiting={"reason": reason}) for reason in ("ContainerCreating", "ErrImagePull"))
    pods = [None, making, pod(running={}), pulling]
    assert [bool(check_job_pod(each, seconds=1)) for each in pods] == [False, False, False, True]
    assert [bool(check_job_pod(each, seconds=500)) for each in pods] == [True, True, False, True]
    assert "pods.image) does not contain etcd-dr" in str(check_job_pod(old, seconds=1))


def test_journal_says_which_way_the_data_went_and_why(tmp_path: Path) -> None:
    world, downloads = RecoveryHarness(tmp_path), []
    for node, least in zip(world.plane.nodes, (0, 0, 1 << 30), strict=True):
        vars(node).update(min_fetch_bytes=least, place_fetched=lambda _, each, **__: downloads.append(each) or 7)
    world.store.fail("presign", StoreError("no such URLs"))
    facts: list[Any] = []

    world.run(on_entry=lambda entry: facts.append(entry.facts))

    ways = {(each["through"], each.get("why_no_job", each.get("sent_bytes"))) for each in facts if "through" in each}
    assert ways == {
        ("job", 7),
        ("exec", "no such URLs"),
        ("exec", "a Job is not needed because the database is smaller than control_plane.pods.job_from_bytes"),
    }
    assert [(bool(each.file_key), [stage.name for stage in each.stages]) for each in downloads] == [(True, ["zstd"])]
    assert world.is_recovered()
