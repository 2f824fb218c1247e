"""The Talos API simulator: a simulated Talos control plane that runs real etcd members.

Each node has an API server on its own loopback address (port 50000, mutual TLS, roles from the client
certificate), a directory that represents its disks, and an etcd process on ports 2379 and 2380. Restores use the real
etcdutl. Service states, the join loop, learners, resets and error messages follow the Talos source
(internal/app/machined and internal/app/apid), including the differences from 1.9 to 1.15 that affect a recovery.

- The simulator runs in a thread of the test process, so tests can inject faults through `machine.faults`.
- Delays are shortened (see settings.py), but events occur in the same order as on real nodes.
- The real talosctl generates and validates the machine configurations.
- Calls that no recovery needs fail with Unimplemented. README.md lists the other differences from real Talos.
"""

from __future__ import annotations

from real.peers.talos.faults import Faults
from real.peers.talos.machine import Machine
from real.peers.talos.settings import TalosRelease, TalosSettings
from real.peers.talos.simulator import TalosSimulator

__all__ = ["Faults", "Machine", "TalosRelease", "TalosSettings", "TalosSimulator"]
