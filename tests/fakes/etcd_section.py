"""How a test reaches a cluster that it made itself: the configuration section, certificates, a connection."""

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


def etcd_section(endpoints: Iterable[str], tls: TlsFiles | None = None, **more: object) -> EtcdSection:
    """Return how these endpoints are reached; `more` are fields of the section, and count before those of `tls`."""
    files = {"cacert": tls.ca, "cert": tls.certificate, "key": tls.key} if tls is not None else {}
    return EtcdSection.model_validate({"endpoints": tuple(endpoints), **files, **more})


def authority_in(directory: Path) -> LocalAuthority:
    """Return a new authority that is valid for weeks around the machine's clock, by which `ssl` judges it."""
    now, margin = datetime.now(UTC), timedelta(days=20)
    return LocalAuthority(directory, valid_from=now - margin, valid_until=now + margin)


def connected(
    url: str, tls: TlsFiles | None = None, *, others: Iterable[str] = (), clock: Clock | None = None, **more: object
) -> closing[Any]:
    """Lend a connection to a member, which has an hour to take it unless `more` says otherwise."""
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector  # noqa: PLC0415 - gRPC is loaded by those who use it

    section = etcd_section(dict.fromkeys([*others, url]), tls, **{"dial_timeout": "1h", **more})
    return closing(GrpcEtcdConnector(section, clock=clock or SystemClock()).connect(url))


class HeldClock(SystemClock):
    """No stream stalls on this clock, however slow the machine is, until it `runs`."""

    runs = False

    def monotonic(self) -> float:
        return super().monotonic() if self.runs else 0.0
