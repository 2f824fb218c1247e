"""Makes a KMS plugin available on a blank machine. If it is a static pod, it runs only while it is queried."""

from __future__ import annotations

import time
from collections.abc import Sequence

import yaml

from etcd_dr.adapters.kubeadm.file_archive import pack_files
from etcd_dr.adapters.kubeadm.kms_client import call_plugin
from etcd_dr.adapters.nodes.script_files import load_script
from etcd_dr.adapters.nodes.scripts import EXIT_CONFLICT, EXIT_NOT_FOUND
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.adapters.programs import ProgramResult
from etcd_dr.domain.nodes.kms import TRIAL_DIRECTORY, TRIAL_NAMESPACE, DataKeys, KmsProvider, WrappedKey
from etcd_dr.domain.text import collapse_whitespace, escape_unprintable
from etcd_dr.errors import NodeFault, ToolMissing
from etcd_dr.ports.kubeadm import MachineFile, PluginTrial

_RELAY = load_script(__file__, "socket_relay")
_CONNECT = f'{_RELAY}relay "$1" < /dev/null 2> /dev/null || exit {EXIT_CONFLICT}\n'
# After a reboot, only the files remain. Arguments: DIRECTORY NAME CRI_ENDPOINT.
_STOP_POD = """\
if [ -d "$1" ]; then systemctl stop "$2" 2> /dev/null || true; fi
if [ -f "$1/cleanup.sh" ]; then CONTAINER_RUNTIME_ENDPOINT=$3 sh "$1/cleanup.sh" "$1" "$2"; fi
"""
_STOP_SECONDS = 120.0
_WARM_UP_PAUSES_SECONDS = (1, 3, 6)
_DEFAULT_RUNTIME = "unix:///run/containerd/containerd.sock"
# This kubelet opens no ports, sets no firewall rules, and deletes no images.
_KUBELET_CONFIG = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "staticPodPath": f"{TRIAL_DIRECTORY}/pod.json",
    "enableServer": False,
    "healthzPort": 0,
    "authentication": {"webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "makeIPTablesUtilChains": False,
    "failSwapOn": False,
    "failCgroupV1": False,
    "evictionHard": {"nodefs.available": "0%"},
    "imageGCHighThresholdPercent": 100,
}


def query_plugin(
    session: NodeSession, provider: KmsProvider, keys: Sequence[WrappedKey], trial: PluginTrial | None
) -> DataKeys:
    if trial is not None:
        _stop_pod(session, trial)  # An interrupted check may have left it running.
    if _has_succeeded(session.run(_CONNECT, provider.socket), session):
        return call_plugin(session, provider, keys)
    if trial is None:
        raise session.fault(f"nothing listens on {provider.socket}")
    try:
        _start_pod(session, provider.socket, trial)
        for seconds in _WARM_UP_PAUSES_SECONDS:  # A plugin may listen before it has logged in to the KMS.
            try:
                return call_plugin(session, provider, keys)
            except NodeFault:
                time.sleep(seconds)
        return call_plugin(session, provider, keys)
    finally:
        _stop_pod(session, trial)


def _start_pod(session: NodeSession, socket: str, trial: PluginTrial) -> None:
    own_files = {
        "pod.json": trial.pod.manifest,
        "kubelet.yaml": yaml.safe_dump(_KUBELET_CONFIG).encode(),
        "cleanup.sh": load_script(__file__, "remove_kms_pod").encode(),
        "directories": "".join(f"{path}\n" for path in trial.pod.directories).encode(),
    }
    archive = pack_files(
        {name: MachineFile(0o600, body) for name, body in own_files.items()}
        | {f"files{path}": file for path, file in trial.files.items()}
    )
    flags = [f"--{name}={value}" for name, value in trial.kubelet.kubelet_flags.items() if "image-credential" in name]
    arguments = (TRIAL_DIRECTORY, TRIAL_NAMESPACE, socket, trial.kubelet.cri_socket or _DEFAULT_RUNTIME, *flags)
    result = session.run(_RELAY + load_script(__file__, "start_kms_pod"), *arguments, feed=lambda write: write(archive))
    if not _has_succeeded(result, session):
        reason = collapse_whitespace(result.output.decode(errors="replace").replace("\\", ""))
        raise session.fault(f"its static pod does not start: {escape_unprintable(reason)[:400]}")


def _stop_pod(session: NodeSession, trial: PluginTrial) -> None:
    runtime = trial.kubelet.cri_socket or _DEFAULT_RUNTIME
    session.shell.run(_STOP_POD, TRIAL_DIRECTORY, TRIAL_NAMESPACE, runtime, deadline=_STOP_SECONDS)


def _has_succeeded(result: ProgramResult, session: NodeSession) -> bool:
    if result.status == EXIT_NOT_FOUND:
        program = result.output.decode(errors="replace").strip()
        raise ToolMissing(f"querying the KMS plugin requires {program}", subject=session.node)
    return result.status == 0
