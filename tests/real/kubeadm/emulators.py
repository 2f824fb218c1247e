"""Runs the Azure and Cloud Storage emulators at an address that the test cluster's pods can reach."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from fakes.loopback import Http, listening
from real.kubeadm.machines import TEST_HOST_ADDRESS, Network
from real.peers.azurite import Azurite
from real.peers.gcs_server import GcsServer, issue_token


class _InClusterNetwork:
    """Replaces a server's loopback address with the address of the host next to the cluster."""

    network: Network

    @property
    def endpoint(self) -> str:
        return super().endpoint.replace("127.0.0.1", TEST_HOST_ADDRESS)

    def command_line(self) -> list[str | Path]:
        return [
            *self.network.enter,
            *(str(arg).replace("127.0.0.1", TEST_HOST_ADDRESS) for arg in super().command_line()),
        ]

    def is_ready(self) -> bool:
        return self.network.call(super().is_ready)


class _ClusterAzurite(_InClusterNetwork, Azurite):
    pass


class _ClusterGcsServer(_InClusterNetwork, GcsServer):
    pass


@contextmanager
def azure_container_for(network: Network, program: Path, directory: Path) -> Iterator[dict[str, Any]]:
    """Yield the `azure:` section for an empty container."""
    server = _ClusterAzurite(program, directory)
    server.network = network
    with server:
        yield server.settings(network.call(partial(server.make_container, "copies")), directory)


@contextmanager
def gcs_bucket_for(network: Network, program: Path, directory: Path) -> Iterator[dict[str, Any]]:
    """Yield the `gcs:` section for an empty bucket. Pods cannot reach its token service, so they need a signed URL."""
    with ExitStack() as stack:
        with network.entered():
            token_port = stack.enter_context(listening(partial(Http, issue_token)))
        server = _ClusterGcsServer(program, directory, token_uri=f"http://127.0.0.1:{token_port}/token")
        server.network = network
        stack.enter_context(server)
        yield server.settings(network.call(partial(server.make_bucket, "copies")), directory)
