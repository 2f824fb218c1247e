"""An S3 server on the test host, outside the cluster."""

from __future__ import annotations

from pathlib import Path

from real.kubeadm.machines import TEST_HOST_ADDRESS, Network
from real.peers.weed import WeedS3


class ExternalS3Server(WeedS3):
    """SeaweedFS at an address that nodes and pods can reach. The test process must connect through `Network.call`."""

    def __init__(self, directory: Path, network: Network) -> None:
        super().__init__(directory)
        self._network = network

    @property
    def endpoint(self) -> str:
        return f"http://{TEST_HOST_ADDRESS}:{self.port}"

    def command_line(self) -> list[str | Path]:
        addresses = {"-ip=127.0.0.1": f"-ip={TEST_HOST_ADDRESS}", "-ip.bind=127.0.0.1": "-ip.bind=0.0.0.0"}
        return [*self._network.enter, *(addresses.get(str(arg), arg) for arg in super().command_line())]

    def make_bucket(self, name: str, *, object_lock: bool = False) -> str:
        return self._network.call(lambda: super(ExternalS3Server, self).make_bucket(name, object_lock=object_lock))

    def is_ready(self) -> bool:
        return self._network.call(super().is_ready)
