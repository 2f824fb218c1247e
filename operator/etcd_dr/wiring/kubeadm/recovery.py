"""Builds the dependencies of a recovery session on kubeadm."""

from __future__ import annotations

from collections.abc import Callable

from etcd_dr.config.target import Target
from etcd_dr.domain.kubeadm.reprovision_files import ETCD_MANIFEST, find_needed_paths
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import Node
from etcd_dr.wiring.kubeadm.new_members import with_new_members
from etcd_dr.wiring.kubeadm.renewed_certificate import with_renewed_certificate
from etcd_dr.wiring.recovery_platform import RecoveryWiring
from etcd_dr.workflows.kubeadm.checks import KubeadmChecks
from etcd_dr.workflows.kubeadm.inherited_files import with_inherited_files
from etcd_dr.workflows.recovery.planning.platform import PlatformChecks
from etcd_dr.workflows.recovery.session import RecoverySession

_TLS_FILES = {"cacert": "etcd/ca.crt", "cert": "etcd/healthcheck-client.crt", "key": "etcd/healthcheck-client.key"}


class KubeadmRecoveryWiring(RecoveryWiring):
    def checks(self, target: Target, context: Context) -> PlatformChecks:
        return KubeadmChecks()

    def target_for_plan(self, session: RecoverySession, plan: Plan) -> Target:
        target = session.target
        if session.stores is not None and session.takes_snapshot(plan):
            target = with_inherited_files(target, session.stores)
        target = with_renewed_certificate(target, plan, session.control_plane)
        if not plan.new_machines:
            return target
        return with_new_members(target, plan, session.control_plane, find_tls_paths=self.find_tls_paths)

    def find_tls_paths(self, node: Node, read: Callable[[str], bytes]) -> dict[str, str]:
        """Return the paths for the `cacert`, `cert` and `key` settings on a machine that the recovery has set up."""
        directory = find_needed_paths({ETCD_MANIFEST: read(ETCD_MANIFEST)}).certificates_directory
        return {setting: f"{directory}/{name}" for setting, name in _TLS_FILES.items()}


IMPLEMENTATION = KubeadmRecoveryWiring()
