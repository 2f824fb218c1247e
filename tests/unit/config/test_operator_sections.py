"""Settings of leases, tripwire, page and receivers that could not work are refused at the start, not in an outage."""

from __future__ import annotations

from typing import Any

import pytest
from pydantic import ValidationError

from etcd_dr.config.cluster import TripwireSection
from etcd_dr.config.model import KubernetesSection, LeaseSection, NotificationSection, PageSection
from etcd_dr.domain.operator.leadership import LeaseTimings, lease_name
from rows import rows

PROXY = {"trusted_addresses": ["10.0.0.7"]}
PAGER = {"name": "oncall", "format": "pagerduty", "routing_key_file": "/k"}
REFUSED = {
    "a leader goes on for as long as the others wait": (LeaseSection, {"duration": "20s"}),
    "a call on its way could arrive too late": (LeaseSection, {"request_timeout": "5s"}),
    "one failed renewal costs the lease": (LeaseSection, {"retry_period": "11s"}),
    "no name for an object": (LeaseSection, {"name": "Etcd_DR"}),
    "one count has nothing to be compared with": (TripwireSection, {"within": "1m", "interval": "1m"}),
    "every key is ignored": (TripwireSection, {"ignore_prefixes": [""]}),
    "more than all keys": (TripwireSection, {"fall_percent": 101}),
    "no key is gone": (TripwireSection, {"min_keys": 0}),
    "nobody is the proxy": (PageSection, {"proxy": {"trusted_addresses": []}}),
    "everybody is the proxy": (PageSection, {"proxy": {"trusted_addresses": ["0.0.0.0/0"]}}),
    "everybody with IPv6 is": (PageSection, {"proxy": {"trusted_addresses": ["::/0"]}}),
    "an address is given as a network": (PageSection, {"proxy": {"trusted_addresses": ["10.0.0.7/8"]}}),
    "no name for a header": (PageSection, {"proxy": {**PROXY, "user_header": "X User"}}),
    "a relative path": (PageSection, {"base_path": "etcd-dr"}),
    "a path that goes up": (PageSection, {"base_path": "/a/../b"}),
    "markup in a path": (PageSection, {"base_path": '/"><script>'}),
    "a port alone": (PageSection, {"listen": "9380"}),
    "a misspelt setting": (PageSection, {"tokenfile": "/run/token"}),
    "PagerDuty without a key": (NotificationSection, {"name": "oncall", "format": "pagerduty"}),
    "PagerDuty with two addresses": (NotificationSection, PAGER | {"url": "https://a", "url_file": "/u"}),
    "Slack with a key": (NotificationSection, PAGER | {"format": "slack", "url": "https://a"}),
    "Teams without an address": (NotificationSection, {"name": "oncall", "format": "teams"}),
}


@rows("section, said", REFUSED)
def test_mistake_is_refused(section: Any, said: dict[str, object]) -> None:
    with pytest.raises(ValidationError):
        section.model_validate(said)


def test_whoever_says_nothing_has_leases_and_a_tripwire_and_opens_no_page() -> None:
    leases, page = KubernetesSection().leases, PageSection()
    times = (leases.duration, leases.renew_deadline, leases.retry_period, leases.request_timeout)

    assert (leases.enabled, TripwireSection().enabled) == (True, True)
    assert LeaseTimings(*(each.total_seconds() for each in times)) == LeaseTimings()
    assert (page.enabled, page.listen, page.is_on_loopback) == (False, "127.0.0.1:9380", True)


@pytest.mark.parametrize("cluster", ["prod_1", "prod-.a", "a" * 63, "a_b"])
def test_every_cluster_has_a_lease_of_its_own(cluster: str) -> None:
    """Names that Kubernetes does not allow are changed, and never into those of another cluster."""
    name = lease_name("etcd-dr", cluster)

    assert all(each.isalnum() or each in "-." for each in name)
    assert name != lease_name("etcd-dr", cluster.replace("_", "-").replace(".", "-") + "-")
    assert len({lease_name("etcd-dr", each) for each in ("a_b", "a-b", "a.b")}) == 3


@pytest.mark.parametrize("listen", ["0.0.0.0:9380", "[::]:9380", "10.0.0.5:9380", "node1:9380"])
def test_nobody_is_served_from_elsewhere_without_being_asked(listen: str) -> None:
    """The configuration is refused, so that the mistake is found at the start and not by a stranger."""
    with pytest.raises(ValidationError, match=r"without authentication.*token_file or proxy"):
        PageSection(enabled=True, listen=listen)

    assert not PageSection(enabled=True, listen=listen, token_file="/run/token").is_on_loopback
    assert PageSection(enabled=True, listen=listen, proxy=PROXY).proxy is not None


@pytest.mark.parametrize("listen", ["127.0.0.1:0", "127.9.9.9:80", "[::1]:9380", "localhost:9380"])
def test_loopback_needs_no_token(listen: str) -> None:
    """Who is on the machine may read what `etcd-dr health` says anyway."""
    assert PageSection(enabled=True, listen=listen).is_on_loopback
