"""The real parts that a recovery works with, for stories that call its workflows and not the command."""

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
from etcd_dr.workflows.recovery.execution import RecoveryLimits, RecoveryPorts
from fakes.toolset import GivenToolset
from real.snapshot_rig import SnapshotRig

LAYOUT = ClusterLayout(prefix="backups", cluster="prod")
CALL_SECONDS = 5.0
"""A busy machine is no member that is down, and who asks one without a quorum waits for as long as this."""
# The command, with a SIGKILL as soon as an entry is kept here: the store would link it into its folder next.
DYING = """
import os, signal, sys
from etcd_dr.cli import main
last = f"{int(sys.argv.pop(1)):06d}.json"
sys.addaudithook(lambda event, said: event == "os.link" and said[1] == last and os.kill(os.getpid(), signal.SIGKILL))
main()
"""


def recovery_ports(rig: SnapshotRig, connector: GrpcEtcdConnector, plane: ControlPlane, state: Path) -> RecoveryPorts:
    root = state / "prod" / "recoveries"
    tools = GivenToolset(
        connector=connector,
        store=rig.store,
        layout=LAYOUT,
        encoder=rig.encoder,
        decoder=rig.decoder,
        restorer=EtcdutlRestorer(InstalledPrograms([rig.cluster.binaries.etcd.parent])),
        files=AtomicFileSink(),
        scratch=rig.scratch,
        context=rig.context,
    )
    return RecoveryPorts(
        tools=tools,
        etcd=connector,
        control_plane=plane,
        journal=MirroredJournal(DirectoryJournal(root), StoreJournal(rig.archive), rig.context),
        workspaces=LocalWorkDirectories(root),
        pause=CancellablePause(rig.cancellation),
        limits=RecoveryLimits(call_deadline=CALL_SECONDS, poll_interval_seconds=0.1),
    )
