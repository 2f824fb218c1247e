"""Runs rounds in parallel, and prints their results and a summary."""

from __future__ import annotations

import argparse
import itertools
import os
import shutil
import signal
import sys
import tempfile
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from real.peers.local_cluster import preferred_etcd_binaries
from robustness.environment import Settings
from robustness.program import cancellation, find_source_directory
from robustness.rounds import RoundResult, is_event_round, run_round


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="robustness", description="Test recoveries from random disasters.")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=20, help="the number of rounds")
    parser.add_argument("--round", type=int, nargs="+", help="run only the rounds with these numbers")
    parser.add_argument("--only-events", action="store_true", help="run only rounds with an event during a recovery")
    parser.add_argument("--jobs", type=int, default=2, help="the number of parallel rounds")
    parser.add_argument("--etcd", type=Path, help="the etcd program (default: the newest installed 3.5)")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failed round")
    parser.add_argument("--keep-transcripts", action="store_true", help="also keep the transcripts of passed rounds")
    # The default is above the longest timeout of a step that waits for a member to start.
    parser.add_argument("--timeout", type=float, default=400, help="the seconds after which a command counts as hung")
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    return arguments


def select_rounds(arguments: argparse.Namespace) -> list[int]:
    numbers = (number for number in itertools.count(1) if is_event_round(number) or not arguments.only_events)
    return arguments.round or list(itertools.islice(numbers, arguments.rounds))


def format_failure(result: RoundResult) -> str:
    return (
        f"FAILED seed {result.seed}, round {result.number} ({result.summary}): {result.failure}\n"
        f"  repeat:     make robustness SEED={result.seed} ROUND={result.number}\n"
        f"  transcript: {result.transcript}"
    )


def print_summary(results: list[RoundResult]) -> None:
    counts = sum((result.counts for result in results), Counter())
    print()
    for category in sorted({category for category, _ in counts}):
        entries = [f"{name} ({count})" for (own, name), count in counts.most_common() if own == category]
        print(f"{category}: {', '.join(entries)}")
    failed = sorted((result for result in results if result.failure), key=lambda result: result.failure)
    for result in failed:
        print(f"\n{format_failure(result)}")
    print(f"\n{len(results) - len(failed)} of {len(results)} rounds passed")


def main() -> int:
    arguments = parse_arguments()
    settings = Settings(arguments.etcd or preferred_etcd_binaries(os.environ).etcd, arguments.timeout)
    directory = Path(tempfile.mkdtemp(prefix="etcd-dr-robustness-"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    should_stop = threading.Event()
    results = []

    def run(number: int) -> None:
        if should_stop.is_set():
            return
        result = run_round(arguments.seed, number, directory, settings)
        results.append(result)
        if result.failure:
            print(format_failure(result), flush=True)
            if not arguments.keep_going:
                should_stop.set()
            return
        print(f"passed seed {result.seed}, round {number} ({result.summary}) in {result.seconds:.0f} s", flush=True)
        if not arguments.keep_transcripts:
            shutil.rmtree(result.transcript.parent)

    numbers = select_rounds(arguments)
    print(f"Testing {find_source_directory()} with {settings.etcd}", flush=True)
    with ThreadPoolExecutor(max(1, arguments.jobs)) as pool:
        try:
            for future in as_completed([pool.submit(run, number) for number in numbers]):
                future.result()
        except BaseException:
            should_stop.set()
            cancellation.set()
            raise
    print_summary(results)
    if any(directory.iterdir()):
        print(f"The transcripts are in {directory}")
    else:
        directory.rmdir()
    return int(any(result.failure for result in results))


if __name__ == "__main__":
    sys.exit(main())
