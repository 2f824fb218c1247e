"""Authentication and access control of the status page, over real HTTP."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from starlette.requests import HTTPConnection

from etcd_dr.config.model import StatusPageSection
from etcd_dr.errors import ConfigError
from etcd_dr.web.access import SESSION_SECONDS, PageAuthenticator
from fakes.page_client import TOKEN, PageClient, serve_status_page

BEARER = {"Authorization": f"Bearer {TOKEN}"}


@pytest.fixture
def token_file(tmp_path: Path) -> Path:
    file = tmp_path / "token"
    file.write_text(f"{TOKEN}\n")
    return file


@pytest.fixture
def protected_page(token_file: Path) -> Iterator[PageClient]:
    with serve_status_page(token_file=token_file) as client:
        yield client


def test_unauthenticated_request_does_not_reveal_whether_a_cluster_exists(protected_page: PageClient) -> None:
    for path in ("/", "/clusters/prod", "/clusters/missing", "/api/v1/clusters", "/api/v1/clusters/prod"):
        response = protected_page.request(path)

        assert response.status == 401, path
        assert response.headers["www-authenticate"] == "Bearer", path
        assert "prod" not in response.body, path
    assert json.loads(response.body)["error"]["code"] == "page.not_signed_in"


def test_accepts_only_the_exact_token_in_a_bearer_header(protected_page: PageClient) -> None:
    """A token in the URL is rejected, because URLs are stored in logs and browser histories."""
    valid = [f"Bearer {TOKEN}", f"bearer  {TOKEN} "]
    invalid = ["Bearer", "Bearer ", f"Bearer {TOKEN}x", f"Bearer {TOKEN[:-1]}", f"Basic {TOKEN}", TOKEN, "Bearer é"]

    statuses = {
        header: protected_page.request("/api/v1/clusters", Authorization=header).status for header in valid + invalid
    }

    assert statuses == dict.fromkeys(valid, 200) | dict.fromkeys(invalid, 401)
    for response in (
        protected_page.request(f"{address}={TOKEN}") for address in ("/?token", "/?access_token", "/login?token")
    ):
        assert response.status in (303, 401)
        assert "set-cookie" not in response.headers


def test_browser_signs_in_and_out(protected_page: PageClient) -> None:
    """The cookie does not contain the token, is hidden from scripts and other sites, and is Secure over HTTPS."""
    response = protected_page.sign_in(TOKEN)

    cookie, *flags = response.headers["set-cookie"].split("; ")
    assert response.status == 303
    assert response.headers["location"] == "/"
    assert TOKEN not in cookie
    assert {"httponly", "samesite=strict", "path=/"} <= {flag.lower() for flag in flags}
    assert "Secure" not in flags
    assert "; Secure" in protected_page.sign_in(TOKEN, X_Forwarded_Proto="https").headers["set-cookie"]
    page = protected_page.request("/", Cookie=cookie)
    logout = protected_page.request("/logout", method="POST", Cookie=cookie)
    assert page.status == 200
    assert "Sign out" in page.body
    assert logout.status == 303
    assert 'etcd-dr-page=""' in logout.headers["set-cookie"]


def test_signing_out_ends_only_that_session(protected_page: PageClient) -> None:
    first, second, third = (protected_page.sign_in(TOKEN).cookie for _ in range(3))

    for cookie in (first, second):
        protected_page.request("/logout", method="POST", Cookie=cookie)

    assert [protected_page.request("/", Cookie=cookie).status for cookie in (first, second, third)] == [401, 401, 200]


def test_restart_does_not_revive_a_session(protected_page: PageClient, token_file: Path) -> None:
    cookie = protected_page.sign_in(TOKEN).cookie
    request = HTTPConnection({"type": "http", "headers": [(b"cookie", cookie.encode())]})
    signed_in_at = protected_page.clock.now().timestamp()

    def process_started_at(time: float) -> PageAuthenticator:
        return PageAuthenticator(StatusPageSection(token_file=token_file), lambda: time, on_token_error=print)

    assert process_started_at(signed_in_at).authenticate(request) is not None
    assert process_started_at(signed_in_at + 1).authenticate(request) is None


@pytest.mark.parametrize(
    ("link", "location"),
    [
        ("/etcd-dr/clusters/prod?range=7d", "/etcd-dr/clusters/prod?range=7d"),
        ("/clusters/prod/", "/etcd-dr/clusters/prod"),
        ("/clusters/%0D%0A%5Cexample.net", "/etcd-dr/clusters/%0D%0A%5Cexample.net"),
    ],
)
def test_signing_in_on_a_cluster_page_returns_to_it(token_file: Path, link: str, location: str) -> None:
    with serve_status_page(token_file=token_file, base_path="/etcd-dr") as client:
        form = client.request(link)
        refused = client.request(link, method="POST", body="token=wrong")
        accepted = client.request(link, method="POST", body=f"token={TOKEN}")

    for response in (form, refused):
        assert response.status == 401
        assert '<form method="post">' in response.body
    assert accepted.status == 303
    assert accepted.headers["location"] == location


def test_login_rejects_a_wrong_token_and_an_oversized_form(protected_page: PageClient) -> None:
    response = protected_page.sign_in("wrong-wrong-wrong-wrong")

    assert response.status == 401
    assert "The token is incorrect." in response.body
    assert protected_page.events.named("page.login_refused")[0].fields == {"address": "127.0.0.1"}
    assert protected_page.sign_in("x" * 100_000).status == 413


def test_session_expires_and_cannot_be_forged(protected_page: PageClient) -> None:
    cookie = protected_page.sign_in(TOKEN).cookie
    name, _, value = cookie.partition("=")
    expires_at, session_id, signature = value.split(".")

    for forged in (
        f"{int(expires_at) + 1}.{session_id}.{signature}",
        f"{expires_at}.{session_id}0.{signature}",
        f"{expires_at}.{session_id}.{signature[:-1]}x",
        f"{expires_at}.",
        f".{signature}",
        "٣.x",
        "x" * 5000,
    ):
        assert protected_page.request("/", Cookie=f"{name}={forged}".encode().decode("latin-1")).status == 401
    for seconds, status in ((SESSION_SECONDS - 1, 200), (2, 401)):
        protected_page.clock.advance(seconds)
        assert protected_page.request("/", Cookie=cookie).status == status


def test_session_is_valid_on_every_replica_until_the_token_changes(
    protected_page: PageClient, token_file: Path
) -> None:
    with serve_status_page(token_file=token_file, base_path="/etcd-dr") as other_replica:
        response = other_replica.sign_in(TOKEN)
    assert response.headers["location"] == "/etcd-dr/"
    assert "Path=/etcd-dr;" in response.headers["set-cookie"]
    assert protected_page.request("/", Cookie=response.cookie).status == 200

    token_file.write_text(f"new-{TOKEN}")

    credentials = ({"Cookie": response.cookie}, BEARER, {"Authorization": f"Bearer new-{TOKEN}"})
    assert [protected_page.request("/", **headers).status for headers in credentials] == [401, 401, 200]


def test_unusable_token_file_denies_access_and_is_logged_once_per_incident(
    protected_page: PageClient, token_file: Path
) -> None:
    """An empty file must not make the empty token valid."""
    for content in ("", "short", "two\nlines that are long enough"):
        token_file.write_text(content)
        assert protected_page.request("/", Authorization=f"Bearer {content}".replace("\n", " ")).status == 401
        assert protected_page.sign_in(content).status == 401
    token_file.write_text(TOKEN)
    assert protected_page.request("/", **BEARER).status == 200

    token_file.unlink()

    assert [protected_page.request("/", **BEARER).status for _ in range(3)] == [401] * 3
    events = protected_page.events.named("page.token_lost")
    assert [(event.level, str(token_file) in str(event.fields["error"])) for event in events] == [("error", True)] * 2


@pytest.mark.parametrize("content", [None, "", "fifteen-letters", "é" * 20])
def test_unusable_token_file_fails_at_startup(tmp_path: Path, content: str | None) -> None:
    file = tmp_path / "token"
    if content is not None:
        file.write_text(content)

    with pytest.raises(ConfigError) as caught, serve_status_page(token_file=file):
        pass

    assert "openssl rand" in caught.value.next_step


def test_user_header_is_accepted_only_from_a_trusted_proxy() -> None:
    with serve_status_page(proxy={"trusted_addresses": ["127.0.0.1"], "user_header": "X-Forwarded-User"}) as client:
        response = client.request("/", X_Forwarded_User="<ann@example.net>")

        assert response.status == 200
        assert "Signed in as &lt;ann@example.net&gt;" in response.body
        assert client.request("/").status == 401
        assert client.request("/", X_Forwarded_User=" ").status == 401
    with serve_status_page(proxy={"trusted_addresses": ["10.0.0.7"]}) as client:
        for headers in ({}, {"X_Forwarded_For": "10.0.0.7"}, {"Forwarded": "for=10.0.0.7"}):
            assert client.request("/", X_Forwarded_User="ann", **headers).status == 401


def test_page_without_authentication_accepts_only_loopback_host_headers() -> None:
    """Otherwise, a website whose name resolves to 127.0.0.1 could read the page (DNS rebinding)."""
    with serve_status_page() as client:
        for host in ("127.0.0.1:9380", "localhost", "localhost:1", "[::1]:9380", "127.1.2.3"):
            assert client.request("/", Host=host).status == 200, host
        for host in ("evil.example", "127.0.0.1.evil.example:9380", "10.0.0.1", "localhost.evil.example"):
            for response in (client.request(path, Host=host) for path in ("/", "/api/v1/clusters", "/static/page.js")):
                assert response.status == 421, host
                assert "prod" not in response.body, host


def test_page_for_a_rejected_host_name_can_load_its_styles_and_its_icon() -> None:
    with serve_status_page() as client:
        page = client.request("/", Host="etcd-dr.example")
        addresses = re.findall(r'(?:href|src)="(/[^"]+\?v=\w+)"', page.body)

        assert page.status == 421
        assert [client.request(address, Host="etcd-dr.example").status for address in addresses] == [200, 200]
