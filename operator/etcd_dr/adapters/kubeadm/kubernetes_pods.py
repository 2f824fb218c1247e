"""Inspects and controls the static pods of the Kubernetes control plane, regardless of how and where etcd runs.

To prevent writes during a recovery (fencing), kube-apiserver and any other configured etcd clients are stopped.
kube-scheduler and kube-controller-manager are stopped too, because their caches would be stale after a restore. Other
manifests are not modified.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import PurePosixPath

from etcd_dr.adapters.kubeadm import static_pod_scripts
from etcd_dr.adapters.kubeadm.kubelet import (
    Kubelet,
    ManifestFile,
    component_name,
    read_process_uids,
)
from etcd_dr.adapters.kubeadm.manifest import (
    EtcdManifest,
    ManifestUnreadable,
    container_and_program,
    describe_pod,
    host_path,
)
from etcd_dr.adapters.kubeadm.node import ShellKubeadmNode
from etcd_dr.adapters.nodes import scripts
from etcd_dr.adapters.nodes.api_server_setup import read_api_server_setup
from etcd_dr.adapters.nodes.certificate_files import decode_embedded, parse_certificates
from etcd_dr.adapters.nodes.inspection import CLIENT_FLAGS, NodeProbe
from etcd_dr.adapters.nodes.leftover_search import BACKUP_LOCATIONS
from etcd_dr.adapters.nodes.node import FencingService
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.config.connections import StaticPodSection
from etcd_dr.domain.kubeadm.certificates import CERTIFICATES_DIRECTORY, KUBECONFIGS
from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.installation import Installation
from etcd_dr.domain.nodes.report import NodeReport, PodManifest
from etcd_dr.domain.text import join_host_port
from etcd_dr.errors import NodeFault
from etcd_dr.ports.kubeadm import KubeadmNode
from etcd_dr.ports.kubernetes import ApiAccess

# Components that write to etcd only through kube-apiserver, in the order in which they are stopped.
_DEPENDENT_MANIFESTS = ("kube-scheduler.yaml", "kube-controller-manager.yaml")
_API_PORT = "6443"
_WILDCARD_ADDRESSES = ("0.0.0.0", "::")  # noqa: S104 - only used for comparison
_KUBECONFIG_BYTES = 1 << 20
_FILE_FLAG_SUFFIXES = ("-file", "cafile", "certfile", "keyfile", "-certificate", "-key", "-config")


class KubernetesPods:
    """The static pods on one node that use etcd, directly (`writers`) or indirectly. `fenced` has the files of both.

    `address` is the fallback address for the node's API server, used if none is advertised.
    """

    def __init__(self, session: NodeSession, settings: StaticPodSection, *, address: str) -> None:
        self.session = session
        self.kubelet = Kubelet(session, settings.manifests_dir)
        self.writers = settings.writers
        dependents = [file for file in _DEPENDENT_MANIFESTS if settings.writers and file not in settings.writers]
        self.fenced = (*dependents, *settings.writers)
        self._settings = settings
        self._address = address

    def read_setup(self, files: Mapping[str, ManifestFile], probe: NodeProbe) -> ApiServerSetup | None:
        """Return the setup of the API server among the `writers`. An unreadable manifest has no etcd servers."""
        pods = [describe_pod(file, files[file].text) for file in self.writers if file in files]
        if not pods:
            return None
        server = min(pods, key=lambda pod: "etcd-servers" not in pod.settings)
        is_declared = "writers" in self._settings.model_fields_set
        return read_api_server_setup(server.settings, probe, is_static_pod=True, is_declared=is_declared)

    def with_processes(
        self,
        report: NodeReport,
        files: Mapping[str, ManifestFile],
        probe: NodeProbe,
        *,
        etcd: EtcdManifest | None = None,
    ) -> NodeReport:
        """Add which of the writers are running. If `etcd` is given, its process is found in the same round trip."""
        apiserver = self._active_api_server(report)
        writers = {component_name(file): _program_of(file, files[file].text) for file in self.writers if file in files}
        etcd_uid, apiserver_uid, *writer_uids = read_process_uids(
            probe,
            (etcd.program, etcd.signature) if etcd is not None else None,
            (apiserver.program, "") if apiserver is not None else None,
            *((program, "") for program in writers.values()),
        )
        if etcd_uid:
            uid = int(etcd_uid) if etcd_uid.isdigit() else None
            report = replace(report, is_running=uid is not None, process_uid=uid)
        running = {name: uid.isdigit() for name, uid in zip(writers, writer_uids, strict=True)}
        return replace(
            report,
            is_apiserver_running=apiserver_uid.isdigit() if apiserver_uid else None,
            writers={**report.writers, **running},
        )

    def required_files(self, report: NodeReport, files: Mapping[str, ManifestFile]) -> dict[str, str]:
        apiserver = self._active_api_server(report)
        return _api_server_files(apiserver, files[apiserver.file].text) if apiserver is not None else {}

    def with_credentials(self, report: NodeReport, probe: NodeProbe) -> NodeReport:
        return _with_kubeadm_credentials(report, probe, has_kubeconfigs=self._active_api_server(report) is not None)

    def _active_api_server(self, report: NodeReport) -> PodManifest | None:
        apiservers = [pod for pod in report.manifests.value or () if pod.pod == "kube-apiserver"]
        return min(apiservers, key=lambda pod: pod.file not in self.writers, default=None)

    def fence_writers(self, *, etcd_manifest: str = "") -> tuple[str, ...]:
        """Stop the pods. kube-apiserver can be killed, because every write that it acknowledged is already in etcd.

        The kubelet may restart a killed container once. If the node has `etcd_manifest`, stopping etcd checks for that.
        Otherwise, a grace period makes the script watch for the restart.
        """
        self.kubelet.take_over(*self.fenced, etcd_manifest=etcd_manifest)
        stopped, files = self.kubelet.move_away(*self.fenced, also_find=[etcd_manifest] if etcd_manifest else [])
        containers = [(*self.container_of(file, files.get(file)), "") for file in stopped]
        grace_seconds = 0 if etcd_manifest in files else 1
        self.kubelet.stop_containers(*containers, kubelet_wait_seconds=0, grace_seconds=grace_seconds)
        return tuple(map(component_name, stopped))

    def lift_fence(self) -> tuple[str, ...]:
        return self._restore_pods(self.fenced)

    def start_writers(self) -> None:
        self._restore_pods(self.writers)

    def _restore_pods(self, files: Sequence[str]) -> tuple[str, ...]:
        restored = (
            self.session.output(static_pod_scripts.LIST_PREVIOUSLY_ACTIVE, self.kubelet.recovery_dir, *reversed(files))
            .decode()
            .splitlines()
        )
        if restored:
            self.kubelet.move_back(*restored)
        manifest_files = self.kubelet.find_manifests(*restored)
        for file in restored:
            if file not in self.writers:
                continue
            with suppress(NodeFault):  # the manifest counts as restored even if it is invalid
                _, program = self.container_of(file, manifest_files.get(file))
                self.kubelet.wait_or_restart(program, "")
        return tuple(map(component_name, restored))

    def images(self, *other_files: str) -> tuple[str, ...]:
        manifest_files = self.kubelet.find_manifests(*other_files, *self.fenced)
        return tuple(filter(None, (describe_pod(file, text).image for file, (_, text) in manifest_files.items())))

    def renew_certificates(self, names_by_path: Mapping[str, str], *, restarts_clients: bool) -> str:
        backup_dir = f"{self.kubelet.recovery_dir}/expired-certificates"
        for path, name in names_by_path.items():
            self.session.output(static_pod_scripts.RENEW_CERTIFICATE, backup_dir, name, path)
        if restarts_clients:
            self.session.output(static_pod_scripts.STOP_CONTAINERS, *map(component_name, self.fenced))
        return backup_dir

    def writer_log(self, name: str) -> tuple[str, ...]:
        file = next((file for file in self.fenced if component_name(file) == name), None)
        if file is None:
            return ()
        container, _ = self.container_of(file, self.kubelet.find_manifests(file).get(file))
        return self.session.log(static_pod_scripts.LOG, container)

    def api_access(self) -> ApiAccess | None:
        for file, (_, text) in self.kubelet.find_manifests(*self.writers, "kube-apiserver.yaml").items():
            server = describe_pod(file, text)
            if "kube-apiserver" not in (server.pod, server.program):
                continue
            result = self.session.run(scripts.READ_HEAD, self._settings.kubeconfig, str(_KUBECONFIG_BYTES))
            if result.status != scripts.EXIT_NOT_FOUND:
                return ApiAccess(_api_server_url(server.settings, address=self._address), result.output)
        return None

    def container_of(self, file: str, manifest_file: ManifestFile | None) -> tuple[str, str]:
        if manifest_file is not None:
            if file in self.writers:
                with self.kubelet.translate_manifest_errors(file):
                    return container_and_program(manifest_file.text)
            with suppress(ManifestUnreadable):
                return container_and_program(manifest_file.text)
        return component_name(file), component_name(file)


class KubernetesService(FencingService):
    """A service on a machine that can also run the static pods of Kubernetes."""

    def __init__(self, session: NodeSession, settings: StaticPodSection, *, address: str) -> None:
        super().__init__(session)
        self.pods = KubernetesPods(session, settings, address=address)
        self.kubelet = self.pods.kubelet


class KubernetesNode(ShellKubeadmNode[KubernetesService], KubeadmNode):
    """A machine that runs etcd, the static pods of Kubernetes, or both."""

    backup_locations = BACKUP_LOCATIONS

    def start_writers(self, *, recovery_id: str, deadline: float) -> None:
        self._open_service(deadline, recovery_id).pods.start_writers()

    def writer_log(self, name: str, *, deadline: float) -> tuple[str, ...]:
        return self._open_service(deadline).pods.writer_log(name)

    def read_installation(self, *, deadline: float) -> Installation:
        return self._open_service(deadline).kubelet.read_installation()

    def restart_kubelet(self, *, deadline: float) -> bool:
        return self._open_service(deadline).kubelet.restart()

    def restart_controller_manager(self, *, deadline: float) -> None:
        self._open_service(deadline).pods.session.output(static_pod_scripts.STOP_CONTAINERS, "kube-controller-manager")

    def set_kubelet_running(self, *, is_running: bool, deadline: float) -> None:
        self._open_service(deadline).kubelet.set_running(is_running=is_running)

    def move_duplicates(self, files: Sequence[str], *, recovery_id: str, deadline: float) -> None:
        self._open_service(deadline, recovery_id).kubelet.move_duplicates(files)

    def restore_duplicates(self, files: Sequence[str], *, recovery_id: str, deadline: float) -> None:
        self._open_service(deadline, recovery_id).kubelet.move_duplicates(files, is_undo=True)

    def renew_certificates(
        self, names_by_path: Mapping[str, str], *, restarts_clients: bool, recovery_id: str, deadline: float
    ) -> str:
        service = self._open_service(deadline, recovery_id)
        return service.pods.renew_certificates(names_by_path, restarts_clients=restarts_clients)

    def api_access(self, *, deadline: float) -> ApiAccess | None:
        return self._open_service(deadline).pods.api_access()


def _api_server_files(apiserver: PodManifest, text: bytes) -> dict[str, str]:
    """Return the paths on the node of the files without which kube-apiserver does not start, by flag."""
    paths = {flag: path for flag in CLIENT_FLAGS if (path := apiserver.settings.get(flag))}
    for flag, path in apiserver.settings.items():
        if flag.endswith(_FILE_FLAG_SUFFIXES) and path.startswith("/") and (on_node := host_path(text, path)):
            paths[flag] = on_node
    return paths


def _with_kubeadm_credentials(report: NodeReport, probe: NodeProbe, *, has_kubeconfigs: bool) -> NodeReport:
    kubeconfigs = KUBECONFIGS if has_kubeconfigs else ()
    sections = probe.query(static_pod_scripts.KUBEADM_CREDENTIALS, CERTIFICATES_DIRECTORY, *kubeconfigs)
    texts = [(path, decode_embedded(text)) for path, text in sections.with_prefix("embedded:")]
    texts += sections.with_prefix("referenced:")
    certificates = [
        certificate
        for path, text in texts
        if text.strip()
        for certificate in parse_certificates(path, text, PurePosixPath(path).name)
    ]
    return replace(
        report,
        certificates=(*report.certificates, *certificates),
        signing_keys=frozenset(sections.lines("signing_keys")),
    )


def _api_server_url(settings: Mapping[str, str], *, address: str) -> str:
    advertised = settings.get("advertise-address", "")
    host = advertised if advertised and advertised not in _WILDCARD_ADDRESSES else address
    return f"https://{join_host_port(host, settings.get('secure-port') or _API_PORT)}"


def _program_of(file: str, text: bytes) -> str:
    try:
        return container_and_program(text)[1]
    except ManifestUnreadable:
        return component_name(file)
