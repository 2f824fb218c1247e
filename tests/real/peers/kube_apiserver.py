"""Runs a real kube-apiserver on a single-member etcd, with RBAC, client certificates and service account tokens.

- There is no kubelet, so pods stay pending. Namespaces are finalized only if controllers run (kube_controllers.py).
- A test can pause the server, or kill it and restart it with the same port and data.
- Clients authenticate with a kubeconfig file, either as the administrator (group system:masters) or as a service
  account with a token that the server issued.
- The flags work with both Kubernetes 1.20 and current releases.
"""

from __future__ import annotations

import functools
import re
import signal
import subprocess
import urllib.request
from pathlib import Path
from typing import Any, Self

import yaml
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from fakes.etcd_section import create_authority
from fakes.loopback import client_tls
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster, suspend_process
from real.peers.server import Server

_ISSUER = "https://kubernetes.default.svc"


@functools.cache
@functools.cache
def release_of(program: Path) -> tuple[int, int]:
    """Return the major and minor version of a Kubernetes program, such as (1, 20)."""
    result = subprocess.run([program, "--version"], capture_output=True, text=True, check=True, timeout=60)
    match = re.search(r"v(\d+)\.(\d+)", result.stdout)
    assert match is not None, result.stdout
    return int(match[1]), int(match[2])


class KubeApiserver(Server):
    """A context manager that starts and stops kube-apiserver and its etcd.

    `has_controllers` enables the ServiceAccount admission plugin, which rejects pods until `KubeControllers` runs.
    `encryption_config` enables encryption at rest.
    """

    def __init__(
        self,
        directory: Path,
        *,
        program: Path,
        etcd_binaries: EtcdBinaries,
        has_controllers: bool = False,
        encryption_config: Path | None = None,
    ) -> None:
        super().__init__(directory, "kube-apiserver.log")
        self.etcd = LocalCluster(directory / "etcd", binaries=etcd_binaries, settings=ClusterSettings(size=1))
        self._program = program
        self._has_controllers = has_controllers
        self._encryption_config = encryption_config
        self._authority = create_authority(directory / "pki")
        self._server_tls = self._authority.issue("apiserver")
        self.admin_tls = self._authority.issue("admin", organization="system:masters", serves=False)
        self.token_key = directory / "pki" / "tokens.key"
        self.token_key.write_bytes(_rsa_key())

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    @property
    def ca(self) -> Path:
        return self._server_tls.ca

    @property
    def release(self) -> tuple[int, int]:
        return release_of(self._program)

    @property
    def command(self) -> list[str]:
        """The command line as strings, for tests that restart the server themselves."""
        return [str(arg) for arg in self.command_line()]

    def __enter__(self) -> Self:
        self.etcd.__enter__()
        try:
            return super().__enter__()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        self.kill()
        self.etcd.kill()

    def pause(self) -> None:
        """Suspend the process. The kernel still accepts connections, but the server does not respond."""
        assert self._process is not None, "the server was never started"
        suspend_process(self._process)

    def resume(self) -> None:
        assert self._process is not None, "the server was never started"
        self._process.send_signal(signal.SIGCONT)

    def is_ready(self) -> bool:
        """Return whether /readyz succeeds and the `default` namespace, which is created slightly later, exists."""
        context = client_tls(self.admin_tls)
        try:
            for path in ("/readyz", "/api/v1/namespaces/default"):
                with urllib.request.urlopen(f"{self.url}{path}", timeout=5, context=context):
                    pass
        except OSError:  # connection refused, timeout or HTTP error
            return False
        return True

    @functools.cached_property
    def admin_kubeconfig(self) -> Path:
        """The path of a kubeconfig file with full permissions."""
        user = {"client-certificate": str(self.admin_tls.certificate), "client-key": str(self.admin_tls.key)}
        return self._kubeconfig("admin", user, namespace="default")

    def service_account_kubeconfig(self, namespace: str, name: str, *, seconds: int = 3600) -> Path:
        """Request a token for an existing service account, and return a kubeconfig file that uses it."""
        with self.client() as api:
            token = _issue_token(api, namespace, name, seconds=seconds)
        return self._kubeconfig(f"{namespace}-{name}", {"token": token}, namespace=namespace)

    def make_namespace(self, name: str) -> str:
        """Create a namespace if it does not exist, and return its name."""
        from kubernetes.client import ApiException, CoreV1Api  # noqa: PLC0415 - slow import

        with self.client() as api:
            try:
                CoreV1Api(api).create_namespace({"metadata": {"name": name}}, _request_timeout=60)
            except ApiException as error:
                if error.status != 409:
                    raise
        return name

    def client(self, kubeconfig: Path | None = None) -> Any:
        """Return a Kubernetes ApiClient, by default for the administrator. The caller must close it."""
        from kubernetes import config  # noqa: PLC0415 - slow import

        return config.new_client_from_config(str(kubeconfig or self.admin_kubeconfig))

    def command_line(self) -> list[str | Path]:
        etcd: TlsFiles = self.etcd.client_tls
        return [
            self._program,
            f"--etcd-servers={','.join(self.etcd.endpoints)}",
            f"--etcd-cafile={etcd.ca}",
            f"--etcd-certfile={etcd.certificate}",
            f"--etcd-keyfile={etcd.key}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={self.port}",
            f"--cert-dir={self.directory / 'pki'}",
            f"--tls-cert-file={self._server_tls.certificate}",
            f"--tls-private-key-file={self._server_tls.key}",
            f"--client-ca-file={self._server_tls.ca}",
            "--authorization-mode=RBAC",
            f"--service-account-issuer={_ISSUER}",
            f"--service-account-signing-key-file={self.token_key}",
            f"--service-account-key-file={self.token_key}",
            "--service-cluster-ip-range=10.0.0.0/24",
            # A loopback address is not a valid endpoint of the `kubernetes` Service, and no test uses that Service.
            "--endpoint-reconciler-type=none",
            # This plugin waits for default service accounts and token Secrets, which only controllers create.
            *([] if self._has_controllers else ["--disable-admission-plugins=ServiceAccount"]),
            "--profiling=false",
            *([f"--encryption-provider-config={self._encryption_config}"] if self._encryption_config else []),
        ]

    def _kubeconfig(self, name: str, user: dict[str, str], *, namespace: str) -> Path:
        path = self.directory / f"{name}.kubeconfig"
        context = {"cluster": "test", "user": name, "namespace": namespace}
        content = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": str(self.ca)}}],
            "users": [{"name": name, "user": user}],
            "contexts": [{"name": "test", "context": context}],
            "current-context": "test",
        }
        path.write_text(yaml.safe_dump(content))
        path.chmod(0o600)
        return path


class TenantApiserver(KubeApiserver):
    """An API server that stores its objects under `prefix` in a shared etcd cluster, which the caller manages."""

    def __init__(self, directory: Path, *, program: Path, etcd: LocalCluster, prefix: str) -> None:
        super().__init__(directory, program=program, etcd_binaries=etcd.binaries)
        self.etcd = etcd
        self._prefix = prefix

    def __enter__(self) -> Self:
        return Server.__enter__(self)

    def __exit__(self, *_: object) -> None:
        self.kill()

    def command_line(self) -> list[str | Path]:
        # Restore the default reconciler, so that the server renews its master lease as it does in production.
        return [*super().command_line(), f"--etcd-prefix={self._prefix}", "--endpoint-reconciler-type=lease"]


def _issue_token(api: Any, namespace: str, name: str, *, seconds: int) -> str:
    from kubernetes import client  # noqa: PLC0415 - slow import

    request = {"spec": {"audiences": [_ISSUER], "expirationSeconds": seconds}}
    response = client.CoreV1Api(api).create_namespaced_service_account_token(
        name, namespace, request, _request_timeout=60
    )
    return str(response.status.token)


def _rsa_key() -> bytes:
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    )
