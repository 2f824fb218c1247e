"""Checks that a blocked main thread handles every signal, even while other threads spawn processes."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading

import pytest

from real.peers.unresponsive_server import unresponsive_port

pytestmark = pytest.mark.suite("integration")

WAITS_FOR_A_LOCK = """
import signal, subprocess, threading
from etcd_dr.cli.process import wake_main_thread_on_signals

def start_processes():
    while True:
        subprocess.run(["/bin/true"])
        started.release()

started = threading.Semaphore(0)
handled = threading.Lock()
handled.acquire()
signal.signal(signal.SIGTERM, lambda *_: handled.release())
wake_main_thread_on_signals()
for _ in range(4):
    threading.Thread(target=start_processes, daemon=True).start()
print("ready", flush=True)
while True:
    handled.acquire()
    for _ in range(10):
        started.acquire()
    print("handled", flush=True)
"""


def run_with_signals(script: str, *arguments: object, signals: int = 1) -> list[str]:
    """Return the script's first line and its line after each signal. A missing line is an empty string."""
    with subprocess.Popen(
        [sys.executable, "-c", script, *map(str, arguments)], stdout=subprocess.PIPE, text=True
    ) as child:
        watchdog = threading.Timer(240, child.kill)
        watchdog.start()
        lines = [child.stdout.readline()]
        for _ in range(signals):
            child.send_signal(signal.SIGTERM)
            lines.append(child.stdout.readline())
        watchdog.cancel()
        child.kill()
    return lines


def test_main_thread_handles_every_signal_while_waiting_for_a_lock() -> None:
    """Without the wake-up, one signal in four was delivered to another thread and never handled."""
    assert run_with_signals(WAITS_FOR_A_LOCK, signals=30) == ["ready\n", *["handled\n"] * 30]


WAITS_FOR_A_MEMBER = """
import signal, sys
import grpc, grpc.experimental
from etcd_dr.cli.process import wake_main_thread_on_signals

single_threaded = (grpc.experimental.ChannelOptions.SingleThreadedUnaryStream, 1)
channel = grpc.insecure_channel(f"127.0.0.1:{sys.argv[1]}", options=[single_threaded])
stream = channel.unary_stream("/a/b")(b"")
signal.signal(signal.SIGTERM, lambda *_: stream.cancel())
wake_main_thread_on_signals()
print("ready", flush=True)
try:
    next(stream)
except grpc.RpcError as error:
    print(error.code().name, flush=True)
"""


def test_main_thread_handles_a_signal_while_waiting_for_a_grpc_stream() -> None:
    """gRPC restarts its wait after each interruption, so too frequent wake-ups would keep the thread blocked."""
    with unresponsive_port() as port:
        assert run_with_signals(WAITS_FOR_A_MEMBER, port) == ["ready\n", "CANCELLED\n"]
