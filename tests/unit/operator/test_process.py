"""The operator's process: what it says at its start, which pool a job waits in, its probes, its port, its stop."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from threading import Event
from types import SimpleNamespace

import pytest
import yaml
from prometheus_client import CollectorRegistry, Gauge

from etcd_dr.config.load import parse_config
from etcd_dr.config.model import Config
from etcd_dr.errors import ConfigError, Failure
from etcd_dr.operator.http_server import HttpProbeResponse, HttpServer, bind, build_app
from etcd_dr.operator.process import OperatorProcess
from etcd_dr.web.site import StatusPage
from fakes.context import fake_context
from fakes.events import RecordingEvents
from fakes.health_report import health_report
from fakes.observations import healthy, silent
from fakes.page_client import ask


def configured(directory: Path, *, etcd: dict[str, object] | None = None, **more: object) -> Config:
    """No job of it is ever begun, so nobody is asked at its addresses."""
    reached = {"endpoints": ["https://127.0.0.1:1"], **(etcd or {})}
    document = {
        "clusters": [{"name": "prod", "store": "main", "etcd": reached, "schedule": {"cron": "@hourly"}, **more}],
        "stores": [{"name": "main", "directory": {"path": str(directory)}}],
        "encryption": {"enabled": False},
        "operator": {"listen": "127.0.0.1:0"},
    }
    return parse_config(yaml.safe_dump(document), {}, subject="test")


@pytest.fixture
def process(tmp_path: Path) -> Iterator[OperatorProcess]:
    with OperatorProcess(configured(tmp_path), fake_context(), open_page=StatusPage) as process:
        yield process


def pools(process: OperatorProcess) -> dict[str, str]:
    return {job.id: job.executor for job in process._scheduler.get_jobs()}


def test_unchecked_members_are_told_at_the_start_and_nodes_are_read_in_a_pool_of_their_own(tmp_path: Path) -> None:
    """Whoever reads the log did not write the configuration. A node that hangs holds up no snapshot and no round."""
    nodes, events = {"platform": "static-pod", "nodes": [{"name": "m1", "address": "127.0.0.1"}]}, RecordingEvents()
    config = configured(tmp_path, etcd={"insecure_skip_tls_verify": True}, control_plane=nodes)

    with OperatorProcess(config, fake_context(events=events), open_page=StatusPage) as process:
        process._add_jobs(process.controllers["prod"], config.clusters[0])

        assert pools(process)["prod/nodes"] == "nodes"
    assert [(each.level, each.fields) for each in events.of("members.unchecked")] == [("warning", {"cluster": "prod"})]


def test_without_a_way_to_the_nodes_there_is_no_such_job(process: OperatorProcess, tmp_path: Path) -> None:
    process._add_jobs(process.controllers["prod"], configured(tmp_path).clusters[0])

    assert "prod/nodes" not in pools(process)


def test_cluster_of_which_no_member_answers_waits_in_a_pool_of_its_own(process: OperatorProcess) -> None:
    """Fifty clusters share two snapshot workers; eight that hang would hold them for most of a minute."""
    looks = []
    process.controllers["prod"].check_schedule = lambda: looks.append(pools(process))

    for members in (("m1", "m2"), ("m1", "m2", "m3")):
        process.board.update("prod", report=health_report(silent(healthy(), *members), cluster="prod"))
        process._dispatch_check("prod")

    assert (looks, pools(process)) == ([{}], {"prod/silent": "silent"})


def test_what_waits_in_a_queue_is_not_begun_after_a_stop(process: OperatorProcess) -> None:
    """A pool that is shut down would still do all of it, for longer than the grace."""
    done: list[str] = []
    process._add_job(lambda: done.append("before"), None, job="one", pool="reading")
    [job] = process._scheduler.get_jobs()
    job.func()

    process._context.cancellation.cancel("SIGTERM")
    job.func()

    assert done == ["before"]


def test_look_that_a_look_asks_for_is_made_and_without_its_scheduler_it_is_not_healthy(
    process: OperatorProcess,
) -> None:
    """APScheduler would drop the look: the job of that name is not over yet."""
    was_made, wishes = Event(), [process._context.clock.now()]
    process.controllers["prod"].check_schedule = lambda: wishes.pop() if wishes else was_made.set()
    process._scheduler.start()

    process._schedule_check("prod", process._context.clock.now())

    assert was_made.wait(60)
    assert process.healthz().ok
    process._scheduler.stop()
    assert not process.healthz().ok


def test_pod_that_cannot_read_its_certificates_does_not_become_ready(process: OperatorProcess) -> None:
    """Kubernetes would end the pod before it, which can; once they are there it is ready, and stays so."""
    unreadable = Failure("config", "the CA file cannot be read: No such file or directory", "Check: ls -lL ca.crt")
    barred = health_report(silent(healthy(), "m1", "m2", "m3", failure=unreadable), cluster="prod")
    down = health_report(silent(healthy(), "m1", "m2", "m3"), cluster="prod")
    process.controllers["prod"].store_check.run()
    process._scheduler.start()

    answers = []
    for report in (None, barred, down, barred):
        process.board.update("prod", report=report, store_read_attempted=True)
        answers.append(process.readyz().ok)
    process._scheduler.stop()

    assert answers == [False, False, True, True]


def test_error_at_a_stop_leaves_no_job_running_and_is_no_clean_end(
    process: OperatorProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Leases are let go of after a clean end only: another replica would begin beside work that goes on."""
    monkeypatch.setattr(threading, "excepthook", lambda _: None)
    process._requests = [SimpleNamespace(stop=lambda: 1 // 0)]
    process._scheduler.start()

    assert (process.stop(), process._scheduler.is_alive) == (False, False)


def test_port_has_metrics_and_probes_with_their_reasons_and_nothing_else() -> None:
    registry = CollectorRegistry()
    Gauge("etcd_dr_example", "An example", registry=registry).set(3)
    well, unready = (
        HttpProbeResponse(True, ("scheduler: running",)),
        HttpProbeResponse(False, ("prod: not checked yet",)),
    )
    server = HttpServer(
        build_app(registry=registry, healthz=lambda: well, readyz=lambda: unready, storez=lambda: well), "127.0.0.1:0"
    )
    server.start()

    answers = [ask(server.port, path) for path in ("/metrics", "/healthz", "/readyz", "/")]

    server.stop()
    server.stop()  # shutdown code runs on more than one path
    assert [each.status for each in answers] == [200, 200, 503, 404]
    assert "etcd_dr_example 3.0" in answers[0].body
    assert [each.body for each in answers[1:3]] == ["scheduler: running\n", "prod: not checked yet\n"]


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this machine has no IPv6")
@pytest.mark.parametrize(
    ("listen", "answers"), [("[::]:0", ("127.0.0.1", "::1")), ("0.0.0.0:0", ("127.0.0.1",)), ("[::1]:0", ("::1",))]
)
def test_one_address_is_there_for_both_families(listen: str, answers: tuple[str, ...]) -> None:
    """The pods of a cluster have either, or both, and one setting fits all."""
    with bind(listen) as listener:
        port = listener.getsockname()[1]

        for host in answers:
            socket.create_connection((host, port), timeout=10).close()


def test_without_ipv6_the_same_address_is_ipv4(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)

    with bind("[::]:0") as listener:
        assert listener.family is socket.AF_INET


@pytest.mark.parametrize("listen", ["127.0.0.1:nonsense", "127.0.0.1:70000", "256.0.0.1:80"])
def test_an_address_that_cannot_be_used_is_a_configuration_error(listen: str) -> None:
    """The operator ends at once with the address in its error."""
    with pytest.raises(ConfigError) as caught:
        bind(listen)

    assert listen in str(caught.value)


def test_taken_port_is_said() -> None:
    with bind("127.0.0.1:0") as taken, pytest.raises(ConfigError, match="in use") as caught:
        bind(f"127.0.0.1:{(port := taken.getsockname()[1])}", setting="page.listen")

    assert f"ss -ltnp 'sport = :{port}'" in caught.value.next_step
    assert "page.listen" in caught.value.next_step


def test_jobs_do_not_look_up_the_local_time_zone(process: OperatorProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    """The image has no time zone configuration, so the lookup would log a warning."""
    monkeypatch.setattr("apscheduler.triggers.date.get_localzone", lambda: pytest.fail("looked up the time zone"))
    process.board.update("prod", report=health_report(silent(healthy(), "m1", "m2", "m3"), cluster="prod"))

    process._resume_after_repair("prod")
    process._dispatch_check("prod")

    assert pools(process).keys() == {"prod/again", "prod/catalogue-again", "prod/silent"}


def test_one_misconfigured_store_keeps_a_pod_with_several_clusters_unready(tmp_path: Path) -> None:
    etcd = {"endpoints": ["https://127.0.0.1:1"]}
    document = {
        "clusters": [{"name": "prod", "store": "main", "etcd": etcd}, {"name": "stage", "store": "typo", "etcd": etcd}],
        "stores": [
            {"name": "main", "directory": {"path": str(tmp_path)}},
            {"name": "typo", "directory": {"path": str(tmp_path / "missing")}},
        ],
        "encryption": {"enabled": False},
        "operator": {"listen": "127.0.0.1:0"},
    }
    config = parse_config(yaml.safe_dump(document), {}, subject="test")

    with OperatorProcess(config, fake_context(), open_page=StatusPage) as process:
        for cluster in ("prod", "stage"):
            process.board.update(cluster, report=health_report(healthy(), cluster=cluster), store_read_attempted=True)
        process._scheduler.start()
        stores, readiness = process.storez(), process.readyz()
        process._scheduler.stop()

    assert (stores.ok, readiness.ok) == (False, False)
    assert stores.lines[0] == "prod: store main is ready for snapshots"
    assert stores.lines[1] in readiness.lines
    assert "the store directory does not exist" in stores.lines[1]


def test_directory_in_which_snapshots_cannot_be_created_is_not_usable(process: OperatorProcess, tmp_path: Path) -> None:
    """A file blocks the path, because file permissions do not apply if the tests run as root."""
    (tmp_path / "v1" / "prod").mkdir(parents=True)
    (tmp_path / "v1" / "prod" / "snapshots").touch()
    check = process.controllers["prod"].store_check

    assert (check.run().code, check.is_usable) == ("store.misconfigured", False)
