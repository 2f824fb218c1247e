"""An S3 server on the machine beside the cluster."""

from __future__ import annotations

from pathlib import Path

from real.kubeadm.machines import BESIDE, Network
from real.peers.weed import WeedS3


class WeedBeside(WeedS3):
    """SeaweedFS as the cluster's nodes and pods reach it; this process does by `Network.call` only."""

    def __init__(self, directory: Path, network: Network) -> None:
        super().__init__(directory)
        self._network = network

    @property
    def endpoint(self) -> str:
        return f"http://{BESIDE}:{self.port}"

    def command_line(self) -> list[str | Path]:
        addresses = {"-ip=127.0.0.1": f"-ip={BESIDE}", "-ip.bind=127.0.0.1": "-ip.bind=0.0.0.0"}
        return [*self._network.enter, *(addresses.get(str(word), word) for word in super().command_line())]

    def make_bucket(self, name: str, *, object_lock: bool = False) -> str:
        return self._network.call(lambda: super(WeedBeside, self).make_bucket(name, object_lock=object_lock))

    def is_ready(self) -> bool:
        return self._network.call(super().is_ready)
