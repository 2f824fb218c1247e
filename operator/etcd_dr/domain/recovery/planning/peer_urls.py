"""Finds the registered peer URLs that a joining member cannot use, and plans their correction.

etcd reads --initial-advertise-peer-urls only at bootstrap, and a member never connects to its own peer URL. A cluster
with one member therefore works with any registered URL, such as the `http://localhost:2380` that `etcdutl snapshot
restore` writes by default. The first member that joins reads the member list from that URL, and exits
(server/etcdserver/cluster_util.go, GetClusterFromRemotePeers).

Any other URL may lead to the member through NAT, a proxy or DNS, so it is changed only if the member is the only voter,
and its settings advertise a URL that fits its listeners better. Such a change cannot break a quorum.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from ipaddress import ip_address
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.members.urls import is_loopback, url_host_port
from etcd_dr.domain.nodes.discovery import routable_hosts
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.hints import ShellCommand, hint

_WILDCARD_HOSTS = ("0.0.0.0", "::", "")  # noqa: S104 - only compared


def find_peer_url_corrections(
    assessment: Assessment, joining: Collection[MemberAssessment]
) -> dict[str, tuple[str, ...]]:
    """Return the new peer URLs of each serving voter that the joining members could not reach, by member name."""
    if not joining or not assessment.has_quorum or assessment.platform.inspection.updates_peer_urls:
        return {}
    corrections = {}
    for member in _serving_voters(assessment, joining):
        if urls := _find_better_urls(member, joining, is_only_voter=len(assessment.voters) == 1):
            corrections[member.name] = urls
    return corrections


def correct_peer_urls(plan: StepList, joining: Collection[MemberAssessment]) -> None:
    """Add the steps that register the correct peer URLs, unless the plan already has them."""
    updated = {step.member for step in plan if isinstance(step, steps.UpdatePeerUrls)}
    for name, peer_urls in find_peer_url_corrections(plan.assessment, joining).items():
        member = plan.assessment.member(name)
        if name not in updated:
            plan.add(
                steps.UpdatePeerUrls,
                member=name,
                member_id=format_etcd_id(member.id or 0),
                peer_urls=peer_urls,
                why="a joining member cannot use the registered peer URLs",
            )


def describe_peer_url_corrections(assessment: Assessment, joining: Collection[MemberAssessment]) -> str:
    """Return the start of a candidate's summary, or an empty string if no URL changes."""
    return "".join(
        f"change the peer URL of {name} from {','.join(assessment.member(name).peer_urls)} to {','.join(urls)}, then "
        for name, urls in find_peer_url_corrections(assessment, joining).items()
    )


def describe_unreachable_peers(assessment: Assessment, joining: Collection[MemberAssessment]) -> str:
    """Return the problem and its remedy if the joining members would reach no voter, or else an empty string."""
    serving = _serving_voters(assessment, joining)
    if not joining or not serving or assessment.platform.inspection.updates_peer_urls:
        return ""
    is_reachable = any(_visible_urls(member.peer_urls, member, joining) for member in serving)
    if is_reachable or find_peer_url_corrections(assessment, joining):
        return ""
    member = serving[0]
    names = ", ".join(other.node or other.name for other in joining)
    problem = f"{member.name} is registered with the peer URL {','.join(member.peer_urls)}, which {names} cannot use"
    if not assessment.has_quorum:
        return f"{problem}, and updating the member list requires quorum"
    listeners = member.launch.peer_listeners if member.launch is not None else ()
    urls = listeners or [url for other in joining for url in _own_urls(other)] or member.peer_urls
    host = next(iter(routable_hosts(member.client_urls)), "ADDRESS")
    url = f"{urlsplit(urls[0]).scheme}://{f'[{host}]' if ':' in host else host}:{url_host_port(urls[0])[1]}"
    update = assessment.platform.advice.etcdctl_on_any_member(
        f"member update {format_etcd_id(member.id or 0)} --peer-urls={url}"
    )
    listens_locally = bool(listeners) and all(map(is_loopback, listeners))
    return hint(
        problem,
        f"Add {url} to --listen-peer-urls on {member.node}, and restart etcd there." if listens_locally else "",
        f"Register the URL at which the other machines reach {member.name}, then create a new plan:",
        ShellCommand(assessment.platform.inspection.format_command(assessment, update, member)),
    )


def _serving_voters(assessment: Assessment, joining: Collection[MemberAssessment]) -> list[MemberAssessment]:
    remaining = (member for member in assessment.voters if member not in joining and member.id is not None)
    return [
        member
        for member in remaining
        if member.peer_urls and (member.is_connected or (not assessment.has_quorum and member.verdict.may_vote_again))
    ]


def _find_better_urls(
    member: MemberAssessment, joining: Collection[MemberAssessment], *, is_only_voter: bool
) -> tuple[str, ...]:
    """Return the URLs that should replace the registered ones, if any."""
    launch = member.launch
    if launch is None:
        return ()
    registered = _visible_urls(member.peer_urls, member, joining)
    schemes = {urlsplit(url).scheme for url in launch.peer_listeners or launch.peer_urls}
    advertised = tuple(
        url for url in _visible_urls(launch.peer_urls, member, joining) if urlsplit(url).scheme in schemes
    )
    if not registered:
        return advertised or _visible_urls(launch.peer_listeners, member, joining)
    if not is_only_voter or any(url in advertised or _is_confirmed(url, member) for url in registered):
        return ()
    return tuple(url for url in advertised if _is_confirmed(url, member))


def _visible_urls(
    urls: Sequence[str], member: MemberAssessment, joining: Collection[MemberAssessment]
) -> tuple[str, ...]:
    """Omit the URLs that work only on the member's own machine, unless the joining members are on that machine too."""
    is_one_machine = all(_shares_machine(other, member) for other in joining)
    return tuple(url for url in urls if is_one_machine or not _is_local(url))


def _is_local(url: str) -> bool:
    return is_loopback(url) or url_host_port(url)[0] in _WILDCARD_HOSTS


def _is_confirmed(url: str, member: MemberAssessment) -> bool:
    """Return whether the member's settings and addresses show that it listens at the URL. Names are not resolved."""
    if (launch := member.launch) is None:
        return False
    host, port = url_host_port(url)
    bound_hosts = {
        url_host_port(listener)[0]
        for listener in launch.peer_listeners
        if urlsplit(listener).scheme == urlsplit(url).scheme and url_host_port(listener)[1] == port
    }
    if not bound_hosts:
        return False
    if host in bound_hosts or _is_local(url):
        return True
    if not _is_ip_address(host):
        return host in routable_hosts((*launch.peer_urls, *launch.client_urls))
    addresses = member.report.addresses if member.report is not None else None
    return not bound_hosts.isdisjoint(_WILDCARD_HOSTS) and (addresses is None or host in addresses)


def _shares_machine(joining: MemberAssessment, member: MemberAssessment) -> bool:
    addresses = member.report.addresses if member.report is not None else None
    return all(is_loopback(url) or url_host_port(url)[0] in (addresses or ()) for url in _own_urls(joining))


def _own_urls(joining: MemberAssessment) -> Sequence[str]:
    return joining.launch.peer_urls if joining.launch is not None and joining.launch.peer_urls else joining.peer_urls


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
