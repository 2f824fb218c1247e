"""Finds the registered peer URLs that a joining member cannot use, and plans their correction.

etcd reads --initial-advertise-peer-urls only at bootstrap, and a member never connects to its own peer URL. A cluster
with one member therefore works with any registered URL, such as the `http://localhost:2380` that `etcdutl snapshot
restore` writes by default. The first member that joins reads the member list from that URL, and exits
(server/etcdserver/cluster_util.go, GetClusterFromRemotePeers).

A URL that matches the member's settings is trusted, because it may lead to a proxy. Loopback URLs are usable if the
joining member is on the same machine.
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
    serving = _serving_voters(assessment, joining)
    corrections = {}
    for member in serving:
        replacement = _find_working_urls(member, joining)
        # Without a peer, nothing shows that an unknown host name leads to the member.
        is_unproven = len(serving) == 1 and all(_is_unknown_name(url, member) for url in member.peer_urls)
        if replacement and (is_unproven or not _is_reachable(member, joining)):
            corrections[member.name] = replacement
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
    if any(_is_reachable(member, joining) for member in serving) or find_peer_url_corrections(assessment, joining):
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


def _is_reachable(member: MemberAssessment, joining: Collection[MemberAssessment]) -> bool:
    return any(_may_work(url, member, joining) for url in member.peer_urls)


def _find_working_urls(member: MemberAssessment, joining: Collection[MemberAssessment]) -> tuple[str, ...]:
    """Return the URLs that the member's settings advertise, or else those on which it listens."""
    if member.launch is None:
        return ()
    listeners = [url for url in member.launch.peer_listeners if url_host_port(url)[0] not in _WILDCARD_HOSTS]
    for urls in (member.launch.peer_urls, listeners):
        if working := tuple(url for url in urls if _may_work(url, member, joining) and _leads_to(url, member)):
            return working
    return ()


def _may_work(url: str, member: MemberAssessment, joining: Collection[MemberAssessment]) -> bool:
    if is_loopback(url) and not all(_shares_machine(other, member) for other in joining):
        return False
    if member.launch is None or any(_is_same_url(url, advertised) for advertised in member.launch.peer_urls):
        return True
    return _leads_to(url, member)


def _leads_to(url: str, member: MemberAssessment) -> bool:
    """Return False if the member's listeners or its node's addresses rule out the URL. Host names are not resolved."""
    host, port = url_host_port(url)
    listeners = member.launch.peer_listeners if member.launch is not None else ()
    hosts = [
        url_host_port(listener)[0]
        for listener in listeners
        if urlsplit(listener).scheme == urlsplit(url).scheme and url_host_port(listener)[1] == port
    ]
    if listeners and not hosts:
        return False
    if not _is_ip_address(host) or host in hosts:
        return True
    if listeners and all(_is_ip_address(bound) and bound not in _WILDCARD_HOSTS for bound in hosts):
        return False
    addresses = member.report.addresses if member.report is not None else None
    return addresses is None or is_loopback(url) or host in addresses


def _is_unknown_name(url: str, member: MemberAssessment) -> bool:
    host = url_host_port(url)[0]
    launch = member.launch
    own_urls = (*launch.peer_urls, *launch.peer_listeners, *launch.client_urls) if launch is not None else ()
    return not _is_ip_address(host) and not is_loopback(url) and host not in routable_hosts(own_urls)


def _shares_machine(joining: MemberAssessment, member: MemberAssessment) -> bool:
    addresses = member.report.addresses if member.report is not None else None
    return all(is_loopback(url) or url_host_port(url)[0] in (addresses or ()) for url in _own_urls(joining))


def _own_urls(joining: MemberAssessment) -> Sequence[str]:
    return joining.launch.peer_urls if joining.launch is not None and joining.launch.peer_urls else joining.peer_urls


def _is_same_url(left: str, right: str) -> bool:
    return urlsplit(left).scheme == urlsplit(right).scheme and url_host_port(left) == url_host_port(right)


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
