"""The commands and hints for k3s."""

from __future__ import annotations

import shlex
from typing import ClassVar

from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.nodes.distributions import K3S, DistributionServer


class K3sAdvice(PlatformAdvice):
    """The advice for k3s, where etcd is embedded in the server and k3s determines its version and settings."""

    distribution = "k3s"
    supports_any_etcd_version = False
    supports_doctor = False
    start_etcd = "systemctl start --no-block k3s"
    stop_etcd = "systemctl stop k3s"
    _SERVER: ClassVar[DistributionServer] = DistributionServer(K3S)
    settings_location = "etcd-arg in /etc/rancher/k3s/config.yaml or the flags of the k3s unit (`systemctl cat k3s`)"
    process_and_log = "journalctl -u k3s --since -15min"

    def etcdctl(self, endpoint: str, *arguments: str) -> str:
        return self.etcdctl_on_any_member(shlex.join(arguments)).replace(self._SERVER.endpoint, endpoint)

    def etcdctl_on_any_member(self, arguments: str) -> str:
        """Return an etcdctl command that uses the server's certificates. etcdctl must be installed separately."""
        return f"etcdctl {self._SERVER.connection_flags()} {arguments}"

    def add_member_hint(self) -> str:
        distribution = self._SERVER.distribution
        return (
            f"In {distribution.config_file} on the new server, set "
            f"`server: https://EXISTING-SERVER:{distribution.join_port}`. Set `token:` to the contents of "
            f"{self._SERVER.token_file} from the existing server. Then start the new server."
        )

    def rejoin_hint(self) -> str:
        return self._SERVER.rejoin_hint(subject="the affected server")

    def change_version_hint(self, release: str, *, program: str = "") -> str:
        return (
            f"Install a release of {self.distribution} that includes etcd {release}{self.releases_with(release)} on "
            "the server."
        )

    def force_raft_snapshot_hint(self) -> str:
        return (
            f'To force a raft snapshot, add etcd-arg: ["snapshot-count=1"] to {self._SERVER.distribution.config_file} '
            "and restart the server. After etcd has served requests for two minutes, remove the setting and restart "
            "the server again. Do this on one server at a time."
        )
