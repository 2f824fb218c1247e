"""Settings of leases, tripwire, page and receivers that could not work are refused at the start, not in an outage."""

from __future__ import annotations

from typing import Any

import pytest
from pydantic import ValidationError

from etcd_dr.config.cluster import TripwireSection
from etcd_dr.config.model import KubernetesSection, LeaseSection, NotificationSection, PageSection
from etcd_dr.domain.operator.leadership import LeaseTimings, lease_name

PROXY = {"trusted_addresses": ["10.0.0.7"]}
PAGER = {"name": "oncall", "format": "pagerduty", "routing_key_file": "/k"}


@pytest.mark.parametrize(
    ("section", "said"),
    [
        pytest.param(LeaseSection, {"duration": "20s"}, id="a leader goes on for as long as the others wait"),
        pytest.param(LeaseSection, {"request_timeout": "5s"}, id="a call on its way could arrive too late"),
        pytest.param(LeaseSection, {"retry_period": "11s"}, id="one failed renewal costs the lease"),
        pytest.param(LeaseSection, {"name": "Etcd_DR"}, id="no name for an object"),
        pytest.param(
            TripwireSection, {"within": "1m", "interval": "1m"}, id="one count has nothing to be compared with"
        ),
        pytest.param(TripwireSection, {"ignore_prefixes": [""]}, id="every key is ignored"),
        pytest.param(TripwireSection, {"fall_percent": 101}, id="more than all keys"),
        pytest.param(TripwireSection, {"min_keys": 0}, id="no key is gone"),
        pytest.param(PageSection, {"proxy": {"trusted_addresses": []}}, id="nobody is the proxy"),
        pytest.param(PageSection, {"proxy": {"trusted_addresses": ["0.0.0.0/0"]}}, id="everybody is the proxy"),
        pytest.param(PageSection, {"proxy": {"trusted_addresses": ["::/0"]}}, id="everybody with IPv6 is"),
        pytest.param(
            PageSection, {"proxy": {"trusted_addresses": ["10.0.0.7/8"]}}, id="an address is given as a network"
        ),
        pytest.param(PageSection, {"proxy": {**PROXY, "user_header": "X User"}}, id="no name for a header"),
        pytest.param(PageSection, {"base_path": "etcd-dr"}, id="a relative path"),
        pytest.param(PageSection, {"base_path": "/a/../b"}, id="a path that goes up"),
        pytest.param(PageSection, {"base_path": '/"><script>'}, id="markup in a path"),
        pytest.param(PageSection, {"listen": "9380"}, id="a port alone"),
        pytest.param(PageSection, {"tokenfile": "/run/token"}, id="a misspelt setting"),
        pytest.param(NotificationSection, {"name": "oncall", "format": "pagerduty"}, id="PagerDuty without a key"),
        pytest.param(
            NotificationSection, PAGER | {"url": "https://a", "url_file": "/u"}, id="PagerDuty with two addresses"
        ),
        pytest.param(NotificationSection, PAGER | {"format": "slack", "url": "https://a"}, id="Slack with a key"),
        pytest.param(NotificationSection, {"name": "oncall", "format": "teams"}, id="Teams without an address"),
    ],
)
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
