"""The script of `helm test`, as Helm renders it, against real operators, a real etcd and a real S3 server."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from fakes.balancer import Balancer
from fakes.page_client import PageResponse, http_request
from real.helm_chart import KUBEADM, Chart
from real.operator_process import OperatorUnderTest, operator_settings
from real.peers.local_cluster import LocalCluster
from real.peers.s3_server import ADMIN, S3Credentials
from real.peers.tcp_proxy import TcpProxy
from real.peers.weed import READER, WeedS3
from real.store_settings import key_files

pytestmark = [pytest.mark.suite("chart"), pytest.mark.timeout(300)]


class Release:
    """Runs operators as the pods of a release, and its test script behind a load balancer."""

    def __init__(self, chart: Chart, etcd: LocalCluster, s3: WeedS3, directory: Path, stack: ExitStack) -> None:
        rendered = chart.render(KUBEADM)
        self._script = rendered["Pod"][0]["spec"]["containers"][0]["command"][-1]
        self._digest = rendered.env["POD_TEMPLATE_DIGEST"]
        self._etcd = etcd
        self._s3 = s3
        self._directory = directory
        self._stack = stack

    def start_pod(
        self, name: str, *, digest: str = "", credentials: S3Credentials = ADMIN, **s3: Any
    ) -> OperatorUnderTest:
        """Start an operator. Starting the same name again is a container restart: it keeps the scratch directory."""
        directory = self._directory / name
        keys = {setting: str(path) for setting, path in key_files(directory, credentials).items()}
        store = {"name": "main", "s3": {"endpoint": self._s3.endpoint, "attempts": 1, **keys, **s3}}
        config = operator_settings(self._etcd, directory) | {"stores": [store]}
        (directory / "operator.log").unlink(missing_ok=True)
        environment = ["env", f"POD_TEMPLATE_DIGEST={digest or self._digest}"]
        pod = self._stack.enter_context(OperatorUnderTest(directory, config, through=environment))
        pod.wait_for_event("operator.started")
        pod.wait_for_event("health.checked")
        return pod

    def run_test(self, *pods: OperatorUnderTest, timeout_seconds: int = 0) -> subprocess.CompletedProcess[str]:
        with Balancer(*map(port_of, pods)) as service:
            script = re.sub(r"^URL = .*", f'URL = "http://{service.address}"', self._script, flags=re.MULTILINE)
            script = re.sub(r"TIMEOUT_SECONDS = \d+", f"TIMEOUT_SECONDS = {timeout_seconds}", script)
            return subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)


@pytest.fixture
def release(chart: Chart, shared_cluster: LocalCluster, s3_server: WeedS3, tmp_path: Path) -> Iterator[Release]:
    with ExitStack() as stack:
        yield Release(chart, shared_cluster, s3_server, tmp_path, stack)


def port_of(pod: OperatorUnderTest) -> int:
    return int(str(pod.of("operator.started")[0]["listen"]).rpartition(":")[2])


def get(pod: OperatorUnderTest, path: str) -> PageResponse:
    return http_request(port_of(pod), path)


def wait_for_status(pod: OperatorUnderTest, path: str, status: int) -> None:
    pod.wait_for(lambda: get(pod, path).status == status, f"status {status} of {path}", every=0.5)


def test_missing_bucket_fails_the_test_until_the_bucket_is_created(release: Release, s3_server: WeedS3) -> None:
    pod = release.start_pod("new", bucket="created-later")

    failed = release.run_test(pod)

    assert failed.returncode == 1
    assert get(pod, "/readyz").status == 503
    assert "the bucket does not exist" in failed.stderr

    s3_server.make_bucket("created-later")
    passed = release.run_test(pod, timeout_seconds=120)

    assert passed.returncode == 0, passed.stderr
    assert pod.of("snapshot.committed")


@pytest.mark.parametrize(
    ("credentials", "cause"),
    [
        (S3Credentials(ADMIN.access_key, "wrong"), "missing or invalid S3 credentials"),
        (READER, "s3:PutObject"),
    ],
    ids=["rejected credentials", "no write permission"],
)
def test_pod_with_a_misconfigured_store_is_unready_and_fails_the_test(
    release: Release, s3_bucket: str, credentials: S3Credentials, cause: str
) -> None:
    pod = release.start_pod("new", bucket=s3_bucket, credentials=credentials)

    result = release.run_test(pod)

    readiness = get(pod, "/readyz")
    assert result.returncode == 1
    assert readiness.status == 503
    assert get(pod, "/healthz").status == 200
    assert cause in result.stderr
    assert cause in readiness.body


def test_working_pod_of_the_previous_revision_does_not_pass_the_test(release: Release, s3_bucket: str) -> None:
    old = release.start_pod("old", bucket=s3_bucket, digest="previous")
    wait_for_status(old, "/storez", 200)

    while_new_pod_is_pending = release.run_test(old)
    while_new_pod_is_unready = release.run_test(old, release.start_pod("new", bucket="misspelled"))

    assert while_new_pod_is_pending.returncode == 1
    assert while_new_pod_is_unready.returncode == 1
    assert "the rollout is not complete" in while_new_pod_is_pending.stderr
    assert "the bucket does not exist" in while_new_pod_is_unready.stderr


def test_outage_fails_the_test_and_delays_only_new_pods(
    release: Release, s3_server: WeedS3, s3_bucket: str, tcp_proxy: Callable[[int], TcpProxy]
) -> None:
    proxy = tcp_proxy(int(s3_server.endpoint.rpartition(":")[2]))
    store = {"bucket": s3_bucket, "endpoint": f"http://127.0.0.1:{proxy.endpoint.rpartition(':')[2]}"}
    running = release.start_pod("first", **store)
    wait_for_status(running, "/readyz", 200)

    proxy.refuse()
    proxy.drop_connections()
    running.wait_for(lambda: "the connection to the store failed" in get(running, "/storez").body, "outage", every=0.5)

    assert release.run_test(running).returncode == 1
    assert get(running, "/readyz").status == 200

    assert running.stop() == 0
    restarted = release.start_pod("first", **store)
    new = release.start_pod("second", **store)
    wait_for_status(restarted, "/readyz", 200)
    new.wait_for_event("store_check.failed")

    assert get(new, "/readyz").status == 503

    proxy.heal()
    wait_for_status(new, "/readyz", 200)


@pytest.mark.parametrize(
    "values",
    [{"image.tag": "9.9.9"}, {"storeCredentials.secretName": "other"}, {"nodeSelector.disk": "ssd"}],
    ids=["image", "secret", "placement"],
)
def test_digest_changes_with_the_pod_template(chart: Chart, values: dict[str, str]) -> None:
    before = chart.render(KUBEADM)
    after = chart.render(KUBEADM, values)

    assert after.env["POD_TEMPLATE_DIGEST"] != before.env["POD_TEMPLATE_DIGEST"]


def test_digest_restarts_no_pod_for_an_unrelated_value(chart: Chart) -> None:
    before = chart.render(KUBEADM)
    after = chart.render(KUBEADM, {"replicas": 3})

    assert after.env["POD_TEMPLATE_DIGEST"] == before.env["POD_TEMPLATE_DIGEST"]
