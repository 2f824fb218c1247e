"""Helpers that pin a connection to one etcd member, so that all requests reach that member."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.errors import EtcdError
from etcd_dr.ports.etcd import EtcdConnector, EtcdMember


@contextmanager
def connect_to_member(connector: EtcdConnector, endpoint: str, member_id: int) -> Iterator[EtcdMember]:
    """Yield a connection pinned to the given member. See `EtcdMember.pin` for possible errors."""
    with closing(connector.connect(endpoint)) as connection:
        connection.pin(member_id)
        yield connection


def pin_by_name(connection: EtcdMember, name: str, *, deadline: float) -> int | None:
    """Pin a connection to the member that has the given name, and return the member's ID.

    Recovery plans identify members by name, because a restore changes the member IDs. If two members have the same
    name, the plan appends the member ID to the name.

    Returns None and leaves the connection unpinned if `name` does not match exactly one member, or if the endpoint is a
    learner. Learners do not serve the member list.
    """
    try:
        members = connection.member_list(linearizable=False, deadline=deadline).members
    except EtcdError as error:
        if error.context.get("reason") != "learner":
            raise
        return None
    matches = [member for member in members if name in (member.label, f"{member.name}-{format_etcd_id(member.id)}")]
    if len(matches) != 1:
        return None
    connection.pin(matches[0].id)
    return matches[0].id
