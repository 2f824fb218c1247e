"""Real adapters for tests that call the recovery workflows directly, and a CLI that crashes on demand."""

from __future__ import annotations

from pathlib import Path

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.journal import DirectoryJournal, LocalWorkDirectories
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.restorer import EtcdutlRestorer
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.workflows.journal.store import MirroredJournal, StoreJournal
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits, RecoveryPorts
from fakes.toolset import FakeToolset
from real.snapshot_harness import LiveSnapshotHarness

LAYOUT = ClusterLayout(prefix="backups", cluster="prod")
CALL_SECONDS = 5.0
"""Long enough for a busy machine, but short, because each request to a member without quorum takes this long."""
# Runs the CLI, and kills it after a journal entry is written locally but before the entry is linked into the store. The
# first argument is the number of the entry.
CRASHING_CLI = """
import os, signal, sys
from etcd_dr.cli import main
last = f"{int(sys.argv.pop(1)):06d}.json"
sys.addaudithook(lambda event, args: event == "os.link" and args[1] == last and os.kill(os.getpid(), signal.SIGKILL))
main()
"""


def recovery_ports(
    snapshots: LiveSnapshotHarness, connector: GrpcEtcdConnector, plane: ControlPlane, state: Path
) -> RecoveryPorts:
    root = state / "prod" / "recoveries"
    tools = FakeToolset(
        connector=connector,
        store=snapshots.store,
        layout=LAYOUT,
        encoder=snapshots.encoder,
        decoder=snapshots.decoder,
        restorer=EtcdutlRestorer(InstalledPrograms([snapshots.cluster.binaries.etcd.parent])),
        files=AtomicFileSink(),
        scratch=snapshots.scratch,
        context=snapshots.context,
    )
    return RecoveryPorts(
        tools=tools,
        etcd=connector,
        control_plane=plane,
        journal=MirroredJournal(DirectoryJournal(root), StoreJournal(snapshots.archive), snapshots.context),
        workspaces=LocalWorkDirectories(root),
        pause=CancellablePause(snapshots.cancellation),
        limits=RecoveryLimits(call_deadline=CALL_SECONDS, poll_interval_seconds=0.1),
    )
