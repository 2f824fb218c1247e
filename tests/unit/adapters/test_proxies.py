"""What NO_PROXY means, for stores and webhooks alike. A row: host, port, entries that mean it, entries that do not."""

from __future__ import annotations

import pytest

from etcd_dr.adapters.proxies import matches_no_proxy, proxy_for


@pytest.mark.parametrize(
    ("host", "port", "its", "others"),
    [
        pytest.param(
            "10.1.2.3",
            9000,
            "10.0.0.0/8 10.1.2.3/8 10.1.2.3 10.1.2.3:9000 10.1.*",
            "11.0.0.0/8 10.1.2.3:443",
            id="address",
        ),
        pytest.param("fd00::5", 9000, "fd00::/8 [fd00::5]:9000", "10.0.0.0/8", id="IPv6"),
        pytest.param("backups.s3.example", None, "*.example *.S3.Example *", "*.backups.s3.example", id="name"),
        pytest.param("s3.example", 9000, "*.example:9000", "*.example:443 10.0.0.0/8", id="name and port"),
    ],
)
def test_entries_are_read_as_curl_and_go_read_them(host: str, port: int | None, its: str, others: str) -> None:
    assert [entry for entry in f"{its} {others}".split() if matches_no_proxy(host, port, entry=entry)] == its.split()


def test_proxy_of_the_scheme_is_taken_and_may_lack_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    """Many write HTTPS_PROXY=proxy:3128; curl takes that, too."""
    monkeypatch.setenv("https_proxy", "proxy:3128")
    monkeypatch.setenv("http_proxy", "http://plain:80")
    monkeypatch.setenv("no_proxy", "10.0.0.0/8,*.internal")

    assert proxy_for("https://hooks.example/x") == "http://proxy:3128"
    assert proxy_for("http://hooks.example/x") == "http://plain:80"
    assert proxy_for("https://user:word@10.1.2.3:8443/x") is None
    assert proxy_for("https://hooks.internal/x") is None
