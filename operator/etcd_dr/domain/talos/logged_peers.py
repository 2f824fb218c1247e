"""Reads from the logs of etcd which member runs on a Talos node, and where the other members look for it.

Without quorum, Talos returns no member list, and a restarted member may return no status. The logs need only the
os:reader role, and are small. They have the peer URLs after a start, and later only the addresses that fail.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime, timedelta

from etcd_dr.domain.health.log_times import lines_since
from etcd_dr.domain.members.observation import to_remote_time
from etcd_dr.domain.talos.node_state import TalosReport

_RECENT_PERIOD = timedelta(minutes=1)  # An older line may predate an update of the peer URLs.
_OWN_ID = re.compile(r'"(?:local-member-id":"([0-9a-f]{1,16})"|msg":"([0-9a-f]{1,16}) is starting a new election)')
# Logged at startup, and for each change that etcd replays from its WAL (rafthttp/transport.go).
_PEER_URLS = re.compile(r'(?:added|updated) remote peer".*remote-peer-id":"([0-9a-f]+)".*remote-peer-urls":(.*)')
_URL_HOST = re.compile(r'"https?://\[?([0-9a-f.:]+?)\]?:\d+"')
# Logged every five seconds for each peer that does not respond (rafthttp/probing_status.go).
_FAILED_PROBE = re.compile(r'prober detected.*"remote-peer-id":"([0-9a-f]+)".*dial tcp \[?([0-9a-f.:]+?)\]?:\d+: ')
# Logged by a member that receives a connection that was meant for another member (rafthttp/http.go).
_WRONG_RECEIVER = re.compile(r'ID mismatch.*"remote-peer-id-header":"([0-9a-f]+)"')
_UNKNOWN_SENDER = re.compile(r'failed to find remote peer.*"remote-peer-id-from":"([0-9a-f]+)"')


def member_id_on(node: TalosReport) -> int | None:
    """Return the ID of the node's member, or None if it is unknown."""
    if node.status.value is not None:
        return node.status.value.member_id
    matches = _OWN_ID.findall(node.etcd_log.value or "") if node.has_data is not False else []
    return int("".join(matches[-1]), 16) if matches else None


def find_expected_hosts(member_id: int, nodes: Sequence[TalosReport], *, now: datetime) -> set[str]:
    """Return the IP addresses at which the nodes have recently looked for a member."""
    hosts: set[str] = set()
    for node in nodes:
        log = _recent_log(node, now=now)
        urls_by_peer = {int(peer, 16): urls for peer, urls in _PEER_URLS.findall(log)}
        hosts.update(_URL_HOST.findall(urls_by_peer.get(member_id, "")))
        hosts.update(host for peer, host in _FAILED_PROBE.findall(log) if int(peer, 16) == member_id)
        if any(int(peer, 16) == member_id for peer in _WRONG_RECEIVER.findall(log)):
            hosts.update(node.advertised_addresses)
    return hosts


def connects_to_itself(node: TalosReport, *, now: datetime) -> bool:
    """Return whether the node's member reaches itself at the peer URL of another member."""
    own_id = member_id_on(node)
    return any(int(sender, 16) == own_id for sender in _UNKNOWN_SENDER.findall(_recent_log(node, now=now)))


def _recent_log(node: TalosReport, *, now: datetime) -> str:
    read_at = to_remote_time(node.clock.value, now)
    return "\n".join(lines_since((node.etcd_log.value or "").splitlines(), read_at - _RECENT_PERIOD, read_at=read_at))
