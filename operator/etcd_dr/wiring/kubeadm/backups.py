"""Builds the sources of the control-plane files of kubeadm nodes."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.kubernetes_paths import MANIFESTS_DIRECTORY
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ControlPlaneFileSource
from etcd_dr.wiring.backups import BackupWiring, local_file_sources, node_file_source

if TYPE_CHECKING:
    from etcd_dr.adapters.nodes.shell import Shell


class KubeadmBackupWiring(BackupWiring):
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


def _open_node_shell(section: ControlPlaneSection, context: Context, name: str) -> Shell:
    from etcd_dr.adapters.nodes.this_host import open_shell

    return open_shell(next(node for node in section.nodes if node.name == name), section.ssh, context.cancellation)


IMPLEMENTATION = KubeadmBackupWiring()
