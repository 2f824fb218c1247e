"""Runs etcd-dr and sends it a signal after its third transaction.

Usage: signaled_key_writer.py SIGNAL continue|hang ARGUMENT...

With `hang`, the third transaction never returns, as if etcd had stopped responding.
"""

from __future__ import annotations

import itertools
import os
import signal
import sys
import threading
from collections.abc import Sequence
from unittest.mock import patch

from etcd_dr.adapters.etcd.keys import GrpcKeyClient
from etcd_dr.cli.program import run_and_exit
from etcd_dr.domain.keys.plan import ConditionalWrite


def main() -> None:
    signal_number = signal.Signals[sys.argv.pop(1)]
    hangs = sys.argv.pop(1) == "hang"
    commit = GrpcKeyClient.commit
    counter = itertools.count(1)

    def commit_and_signal(client: GrpcKeyClient, writes: Sequence[ConditionalWrite]) -> int | None:
        revision = commit(client, writes)
        if next(counter) == 3:
            os.kill(os.getpid(), signal_number)
            if hangs:
                threading.Event().wait()
        return revision

    signal.signal(signal.SIGINT, signal.default_int_handler)  # A shell disables SIGINT for background jobs.
    with patch.object(GrpcKeyClient, "commit", commit_and_signal):
        run_and_exit("etcd-dr")


if __name__ == "__main__":
    main()
