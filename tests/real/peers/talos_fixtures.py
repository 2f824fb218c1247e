"""Fixtures for the Talos API simulator, available to all tests.

The simulator runs the etcd from `etcd_binaries`, so the `every_etcd` mark applies. Restores require etcdutl (etcd 3.5
or later). The machine configurations come from the real talosctl.
"""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from real.peers.local_cluster import EtcdBinaries

if TYPE_CHECKING:
    from real.peers.talos import TalosSimulator


@pytest.fixture
def talos_simulator(
    etcd_binaries: EtcdBinaries, stock_program: Callable[[str], Path], cached_yaml: None
) -> Iterator[Callable[..., TalosSimulator]]:
    """A factory for simulators that last for one test. It takes TalosSettings fields, with `release` as a string."""
    talosctl = stock_program("talosctl")
    with contextlib.ExitStack() as stack:
        yield lambda **settings: stack.enter_context(_run_simulator(etcd_binaries, talosctl=talosctl, **settings))


@pytest.fixture(scope="module")
def _module_talos(etcd_binaries: EtcdBinaries, stock_program: Callable[[str], Path]) -> Iterator[TalosSimulator]:
    with _run_simulator(etcd_binaries, talosctl=stock_program("talosctl")) as simulator:
        yield simulator


@pytest.fixture
def shared_talos(_module_talos: TalosSimulator, cached_yaml: None) -> TalosSimulator:
    """Three healthy nodes shared by a test module. Clear any faults that you inject, and do not change the members."""
    _module_talos.wait_until_healthy()
    return _module_talos


@contextlib.contextmanager
def _run_simulator(binaries: EtcdBinaries, *, release: str = "1.13.9", **settings: Any) -> Iterator[TalosSimulator]:
    # Every test loads this plugin, and the tests of other platforms must not depend on Talos' packages.
    from real.peers.talos import TalosRelease, TalosSettings, TalosSimulator  # noqa: PLC0415

    with tempfile.TemporaryDirectory(prefix="etcd-dr-talos-", ignore_cleanup_errors=True) as directory:
        talos_settings = TalosSettings(binaries=binaries, release=TalosRelease.parse(release), **settings)
        with TalosSimulator(Path(directory), settings=talos_settings) as simulator:
            yield simulator
