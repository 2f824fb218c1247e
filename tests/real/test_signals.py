"""Signals to a process whose other threads start processes: the main thread hears every one of them."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading

from real.peers.silent_server import silent_port

LISTENER = """
import signal, subprocess, threading
from etcd_dr.cli.process import wake_main_thread_on_signals

def start_processes():
    while True:
        subprocess.run(["/bin/true"])
        started.release()

started = threading.Semaphore(0)
heard = threading.Lock()
heard.acquire()
signal.signal(signal.SIGTERM, lambda *_: heard.release())
wake_main_thread_on_signals()
for _ in range(4):
    threading.Thread(target=start_processes, daemon=True).start()
print("ready", flush=True)
while True:
    heard.acquire()
    for _ in range(10):
        started.acquire()
    print("heard", flush=True)
"""


def answers(script: str, *words: object, signals: int = 1) -> list[str]:
    """Return the first line of a script and the one after each signal; those that never come are empty."""
    with subprocess.Popen([sys.executable, "-c", script, *map(str, words)], stdout=subprocess.PIPE, text=True) as child:
        watch = threading.Timer(240, child.kill)
        watch.start()
        said = [child.stdout.readline()]
        for _ in range(signals):
            child.send_signal(signal.SIGTERM)
            said.append(child.stdout.readline())
        watch.cancel()
        child.kill()
    return said


def test_main_thread_that_waits_for_a_lock_hears_every_signal() -> None:
    """One in four was handed to another thread and lost, before somebody woke the main thread."""
    assert answers(LISTENER, signals=30) == ["ready\n", *["heard\n"] * 30]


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


def test_main_thread_that_waits_for_a_stream_hears_a_signal() -> None:
    """gRPC begins its wait anew whenever it is interrupted: pokes that come too often would keep it there."""
    with silent_port() as port:
        assert answers(WAITS_FOR_A_MEMBER, port) == ["ready\n", "CANCELLED\n"]
