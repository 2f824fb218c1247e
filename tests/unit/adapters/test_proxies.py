"""Proxy selection and NO_PROXY matching, which stores and webhooks share."""

from __future__ import annotations

import pytest

from etcd_dr.adapters.proxies import matches_no_proxy, proxy_for


@pytest.mark.parametrize(
    ("host", "port", "matching", "not_matching"),
    [
        pytest.param(
            "10.1.2.3",
            9000,
            ["10.0.0.0/8", "10.1.2.3/8", "10.1.2.3", "10.1.2.3:9000", "10.1.*"],
            ["11.0.0.0/8", "10.1.2.3:443"],
            id="IPv4",
        ),
        pytest.param("fd00::5", 9000, ["fd00::/8", "[fd00::5]:9000"], ["10.0.0.0/8"], id="IPv6"),
        pytest.param(
            "backups.s3.example", None, ["*.example", "*.S3.Example", "*"], ["*.backups.s3.example"], id="name"
        ),
        pytest.param("s3.example", 9000, ["*.example:9000"], ["*.example:443", "10.0.0.0/8"], id="name and port"),
    ],
)
def test_no_proxy_entries_match_as_in_curl_and_go(
    host: str, port: int | None, matching: list[str], not_matching: list[str]
) -> None:
    for entry in matching:
        assert matches_no_proxy(host, port, entry=entry), entry
    for entry in not_matching:
        assert not matches_no_proxy(host, port, entry=entry), entry


def test_selects_the_proxy_by_url_scheme(monkeypatch: pytest.MonkeyPatch) -> None:
    """A proxy without a scheme, as in HTTPS_PROXY=proxy:3128, is common, and curl accepts it."""
    monkeypatch.setenv("https_proxy", "proxy:3128")
    monkeypatch.setenv("http_proxy", "http://plain:80")
    monkeypatch.setenv("no_proxy", "10.0.0.0/8,*.internal")

    assert proxy_for("https://hooks.example/x") == "http://proxy:3128"
    assert proxy_for("http://hooks.example/x") == "http://plain:80"
    assert proxy_for("https://user:word@10.1.2.3:8443/x") is None
    assert proxy_for("https://hooks.internal/x") is None
