"""A record of a snapshot's environment requirements.

The record is built from the unencrypted database, but contains no secrets.
"""

from __future__ import annotations

from pydantic import Field

from etcd_dr.domain.auth_users import KnownUsers
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.nodes.keys import NodeFingerprints
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.stale_state import StaleKubernetesState

_SECRETS_UNREADABLE = "rebuild.secrets_unreadable"


class ReprovisionProblem(StoredRecord):
    """A reason why a snapshot and its control-plane files may not bring the same cluster back on blank machines."""

    code: str
    """A stable identifier, such as `rebuild.ca_mismatch`."""
    summary: str
    paths: tuple[str, ...] = ()
    """The affected files, as absolute paths on a node."""
    is_unknown: bool = False
    """Whether a check could not be completed, as opposed to having failed."""

    def without_names(self) -> ReprovisionProblem:
        if self.code != _SECRETS_UNREADABLE:  # Only this summary names the keys of an EncryptionConfiguration.
            return self
        return self.replace(
            summary=f"the stored {', '.join(self.paths)} does not decrypt all sampled encrypted objects"
        )


class ControlPlaneFacts(StoredRecord):
    """The public evidence of its control plane in a Kubernetes database. An empty value is unknown.

    These facts show without a decryption key whether the control-plane files of an older snapshot still fit.
    """

    cluster_cas: tuple[str, ...] = ()
    """The key fingerprints of the cluster's CAs."""
    proxy_cas: tuple[str, ...] = ()
    """The key fingerprints of the front proxy's CAs."""
    encryption_keys_since: int = 0
    """The revision since which all encryption keys of the Secrets have been in use, judged by each key's oldest value."""
    kubernetes_version: str = ""
    """The lowest minor version of the API servers, such as `1.34`."""
    talos_version: str = ""
    """The lowest minor version of Talos on the control-plane nodes."""


class Expectations(StoredRecord):
    """The environment required by the database and its control-plane files. Unchecked fields are None."""

    nodes: tuple[NodeFingerprints, ...] | None = Field(default=None, exclude_if=lambda value: value is None)
    """For each node, the public parts of its keys and CA certificates, and its API server's flags."""
    users: KnownUsers | None = None
    """The users in etcd's own authentication. Also None if authentication is disabled."""
    left: StaleKubernetesState | None = None
    """Resources outside the database that might not exist at the time of a restore.

    Also None if etcd has no Kubernetes data.
    """
    events: int | None = None
    """The number of keys that are Kubernetes events, which expire within hours."""
    content: ClusterFingerprint | None = Field(default=None, exclude_if=lambda value: value is None)
    """Fingerprints that identify the cluster regardless of its etcd cluster ID. Each digest is the SHA-256 of
    `etcd-dr:<cluster>`, a zero byte and the value, so it does not disclose the value."""
    reprovision: tuple[ReprovisionProblem, ...] | None = Field(
        default=None, exclude_if=lambda value: value is None, alias="rebuild"
    )
    """The result of verifying the control-plane files against a Kubernetes database. Empty if every check passed."""
    reprovision_files_from: str | None = Field(
        default=None, exclude_if=lambda value: value is None, alias="rebuild_files_from"
    )
    """The ID of the snapshot whose control-plane files `rebuild` refers to, if it is another snapshot."""
    control_plane: ControlPlaneFacts | None = Field(default=None, exclude_if=lambda value: value is None)
    """None unless kubeadm or Talos manages the cluster."""
    kubernetes_versions: tuple[str, ...] | None = Field(default=None, exclude_if=lambda value: value is None)
    """The versions of the API servers, such as `1.34.3`, oldest first. Empty if Kubernetes data does not show them."""

    @property
    def is_kubernetes(self) -> bool | None:
        """Whether the database holds a Kubernetes cluster, or None if it was not inspected."""
        return None if self.content is None or self.events is None else bool(self.content.namespaces)

    def without_names(self) -> Expectations:
        return self.replace(
            nodes=self.nodes and tuple(node.without_names() for node in self.nodes),
            users=self.users and self.users.without_names(),
            left=self.left and self.left.without_names(),
            reprovision=self.reprovision and tuple(problem.without_names() for problem in self.reprovision),
        )

    def with_names_of(self, complete: Expectations) -> Expectations:
        """Add the names from another inspection of the same database and files."""
        users = self.users.replace(names=complete.users.names) if self.users and complete.users else self.users
        return self.replace(nodes=complete.nodes or self.nodes, users=users, left=complete.left or self.left)

    def merged_with(self, newer: Expectations) -> Expectations:
        return self.replace(**{name: value for name, value in vars(newer).items() if value is not None})
