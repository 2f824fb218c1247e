"""Reads the operator's recipients (public keys) from the cluster, where a writer to the store cannot change them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress

from etcd_dr.concurrency import run_all
from etcd_dr.config.model import EncryptionSection
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import ConfigError, EtcdError, FileUnreadable, KubernetesError, NodeError
from etcd_dr.ports.control_plane import ControlPlane, Node
from etcd_dr.workflows.recovery.toolset import RecoveryToolset

_CONFIG_FILE = "/etc/etcd-dr/etcd-dr.yaml"
_CONFIG_MAP = KeyRange(b"/registry/configmaps/kube-system/etcd-dr", is_single_key=True)
"""The chart's ConfigMap. In any other namespace, an unprivileged user may be able to create one."""
_COMMENT = re.compile(rb"#[^\n]*")
_RECIPIENT = re.compile(rb"age1[a-z0-9+._-]+|ssh-(?:rsa|ed25519) [A-Za-z0-9+/=]+")
_READ_SECONDS = 10.0
_MAX_FILE_BYTES = 1 << 20
_PARALLEL_NODES = 8


def lacks_recipients(encryption: EncryptionSection) -> bool:
    return encryption.enabled and not encryption.recipients and not encryption.recipients_files


def read_operator_recipients(nodes: ControlPlane | None, tools: RecoveryToolset) -> frozenset[str]:
    """Return the recipients in the configuration on the nodes, or else in the running cluster. Failures are ignored."""
    for configuration in _read_configurations(nodes, tools):
        if recipients := _RECIPIENT.findall(_COMMENT.sub(b"", configuration)):
            return frozenset(recipient.decode() for recipient in recipients)
    return frozenset()


def _read_configurations(nodes: ControlPlane | None, tools: RecoveryToolset) -> Iterator[bytes]:
    if nodes is not None:
        yield b"\n".join(run_all(_read_config_file, nodes.nodes, limit=_PARALLEL_NODES))
    with suppress(ConfigError, EtcdError, FileUnreadable, KubernetesError), tools.open_key_client() as client:
        values = [version.value or b"" for version in client.read_range(_CONFIG_MAP)]
        yield b"\n".join(values)


def _read_config_file(node: Node) -> bytes:
    try:
        return node.read_file(_CONFIG_FILE, limit_bytes=_MAX_FILE_BYTES, deadline=_READ_SECONDS) or b""
    except NodeError:
        return b""
