"""Tests the settings for leases, mass-deletion detection, the status page and notifications.

Invalid settings must be rejected at startup, not during an outage.
"""

from __future__ import annotations

from typing import Any

import pytest
from pydantic import ValidationError

from etcd_dr.config.cluster import MassDeletionSection
from etcd_dr.config.model import KubernetesSection, LeaseSection, NotificationSection, StatusPageSection
from etcd_dr.domain.operator.leadership import LeaseTimings, lease_name

PROXY = {"trusted_addresses": ["10.0.0.7"]}
PAGER = {"name": "oncall", "format": "pagerduty", "routing_key_file": "/k"}


@pytest.mark.parametrize(
    ("section", "settings"),
    [
        pytest.param(LeaseSection, {"duration": "20s"}, id="lease duration does not exceed the renew deadline"),
        pytest.param(LeaseSection, {"request_timeout": "5s"}, id="request could outlast the lease"),
        pytest.param(LeaseSection, {"retry_period": "11s"}, id="no time to retry a failed renewal"),
        pytest.param(LeaseSection, {"name": "Etcd_DR"}, id="invalid lease name"),
        pytest.param(MassDeletionSection, {"within": "1m", "interval": "1m"}, id="window holds only one key count"),
        pytest.param(MassDeletionSection, {"ignore_prefixes": [""]}, id="every key is ignored"),
        pytest.param(MassDeletionSection, {"threshold_percent": 101}, id="percentage above 100"),
        pytest.param(MassDeletionSection, {"min_keys": 0}, id="minimum of zero keys"),
        pytest.param(StatusPageSection, {"proxy": {"trusted_addresses": []}}, id="no trusted proxy address"),
        pytest.param(
            StatusPageSection, {"proxy": {"trusted_addresses": ["0.0.0.0/0"]}}, id="all IPv4 addresses are trusted"
        ),
        pytest.param(
            StatusPageSection, {"proxy": {"trusted_addresses": ["::/0"]}}, id="all IPv6 addresses are trusted"
        ),
        pytest.param(
            StatusPageSection, {"proxy": {"trusted_addresses": ["10.0.0.7/8"]}}, id="network with host bits set"
        ),
        pytest.param(StatusPageSection, {"proxy": {**PROXY, "user_header": "X User"}}, id="invalid header name"),
        pytest.param(StatusPageSection, {"base_path": "etcd-dr"}, id="relative base path"),
        pytest.param(StatusPageSection, {"base_path": "/a/../b"}, id="path traversal"),
        pytest.param(StatusPageSection, {"base_path": '/"><script>'}, id="markup in a path"),
        pytest.param(StatusPageSection, {"listen": "9380"}, id="port without a host"),
        pytest.param(StatusPageSection, {"tokenfile": "/run/token"}, id="misspelled key"),
        pytest.param(NotificationSection, {"name": "oncall", "format": "pagerduty"}, id="PagerDuty without a key"),
        pytest.param(NotificationSection, PAGER | {"url": "https://a", "url_file": "/u"}, id="PagerDuty with two URLs"),
        pytest.param(NotificationSection, PAGER | {"format": "slack", "url": "https://a"}, id="Slack with a key"),
        pytest.param(NotificationSection, {"name": "oncall", "format": "teams"}, id="Teams without a URL"),
    ],
)
def test_rejects_invalid_settings(section: Any, settings: dict[str, object]) -> None:
    with pytest.raises(ValidationError):
        section.model_validate(settings)


def test_defaults_enable_leases_and_mass_deletion_detection_but_not_the_page() -> None:
    leases = KubernetesSection().leases
    page = StatusPageSection()
    times = (leases.duration, leases.renew_deadline, leases.retry_period, leases.request_timeout)

    assert leases.enabled
    assert MassDeletionSection().enabled
    assert LeaseTimings(*(duration.total_seconds() for duration in times)) == LeaseTimings()
    assert not page.enabled
    assert page.listen == "127.0.0.1:9380"
    assert page.is_on_loopback


@pytest.mark.parametrize("cluster", ["prod_1", "prod-.a", "a" * 63, "a_b"])
def test_lease_names_are_valid_and_unique_per_cluster(cluster: str) -> None:
    """Replacing the characters that Kubernetes does not allow must not cause collisions."""
    name = lease_name("etcd-dr", cluster)

    assert all(character.isalnum() or character in "-." for character in name)
    assert name != lease_name("etcd-dr", cluster.replace("_", "-").replace(".", "-") + "-")
    assert len({lease_name("etcd-dr", similar_name) for similar_name in ("a_b", "a-b", "a.b")}) == 3


@pytest.mark.parametrize("listen", ["0.0.0.0:9380", "[::]:9380", "10.0.0.5:9380", "node1:9380"])
def test_page_requires_authentication_on_a_non_loopback_address(listen: str) -> None:
    with pytest.raises(ValidationError, match=r"without authentication.*token_file or proxy"):
        StatusPageSection(enabled=True, listen=listen)

    assert not StatusPageSection(enabled=True, listen=listen, token_file="/run/token").is_on_loopback
    assert StatusPageSection(enabled=True, listen=listen, proxy=PROXY).proxy is not None


@pytest.mark.parametrize("listen", ["127.0.0.1:0", "127.9.9.9:80", "[::1]:9380", "localhost:9380"])
def test_loopback_needs_no_token(listen: str) -> None:
    """A local user can get the same information from `etcd-dr status health`."""
    assert StatusPageSection(enabled=True, listen=listen).is_on_loopback
