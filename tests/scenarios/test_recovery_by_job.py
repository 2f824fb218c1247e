"""A Job downloads a large snapshot directly to a PVC.

The shell, codec and download are real. The fake Kubernetes API runs the fetcher in this process.
"""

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
from etcd_dr.adapters.codec.age import AgeIdentity, parse_recipients
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.nodes.data_directory import DataDirectory
from etcd_dr.adapters.nodes.shell import LocalShell
from etcd_dr.adapters.pods.fetch_job import FetchingPod, check_job_pod
from etcd_dr.config.connections import PodsSection
from etcd_dr.errors import Cancelled, EtcdDrError, ResourceMissing, StoreError, UnsupportedFormat
from etcd_dr.ports.object_store import Download
from real.store_settings import ServedBucket

BLOCK = fetcher.BLOCK_BYTES
SNAPSHOT = random.Random(7).randbytes(20 * BLOCK + 32)
# Like a restore, change the first page, remove the trailer and grow the file.
RESTORED_DATABASE = b"meta" + SNAPSHOT[4:-32] + bytes(3 * BLOCK) + b"end"
KEY = pyrage.x25519.Identity.generate()
OTHER_KEY = pyrage.x25519.Identity.generate()


class FakeJobApi:
    """A Kubernetes API for one Job and its Secret. Listing the pods runs the Job."""

    def __init__(self) -> None:
        self.resources: list[Any] = []
        self.deleted: list[Any] = []
        self.is_interrupted = False
        self.request_format = fetcher.FORMAT
        self.partial_sizes: list[int] = []

    def create(self, path: str, body: Any) -> Any:
        resource = json.loads(json.dumps(body))
        self.resources.append(resource)
        resource["metadata"]["uid"] = f"uid-{len(self.resources)}"
        resource.get("spec", {})["selector"] = {"matchLabels": {}}
        return resource

    def delete(self, path: str) -> None:
        self.deleted = self.resources
        self.resources = []

    def get(self, path: str, **query: str) -> Any:
        if not self.resources:
            raise ResourceMissing("no such Job")
        if self.is_interrupted:
            raise Cancelled("stopped")
        job = self.resources[0]
        if path != "pods":
            return job
        secret = self.resources[1]
        request = json.loads(secret["stringData"]["order.json"]) | {"format": self.request_format}
        directory = Path(job["spec"]["template"]["spec"]["containers"][0]["command"][-1])
        if self.partial_sizes:
            if size := self.partial_sizes.pop(0):
                (directory / "part-0").write_bytes(bytes(size))
            return {"items": [pod(running={})]}
        try:
            fetcher.fetch(request, directory)
        except EtcdDrError as error:
            return {"items": [pod(terminated={"exitCode": 1, "message": str(error)})]}
        return {"items": [pod(terminated={"exitCode": 0})]}


class Volume:
    """A local directory that acts as the PVC of one etcd pod."""

    def __init__(self, directory: Path) -> None:
        self.root = directory / "pvc"
        self.api = FakeJobApi()
        self.progress: list[int] = []
        self._restored = directory / "built"
        for name, body in (("snap/db", RESTORED_DATABASE), ("wal/0.wal", b"log")):
            (self._restored / "member" / name).parent.mkdir(parents=True)
            (self._restored / "member" / name).write_bytes(body)

        def open_service(session: Any) -> Any:
            return SimpleNamespace(session=session, data_directory=lambda: DataDirectory(session, f"{self.root}/etcd"))

        def pod_template() -> dict[str, Any]:
            return {"metadata": {"labels": {}}, "spec": {"containers": [{"volumeMounts": []}], "volumes": []}}

        self._node = FetchingPod(
            LocalShell("etcd-0", location="", cancellation=CancellationSwitch()),
            open_service,
            pods=SimpleNamespace(api=self.api, namespace="shop", path_of=str),
            section=PodsSection(statefulset="etcd", image="etcd-dr:1"),
            pod_template=pod_template,
            pause=lambda _: None,
        )

    def install(self, download: Download) -> int:
        """Install the restored data with a Job, and return the number of bytes sent directly to the pod."""
        self._node.fetch_source(download, self.progress.append, recovery_id="r1", deadline=600)
        sent_bytes = self._node.stage_data(self._restored, recovery_id="r1", deadline=600)
        self._node.place_data(self._restored, recovery_id="r1", deadline=600)
        return sent_bytes

    def file_names(self) -> list[str]:
        return sorted(path.name for path in self.root.rglob("*") if path.is_file())


def pod(**state: Any) -> dict[str, Any]:
    return {"status": {"containerStatuses": [{"name": "fetch", "state": state}]}}


def upload(bucket: ServedBucket, snapshot: bytes, *, missing_bytes: int = 0) -> Download:
    encoder = EnvelopeEncoder(recipients=parse_recipients(str(key.to_public()) for key in (OTHER_KEY, KEY)))
    body = bytearray()
    encoder.encode(iter([snapshot]), body.extend)
    bucket.objects["data"] = bytes(body[: len(body) - missing_bytes]), {}
    file_key = EnvelopeDecoder([AgeIdentity("", KEY)]).file_key(bytes(body), subject="")
    return Download(bucket.open().presign("data", seconds=60), file_key, encoder.stages[:1], len(snapshot))


@pytest.fixture
def bucket(tmp_path: Path) -> Iterator[ServedBucket]:
    with ServedBucket(tmp_path / "keys") as bucket:
        yield bucket


@pytest.fixture
def volume(tmp_path: Path) -> Volume:
    return Volume(tmp_path)


def test_resume_reuses_the_job_and_sends_only_changed_blocks(volume: Volume, bucket: ServedBucket) -> None:
    download = upload(bucket, SNAPSHOT)
    volume.api.is_interrupted = True
    with pytest.raises(Cancelled):
        volume.install(download)
    volume.api.is_interrupted = False

    sent_bytes = volume.install(download)

    assert sent_bytes == 3 * BLOCK
    [job] = [resource for resource in volume.api.deleted if "spec" in resource]
    secret = volume.api.deleted[1]
    assert secret["metadata"]["ownerReferences"][0]["uid"] == job["metadata"]["uid"]
    assert "Signature" in str(secret)
    assert "Signature" not in str(job)
    assert str(KEY) not in str(secret)
    assert (volume.root / "etcd/member/snap/db").read_bytes() == RESTORED_DATABASE
    assert volume.file_names()[:-1] == ["0.wal", "db"]

    # Repeating the call has no effect.
    assert volume.install(download) == 0
    assert volume.api.resources == []


def test_progress_follows_the_jobs_partial_file(volume: Volume, bucket: ServedBucket) -> None:
    volume.api.partial_sizes = [0, 100, 100, 250]

    volume.install(upload(bucket, SNAPSHOT))

    assert volume.progress == [100, 150]


def assert_install_fails_cleanly(volume: Volume, download: Download, *, match: str) -> None:
    """Assert that the error does not leak the presigned URL, and that no resources or files remain."""
    with pytest.raises(EtcdDrError, match=match) as raised:
        volume.install(download)

    assert "Signature" not in str(raised.value)
    assert volume.api.resources == []
    assert volume.file_names() == []


def test_job_reports_a_missing_object(volume: Volume, bucket: ServedBucket) -> None:
    download = upload(bucket, SNAPSHOT)
    bucket.objects.clear()

    assert_install_fails_cleanly(volume, download, match="returned HTTP 404 NoSuchKey")


def test_job_reports_an_unreachable_store(volume: Volume, bucket: ServedBucket) -> None:
    download = upload(bucket, SNAPSHOT)
    bucket.stop()

    assert_install_fails_cleanly(volume, download, match="cannot download from the store at 127.0.0.1:.*refused")


def test_job_reports_a_truncated_object(volume: Volume, bucket: ServedBucket) -> None:
    download = upload(bucket, b"x", missing_bytes=1)

    assert_install_fails_cleanly(volume, download, match="the age data is damaged")


def test_job_reports_a_request_from_an_incompatible_release(volume: Volume, bucket: ServedBucket) -> None:
    download = upload(bucket, SNAPSHOT)
    volume.api.request_format = 2

    assert_install_fails_cleanly(
        volume, download, match="etcd-dr .* in the image does not support download requests from"
    )


def test_file_with_a_checksum_mismatch_is_not_installed(volume: Volume, bucket: ServedBucket) -> None:
    download = upload(bucket, SNAPSHOT)
    fetched = volume.root / "etcd.etcd-dr-r1.partial-fetched"
    fetched.mkdir(parents=True)
    fetcher.fetch(json.loads(fetcher.serialize_order(download)), fetched)
    (fetched / fetcher.SNAPSHOT_FILE_NAME).write_bytes(SNAPSHOT[::-1])

    with pytest.raises(EtcdDrError, match="NOT match"):
        volume.install(download)

    assert list(volume.root.iterdir()) == []


def test_job_never_receives_keys_that_decrypt_other_snapshots(bucket: ServedBucket, tmp_path: Path) -> None:
    upload(bucket, SNAPSHOT)
    (tmp_path / "sse").write_bytes(bytes(32))

    with pytest.raises(StoreError, match="SSE-C"):
        bucket.open(sse="customer", sse_customer_key_file=tmp_path / "sse").presign("data", seconds=1)
    with pytest.raises(UnsupportedFormat, match="plugin key"):
        EnvelopeDecoder([AgeIdentity("", object())]).file_key(bucket.objects["data"][0], subject="")


@pytest.mark.parametrize(
    ("job_pod", "fails_immediately", "fails_eventually"),
    [
        pytest.param(None, False, True, id="no pod"),
        pytest.param(pod(waiting={"reason": "ContainerCreating"}), False, True, id="creating"),
        pytest.param(pod(running={}), False, False, id="running"),
        pytest.param(pod(waiting={"reason": "ErrImagePull"}), True, True, id="image pull failed"),
    ],
)
def test_waits_only_for_a_pod_that_can_still_succeed(
    job_pod: dict[str, Any] | None, fails_immediately: bool, fails_eventually: bool
) -> None:
    assert bool(check_job_pod(job_pod, seconds=1)) is fails_immediately
    assert bool(check_job_pod(job_pod, seconds=500)) is fails_eventually


def test_reports_an_image_without_the_fetcher() -> None:
    job_pod = pod(terminated={"exitCode": 1, "message": "python3: No module named etcd_dr.adapters.fetcher\n"})

    assert "pods.image) does not contain etcd-dr" in str(check_job_pod(job_pod, seconds=1))


def test_journal_records_the_transfer_method_and_the_reason(recovery: RecoveryHarness) -> None:
    downloads: list[Download] = []

    def fetch_source(download: Download, _on_progress: object, **_options: object) -> None:
        downloads.append(download)

    for node, min_fetch_bytes in zip(recovery.control_plane.nodes, (0, 0, 1 << 30), strict=True):
        node.min_fetch_bytes = min_fetch_bytes
        node.fetch_source = fetch_source
    recovery.store.fail("presign", StoreError("no such URLs"))

    recovery.run()

    transfers = [entry.facts for entry in recovery.journal if "through" in entry.facts]
    first_exec, second_exec, job = sorted(transfers, key=lambda facts: facts["through"])
    assert job["through"] == "job"
    assert "why_no_job" not in job
    assert first_exec["through"] == second_exec["through"] == "exec"
    assert {first_exec["why_no_job"], second_exec["why_no_job"]} == {
        "no such URLs",
        "a Job is not needed because the database is smaller than control_plane.pods.job_threshold_bytes",
    }
    [download] = downloads
    assert download.file_key
    assert [stage.name for stage in download.stages] == ["zstd"]
    assert recovery.is_recovered()
