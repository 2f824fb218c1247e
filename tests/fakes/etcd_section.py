"""Configuration, certificates and connections for the etcd servers that tests start."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority, TlsFiles
from etcd_dr.config.connections import EtcdSection
from etcd_dr.ports.context import Clock


def etcd_section(endpoints: Iterable[str], tls: TlsFiles | None = None, **settings: object) -> EtcdSection:
    """Return the `etcd` configuration section for the endpoints. `settings` take precedence over `tls`."""
    files = {"cacert": tls.ca, "cert": tls.certificate, "key": tls.key} if tls is not None else {}
    return EtcdSection.model_validate({"endpoints": tuple(endpoints), **files, **settings})


def create_authority(directory: Path) -> LocalAuthority:
    """Create a CA that is valid for 20 days before and after the real time, which `ssl` uses for validation."""
    now = datetime.now(UTC)
    margin = timedelta(days=20)
    return LocalAuthority(directory, valid_from=now - margin, valid_until=now + margin)


def connect_to_member(
    url: str,
    tls: TlsFiles | None = None,
    *,
    other_endpoints: Iterable[str] = (),
    clock: Clock | None = None,
    **settings: object,
) -> closing[Any]:
    """Return a connection to a member as a context manager. The dial timeout defaults to one hour."""
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector  # noqa: PLC0415 - loads gRPC

    section = etcd_section(dict.fromkeys([*other_endpoints, url]), tls, **{"dial_timeout": "1h", **settings})
    return closing(GrpcEtcdConnector(section, clock=clock or SystemClock()).connect(url))


class PausedClock(SystemClock):
    """A clock whose monotonic time is frozen until `is_running` is set, so that a slow machine causes no timeouts."""

    is_running = False

    def monotonic(self) -> float:
        return super().monotonic() if self.is_running else 0.0
