"""Builds the adapters for etcd in kubeadm's static pods."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from etcd_dr.config.connections import ControlPlaneSection, StaticPodSection
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.kubernetes_paths import MANIFESTS_DIRECTORY
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.wiring.backups import local_file_sources, node_file_source
from etcd_dr.wiring.platform import ShellWiring

if TYPE_CHECKING:
    from etcd_dr.adapters.nodes.shell import Shell
    from etcd_dr.domain.nodes.discovery import NodeSetup
    from etcd_dr.domain.recovery.plan import Plan
    from etcd_dr.ports.control_plane import Node
    from etcd_dr.ports.files import ControlPlaneFileSource
    from etcd_dr.ports.nodes import ConfiguredNodes
    from etcd_dr.workflows.recovery.planning.platform import PlatformChecks
    from etcd_dr.workflows.recovery.session import RecoverySession

_TLS_FILES = {"cacert": "etcd/ca.crt", "cert": "etcd/healthcheck-client.crt", "key": "etcd/healthcheck-client.key"}


class KubeadmWiring(ShellWiring):
    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
        from etcd_dr.adapters.kubeadm.static_pod import open_nodes

        return open_nodes(section, cancellation)

    def with_detected_settings(
        self, section: ControlPlaneSection, setups: Mapping[str, NodeSetup]
    ) -> ControlPlaneSection:
        setup = next(iter(setups.values()))
        return section.model_copy(update={"static_pod": StaticPodSection(manifests_dir=setup.location)})

    def can_be_this_host(self) -> bool:
        from etcd_dr.adapters.nodes.this_host import is_container

        return not is_container()  # A container can mount the node's manifests, but it cannot control the node.

    def with_default_files(self, target: Target, context: Context) -> Target:
        """Return the target with a default applied to `control_plane_files.kubeadm` if it is unset.

        If a command detected etcd on a kubeadm node, it has access to that node, and an encrypted snapshot includes the
        node's files. Otherwise, a manual snapshot would become the newest one without being sufficient for
        reprovisioning.
        """
        was_detected = target.local_setup is not None or bool(target.ssh_nodes)
        is_unset = "kubeadm" not in target.control_plane_files.model_fields_set
        if was_detected and is_unset and target.encryption.enabled and self._has_kubeadm_node(target, context):
            return replace(target, control_plane_files=target.control_plane_files.model_copy(update={"kubeadm": True}))
        return target

    def disk_file_sources(self, target: Target, context: Context) -> list[ControlPlaneFileSource]:
        if not target.control_plane_files.kubeadm:
            return super().disk_file_sources(target, context)
        from etcd_dr.adapters.kubeadm.file_collection import KubeadmFileSearch, LocalKubeadmSource
        from etcd_dr.domain.kubeadm.backups import KUBEADM_FILES

        section = target.control_plane
        if section is None or target.local_setup is not None:
            # kubeadm's files come first, so that other files cannot use up the limits.
            return [LocalKubeadmSource(), *super().disk_file_sources(target, context)]
        has_shell = section.platform in ("static-pod", "systemd")
        search = KubeadmFileSearch(partial(_open_node_shell, section, context)) if has_shell else None
        return [*local_file_sources(target), node_file_source(target, context, optional=KUBEADM_FILES, search=search)]

    def _has_kubeadm_node(self, target: Target, context: Context) -> bool:
        section = target.control_plane
        return section is not None and str(section.static_pod.manifests_dir) == MANIFESTS_DIRECTORY

    def checks(self, target: Target, context: Context) -> PlatformChecks:
        from etcd_dr.workflows.kubeadm.checks import KubeadmChecks

        return KubeadmChecks()

    def target_for_plan(self, session: RecoverySession, plan: Plan) -> Target:
        from etcd_dr.domain.recovery.assessment import UserDeclaration
        from etcd_dr.wiring.kubeadm.new_members import with_new_members
        from etcd_dr.wiring.kubeadm.renewed_certificate import with_renewed_certificate
        from etcd_dr.workflows.kubeadm.inherited_files import with_inherited_files

        lost = [name for name, declaration in plan.statements.items() if declaration is UserDeclaration.LOST]
        lost += [member.node for member in plan.facts.members if member.name in lost]  # The two names can differ.
        target = session.target.replace(lost_nodes=(*session.target.lost_nodes, *lost))
        if session.stores is not None and session.takes_snapshot(plan):
            target = with_inherited_files(target, session.stores)
        target = with_renewed_certificate(target, plan, session.control_plane)
        if not plan.new_machines:
            return target
        return with_new_members(target, plan, session.control_plane, find_tls_paths=self.find_tls_paths)

    def find_tls_paths(self, node: Node, read: Callable[[str], bytes]) -> dict[str, str]:
        """Return the paths for the `cacert`, `cert` and `key` settings on a machine that the recovery has set up."""
        from etcd_dr.domain.kubeadm.reprovision_files import ETCD_MANIFEST, find_needed_paths

        directory = find_needed_paths({ETCD_MANIFEST: read(ETCD_MANIFEST)}).certificates_directory
        return {setting: f"{directory}/{name}" for setting, name in _TLS_FILES.items()}


def _open_node_shell(section: ControlPlaneSection, context: Context, name: str) -> Shell:
    from etcd_dr.adapters.nodes.this_host import open_shell

    return open_shell(next(node for node in section.nodes if node.name == name), section.ssh, context.cancellation)
