"""A command's output and exit status arrive through `exec` intact, or the command is reported as interrupted."""

from __future__ import annotations

import io
import subprocess
import time
from contextlib import closing

import pytest

from etcd_dr.adapters.pods.pod_exec import ExecInterrupted, ExecSession, open_exec
from fakes.pod_api import PodApi

DEADLINE = 120


@pytest.fixture
def api(tmp_path):
    with PodApi(tmp_path) as server:
        yield server


def run(api, script, *, feed=None, write=None):
    with closing(open_exec(api.client().api, "/pods/utility", "keeper", seconds=DEADLINE)) as stream:
        return ExecSession(stream, until=time.monotonic() + DEADLINE, write=write).run(("sh", "-c", script), feed)


@pytest.mark.parametrize("message_bytes", [1, 7, 65536])
@pytest.mark.parametrize(("output", "status"), [("", 0), ("123", 97), ("x" * 100, 255)])
def test_returns_the_output_and_exit_status(api, message_bytes, output, status):
    api.output_message_bytes = message_bytes

    result = run(api, f"printf '{output}'\necho warning >&2\nexit {status}")

    assert (result.status, result.output, result.errors) == (status, output.encode(), "warning")


@pytest.mark.parametrize("is_download", [False, True])
@pytest.mark.parametrize("limit_bytes", [0, 50, 100, 134])
def test_truncated_output_is_an_error_although_kubernetes_reports_success(api, limit_bytes, is_download):
    api.output_message_bytes = 1
    api.output_limit_bytes = limit_bytes

    with pytest.raises(ExecInterrupted, match="truncated"):
        run(api, "head -c 100 /dev/zero", write=io.BytesIO().write if is_download else None)


@pytest.mark.parametrize("shell", ["sh", "bash", "busybox"])
def test_process_keeps_running_until_the_download_has_arrived(api, stock_program, shell):
    (api.programs / "sh").symlink_to(stock_program(shell))
    received = io.BytesIO()

    def write(chunk):
        received.write(chunk)
        with pytest.raises(subprocess.TimeoutExpired):
            api.last_process.wait(timeout=0.2)

    run(api, "echo output", write=write)

    assert received.getvalue() == b"output\n"


def test_download_script_does_not_block_on_standard_input(api):
    received = io.BytesIO()

    run(api, "wc -c", write=received.write)

    assert received.getvalue().strip() == b"0"


def test_upload_stops_after_the_command_fails(api):
    def feed_endlessly(write):
        while True:
            write(bytes(4096))

    result = run(api, "echo 'No space left on device' >&2; exit 2", feed=feed_endlessly)

    assert (result.status, result.errors) == (2, "No space left on device")


def test_killed_container_is_an_interruption(api):
    with pytest.raises(ExecInterrupted, match="terminated with exit code"):
        run(api, "kill -KILL $PPID")
