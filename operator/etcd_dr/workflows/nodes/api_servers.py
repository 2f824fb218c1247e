"""Reads the addresses of the running API servers from etcd."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing

from etcd_dr.concurrency import run_all
from etcd_dr.domain.stale_state import MAX_STALE_ENTRIES, parse_masterlease_address
from etcd_dr.errors import ConfigError, EtcdError
from etcd_dr.ports.etcd import EtcdConnector

_PREFIX = b"/registry/masterleases/"
_TIMEOUT_SECONDS = 2.0


def read_api_server_addresses(connector: EtcdConnector, endpoints: Sequence[str]) -> tuple[str, ...]:
    """Return the addresses that any member has. With another `--etcd-prefix`, only snapshots have the addresses."""

    def read(endpoint: str) -> tuple[bytes, ...]:
        try:
            with closing(connector.connect(endpoint)) as member:
                return member.list_keys(prefix=_PREFIX, limit=MAX_STALE_ENTRIES, deadline=_TIMEOUT_SECONDS)
        except (EtcdError, ConfigError):
            return ()  # The assessment reports why a member is unavailable.

    keys = {key.decode(errors="replace") for listed in run_all(read, endpoints) for key in listed}
    return tuple(filter(None, map(parse_masterlease_address, sorted(keys))))
