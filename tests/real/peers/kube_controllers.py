"""Runs a real kube-controller-manager for a KubeApiserver, so that garbage collection and finalizers are real.

- All default controllers run except the node lifecycle controller. It would evict pods after a few minutes, because no
  kubelet sends heartbeats.
- There is no scheduler or kubelet. A test that needs running pods binds them and writes their status (shop.py).
- The process does not listen on any port.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.errors import KubernetesError
from etcd_dr.ports.kubernetes import KubernetesObject
from real.peers.kube_apiserver import KubeApiserver
from real.peers.server import Server


class KubeControllers(Server):
    """A context manager that starts and stops the controllers.

    The API server must already be running, with `has_controllers=True`.
    """

    def __init__(self, server: KubeApiserver, *, program: Path) -> None:
        super().__init__(server.directory, "kube-controller-manager.log")
        self._server = server
        self._program = program

    def is_ready(self) -> bool:
        """Return whether pods can be created in the `default` namespace."""
        api = open_api(kubeconfig=self._server.admin_kubeconfig)
        try:
            return is_ready_for_pods(api.get, "default", release=self._server.release)
        except KubernetesError:  # the controllers have not created the objects yet
            return False
        finally:
            api.close()

    def command_line(self) -> list[str | Path]:
        return [
            self._program,
            f"--kubeconfig={self._server.admin_kubeconfig}",
            f"--service-account-private-key-file={self._server.token_key}",
            f"--root-ca-file={self._server.ca}",
            "--controllers=*,-nodelifecycle",
            "--leader-elect=false",
            "--secure-port=0",
            # Releases up to 1.23 also open an insecure port.
            *(["--port=0"] if self._server.release < (1, 24) else []),
            # The controllers share one client, whose default limit of 20 requests per second would slow the tests.
            "--kube-api-qps=1000",
            "--kube-api-burst=2000",
            "--pvclaimbinder-sync-period=1s",
            "--profiling=false",
        ]


def is_ready_for_pods(get: Callable[..., KubernetesObject], namespace: str, *, release: tuple[int, int]) -> bool:
    """Return whether a namespace has the objects that pods require. Raises ResourceMissing until they are created."""
    namespace_path = f"/api/v1/namespaces/{namespace}"
    get(f"{namespace_path}/configmaps/kube-root-ca.crt")
    account = get(f"{namespace_path}/serviceaccounts/default")
    # Releases up to 1.23 reject a pod until its service account has a token Secret.
    return bool(account.get("secrets")) or release >= (1, 24)
