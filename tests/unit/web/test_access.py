"""Who may see the status page, over real HTTP."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_dr.errors import ConfigError
from etcd_dr.web.access import SESSION_SECONDS
from fakes.page_client import TOKEN, PageClient, served

BEARER = {"Authorization": f"Bearer {TOKEN}"}


@pytest.fixture
def token_file(tmp_path: Path) -> Path:
    file = tmp_path / "token"
    file.write_text(f"{TOKEN}\n")
    return file


@pytest.fixture
def guarded(token_file: Path) -> Iterator[PageClient]:
    with served(token_file=token_file) as client:
        yield client


def test_stranger_sees_nothing_not_even_whether_a_cluster_exists(guarded: PageClient) -> None:
    for path in ("/", "/clusters/prod", "/clusters/nobody", "/api/v1/clusters", "/api/v1/clusters/prod"):
        answer = guarded.ask(path)

        assert (answer.status, answer.headers["www-authenticate"], "prod" in answer.body) == (401, "Bearer", False), (
            path
        )
    assert json.loads(answer.body)["error"]["code"] == "page.not_signed_in"


def test_only_the_whole_token_in_its_header_opens_it(guarded: PageClient) -> None:
    """Neither a beginning of it, nor another kind of login, nor an address: those end in logs and histories."""
    right = [f"Bearer {TOKEN}", f"bearer  {TOKEN} "]
    wrong = ["Bearer", "Bearer ", f"Bearer {TOKEN}x", f"Bearer {TOKEN[:-1]}", f"Basic {TOKEN}", TOKEN, "Bearer é"]

    statuses = {said: guarded.ask("/api/v1/clusters", Authorization=said).status for said in right + wrong}

    assert statuses == dict.fromkeys(right, 200) | dict.fromkeys(wrong, 401)
    for answer in (guarded.ask(f"{address}={TOKEN}") for address in ("/?token", "/?access_token", "/login?token")):
        assert (answer.status in (303, 401), "set-cookie" in answer.headers) == (True, False)


def test_browser_signs_in_and_out(guarded: PageClient) -> None:
    """The cookie is out of reach of scripts and of other sites, is not the token, and keeps to TLS where there is."""
    answer = guarded.sign_in(TOKEN)

    cookie, *flags = answer.headers["set-cookie"].split("; ")
    assert (answer.status, answer.headers["location"], TOKEN in cookie) == (303, "/", False)
    assert {"httponly", "samesite=strict", "path=/"} <= {flag.lower() for flag in flags}
    assert "Secure" not in flags
    assert "; Secure" in guarded.sign_in(TOKEN, X_Forwarded_Proto="https").headers["set-cookie"]
    page, gone = guarded.ask("/", Cookie=cookie), guarded.ask("/logout", method="POST", Cookie=cookie)
    assert (page.status, "Sign out" in page.body, gone.status) == (200, True, 303)
    assert 'etcd-dr-page=""' in gone.headers["set-cookie"]


def test_wrong_token_is_told_and_logged_and_a_large_form_is_refused(guarded: PageClient) -> None:
    answer = guarded.sign_in("wrong-wrong-wrong-wrong")

    assert (answer.status, "The token is incorrect." in answer.body) == (401, True)
    assert guarded.events.of("page.login_refused")[0].fields == {"address": "127.0.0.1"}
    assert guarded.sign_in("x" * 100_000).status == 413


def test_session_ends_and_cannot_be_lengthened(guarded: PageClient) -> None:
    cookie = guarded.sign_in(TOKEN).cookie
    name, _, value = cookie.partition("=")
    end, _, seal = value.partition(".")

    for forged in (f"{int(end) + 1}.{seal}", f"{end}.{seal[:-1]}0", f"{end}.", f".{seal}", "٣.x", "x" * 5000):
        assert guarded.ask("/", Cookie=f"{name}={forged}".encode().decode("latin-1")).status == 401
    for seconds, status in ((SESSION_SECONDS - 1, 200), (2, 401)):
        guarded.clock.advance(seconds)
        assert guarded.ask("/", Cookie=cookie).status == status


def test_session_holds_at_every_replica_and_below_the_base_path_until_the_token_is_new(
    guarded: PageClient, token_file: Path
) -> None:
    with served(token_file=token_file, base_path="/etcd-dr") as other:
        answer = other.sign_in(TOKEN)
    assert (answer.headers["location"], "Path=/etcd-dr;" in answer.headers["set-cookie"]) == ("/etcd-dr/", True)
    assert guarded.ask("/", Cookie=answer.cookie).status == 200

    token_file.write_text(f"new-{TOKEN}")

    sent = ({"Cookie": answer.cookie}, BEARER, {"Authorization": f"Bearer new-{TOKEN}"})
    assert [guarded.ask("/", **headers).status for headers in sent] == [401, 401, 200]


def test_token_that_is_lost_opens_nothing_and_is_told_once_until_it_is_back(
    guarded: PageClient, token_file: Path
) -> None:
    """An empty file must not mean that the empty token is right."""
    for content in ("", "short", "two\nlines that are long enough"):
        token_file.write_text(content)
        assert guarded.ask("/", Authorization=f"Bearer {content}".replace("\n", " ")).status == 401
        assert guarded.sign_in(content).status == 401
    token_file.write_text(TOKEN)
    assert guarded.ask("/", **BEARER).status == 200

    token_file.unlink()

    assert [guarded.ask("/", **BEARER).status for _ in range(3)] == [401] * 3
    told = guarded.events.of("page.token_lost")
    assert [(line.level, str(token_file) in str(line.fields["error"])) for line in told] == [("error", True)] * 2


@pytest.mark.parametrize("content", [None, "", "fifteen-letters", "é" * 20])
def test_an_unusable_token_is_told_at_the_start(tmp_path: Path, content: str | None) -> None:
    """Not when the first person cannot sign in."""
    file = tmp_path / "token"
    if content is not None:
        file.write_text(content)

    with pytest.raises(ConfigError) as caught, served(token_file=file):
        pass

    assert "openssl rand" in caught.value.next_step


def test_trusted_proxy_vouches_and_the_header_of_anybody_else_counts_for_nothing() -> None:
    with served(proxy={"trusted_addresses": ["127.0.0.1"], "user_header": "X-Forwarded-User"}) as client:
        answer = client.ask("/", X_Forwarded_User="<ann@example.net>")

        assert (answer.status, "Signed in as &lt;ann@example.net&gt;" in answer.body) == (200, True)
        assert (client.ask("/").status, client.ask("/", X_Forwarded_User=" ").status) == (401, 401)
    with served(proxy={"trusted_addresses": ["10.0.0.7"]}) as client:
        for more in ({}, {"X_Forwarded_For": "10.0.0.7"}, {"Forwarded": "for=10.0.0.7"}):
            assert client.ask("/", X_Forwarded_User="ann", **more).status == 401


def test_open_page_answers_to_names_of_this_machine_and_to_no_other() -> None:
    """A foreign web page whose name points to 127.0.0.1 would read it (DNS rebinding)."""
    with served() as client:
        for host in ("127.0.0.1:9380", "localhost", "localhost:1", "[::1]:9380", "127.1.2.3"):
            assert client.ask("/", Host=host).status == 200, host
        for host in ("evil.example", "127.0.0.1.evil.example:9380", "10.0.0.1", "localhost.evil.example"):
            for answer in (client.ask(path, Host=host) for path in ("/", "/api/v1/clusters", "/static/page.js")):
                assert (answer.status, "prod" in answer.body) == (421, False), host
