"""A real kube-controller-manager beside a KubeApiserver: what it makes, collects and finalises is Kubernetes' own doing.

- All controllers that a cluster has, but for those that look after nodes: no kubelet sends signs of life here, and pods
  on a node without them would be evicted after some minutes.
- No scheduler and no kubelet: whoever needs running pods binds them and writes their status (shop.py).
- It listens on no port.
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
    """`with KubeControllers(server, program=...)` starts them and ends them; the server runs before and after.

    The server must have been told that it `has_controllers`.
    """

    def __init__(self, server: KubeApiserver, *, program: Path) -> None:
        super().__init__(server.directory, "kube-controller-manager.log")
        self._server = server
        self._program = program

    def is_ready(self) -> bool:
        """Whether the namespace `default` has what pods need."""
        api = open_api(kubeconfig=self._server.admin_kubeconfig)
        try:
            return takes_pods(api.get, "default", release=self._server.release)
        except KubernetesError:  # not there yet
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
            # Up to 1.23 there is a second port, without any protection.
            *(["--port=0"] if self._server.release < (1, 24) else []),
            # One client for all of them: at its default of 20 requests a second they would wait for it, not for the server.
            "--kube-api-qps=1000",
            "--kube-api-burst=2000",
            "--pvclaimbinder-sync-period=1s",
            "--profiling=false",
        ]


def takes_pods(get: Callable[..., KubernetesObject], namespace: str, *, release: tuple[int, int]) -> bool:
    """Whether the controllers have given a namespace what its first pod needs. Raises ResourceMissing while they have not."""
    inside = f"/api/v1/namespaces/{namespace}"
    get(f"{inside}/configmaps/kube-root-ca.crt")
    account = get(f"{inside}/serviceaccounts/default")
    # Up to 1.23 each service account has a Secret with a token, and a pod is refused until it is there.
    return bool(account.get("secrets")) or release >= (1, 24)
