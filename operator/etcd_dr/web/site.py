"""The status page: who may see it, its routes, and the server that the operator starts and stops with its process.

GET  /                        all clusters
GET  /clusters/NAME           one cluster; ?range=24h|7d|30d|all, ?page=N
GET  /api/v1/clusters[/NAME]  the same as JSON
POST /login, /logout          a token for a session, and back
GET  /static/NAME             style sheet, script and icon, from the package

- All of them only read; `login` and `logout` change a cookie and nothing else.
- Nothing runs, loads or is framed that is not ours, and nothing of a page is kept by a browser or a proxy.
- Access have those who know the token, those whom a trusted proxy names, and everyone on loopback. Without it a
  browser gets 401 and a form at the same address, a program 401 and JSON.
- The token is compared in constant time, and read from its file at each request, so that a new one needs no restart.
- A browser gets a session in a cookie, never the token itself. It is sealed with a key made from the token: it works at
  every replica, outlives a restart, and ends when the token changes.
- The header of a proxy counts only from its addresses. A request that bypasses the proxy needs the token, or is refused.
- Without a token and a proxy the page is on loopback, and answers only to names of this machine: otherwise a foreign
  web page could read it by letting its own name point to 127.0.0.1 (DNS rebinding).
"""

from __future__ import annotations

import hmac
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from importlib.resources import files
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

from starlette.applications import Starlette
from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.requests import HTTPConnection, Request
from starlette.responses import HTMLResponse, JSONResponse, RedirectResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from etcd_dr import __version__
from etcd_dr.config.model import PageSection
from etcd_dr.domain.text import as_utf8, count
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.process import HttpServer
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.context import Context
from etcd_dr.ports.operator import Leadership
from etcd_dr.web.rendering import template
from etcd_dr.web.views import (
    cluster_document,
    cluster_view,
    clusters_document,
    operation_document,
    operation_words,
    overview,
    replica_view,
)

COOKIE = "etcd-dr-page"
SESSION_SECONDS = 12 * 3600
_SHORTEST_TOKEN = 16
_LONGEST_TOKEN = 4096
_LONGEST_FORM_BYTES = 8192
_LOOPBACK_NAMES = ("localhost", "ip6-localhost")

_FREE = ("/static/", "/login")
_PAGES = ("overview.html", "cluster.html", "login.html", "message.html")
_KINDS = {"page.css": "text/css", "page.js": "text/javascript", "icon.svg": "image/svg+xml"}
_FOREVER = "public, max-age=31536000, immutable"
_HEADERS = {
    "content-security-policy": "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "permissions-policy": "camera=(), geolocation=(), microphone=(), payment=()",
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
    "x-robots-tag": "noindex, nofollow",
}


@dataclass(frozen=True, slots=True)
class Visitor:
    """A user with access. `name` is what a proxy calls them; `has_session`: they signed in here."""

    name: str = ""
    has_session: bool = False


class Access:
    """Answers for each request whether it may pass. `now` returns seconds since 1970.

    `token_lost` is called when the token can no longer be read, once until it can: then the right one is refused as well.
    """

    def __init__(
        self, page: PageSection, now: Callable[[], float], *, token_lost: Callable[[ConfigError], object]
    ) -> None:
        self.asks_for_token = page.token_file is not None
        self.is_open = page.token_file is None and page.proxy is None
        """Whether no authentication is needed, because the page is on loopback."""
        self._page = page
        self._now = now
        self._token_lost = token_lost
        self._has_token = True
        self._trusted = [ip_network(text) for text in page.proxy.trusted_addresses] if page.proxy else []

    def is_addressed_to_us(self, host: str) -> bool:
        """Return whether the name in the browser's address bar is this machine's; only an open page has to ask."""
        name = host.rpartition(":")[0] if host.rpartition(":")[2].isdecimal() else host
        name = name.strip("[]").lower()
        if not self.is_open or name in _LOOPBACK_NAMES:
            return True
        try:
            return ip_address(name).is_loopback
        except ValueError:
            return False

    def visitor(self, connection: HTTPConnection) -> Visitor | None:
        """Return who asks; None: without access."""
        if self.is_open:
            return Visitor()
        if (name := self._vouched(connection)) is not None:
            return Visitor(name)
        token = self._token()
        if token is None:
            return None
        kind, _, said = connection.headers.get("authorization", "").partition(" ")
        if kind.lower() == "bearer" and _same(said.strip(), token):
            return Visitor()
        cookie = connection.cookies.get(COOKIE, "")
        return Visitor(has_session=True) if self._is_session(cookie, token) else None

    def session_for(self, said: str) -> str | None:
        """Return a new session in exchange for the token; None for anything else."""
        token = self._token()
        if token is None or not _same(said.strip(), token):
            return None
        ends_at = str(int(self._now()) + SESSION_SECONDS)
        return f"{ends_at}.{_seal(ends_at, token)}"

    def is_behind_tls(self, connection: HTTPConnection) -> bool:
        """Return whether the browser's own connection is TLS, as the request or its proxy says.

        The header need not be trusted: a false one gets a cookie that the browser does not send.
        """
        return "https" in (connection.url.scheme, connection.headers.get("x-forwarded-proto", ""))

    def check(self) -> None:
        """Look at the token once before the page is served. Raises ConfigError."""
        if self._page.token_file is not None:
            read_token(self._page.token_file)

    def _vouched(self, connection: HTTPConnection) -> str | None:
        proxy = self._page.proxy
        if proxy is None or not self._is_trusted(connection):
            return None
        # Two headers of one name: one of them may be the browser's. Then neither counts.
        names = connection.headers.getlist(proxy.user_header)
        return names[0][:100] if len(names) == 1 and names[0].strip() else None

    def _is_trusted(self, connection: HTTPConnection) -> bool:
        if connection.client is None:
            return False
        try:
            address = ip_address(connection.client.host)
        except ValueError:
            return False
        mapped = getattr(address, "ipv4_mapped", None) or address
        return any(mapped in network for network in self._trusted)

    def _token(self) -> str | None:
        """Return the token as it is now; None where there is none or it cannot be read: then none is right."""
        if self._page.token_file is None:
            return None
        try:
            token = read_token(self._page.token_file)
        except ConfigError as error:
            if self._has_token:
                self._token_lost(error)
            self._has_token = False
            return None
        self._has_token = True
        return token

    def _is_session(self, cookie: str, token: str) -> bool:
        ends_at, _, seal = cookie.partition(".")
        if not (ends_at.isascii() and ends_at.isdecimal() and len(ends_at) <= 12):
            return False
        return hmac.compare_digest(seal.encode(), _seal(ends_at, token).encode()) and self._now() < int(ends_at)


def read_token(file: Path) -> str:
    """Return the token in a file. Raises ConfigError where it cannot be read or could be guessed."""
    try:
        with file.open("rb") as opened:
            token = as_utf8(opened.read(4 * _LONGEST_TOKEN)).decode().strip()
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "not a text file"
        step = (
            hint(
                "Make the file readable by this process. To see its permissions, run:",
                ShellCommand(f"ls -l {shlex.quote(str(file))}"),
            )
            if isinstance(error, PermissionError)
            else ""
        )
        raise _unusable(file, f"cannot read the token file: {reason}", step) from error
    if len(token) > _LONGEST_TOKEN or not (token.isprintable() and token.isascii()):
        raise _unusable(file, "the token must be a single line of ASCII characters")
    if len(token) < _SHORTEST_TOKEN:
        raise _unusable(
            file,
            f"the token is too short: it has {count(len(token), 'character')}, and at least {_SHORTEST_TOKEN} are "
            "required",
        )
    return token


def _unusable(file: Path, what: str, next_step: str = "") -> ConfigError:
    return ConfigError(
        what,
        subject=f"page.token_file {file}",
        next_step=next_step
        or hint("Generate a new token:", ShellCommand(f"openssl rand -hex 32 > {shlex.quote(str(file))}")),
    )


def _same(said: str, token: str) -> bool:
    """Compare digests, so that the time says nothing about the length either."""
    return hmac.compare_digest(sha256(said.encode()).digest(), sha256(token.encode()).digest())


def _seal(ends_at: str, token: str) -> str:
    key = sha256(b"etcd-dr status page session\0" + token.encode()).digest()
    return hmac.new(key, ends_at.encode(), sha256).hexdigest()


class Site:
    """The application (ASGI). Requests that still carry the base path are taken as if a proxy had removed it."""

    def __init__(
        self, page: PageSection, board: StatusBoard, *, access: Access, leadership: Leadership, context: Context
    ) -> None:
        self._base = page.base_path
        self._board = board
        self._access = access
        self._leadership = leadership
        self._clock = context.clock
        self._events = context.events
        self._assets = {name: (files("etcd_dr.web") / "static" / name).read_bytes() for name in _KINDS}
        # In the address of each, so that a browser may keep it until it changes.
        self._marks = {name: sha256(body).hexdigest()[:12] for name, body in self._assets.items()}
        addresses = {name: f"{self._base}/static/{name}?v={mark}" for name, mark in self._marks.items()}
        self._shared = {"base": self._base, "assets": addresses, "version": __version__}
        self._pages = {name: template(name) for name in _PAGES}  # now, so that a broken one is found at the start
        routes = [
            Route("/", self.overview),
            Route("/clusters/{name}", self.cluster),
            Route("/api/v1/clusters", self.clusters_json),
            Route("/api/v1/clusters/{name}", self.cluster_json),
            Route("/login", self.login, methods=["GET", "POST"]),
            Route("/logout", self.logout, methods=["POST"]),
            Route("/static/{name}", self.asset),
        ]
        handlers: Any = {HTTPException: self.refused, Exception: self.failed}
        self._app = Starlette(routes=routes, exception_handlers=handlers)
        self._app.router.redirect_slashes = False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        path: str = scope["path"]
        if self._base and (path == self._base or path.startswith(f"{self._base}/")):
            path = path[len(self._base) :] or "/"
        scope = {**scope, "path": path, "raw_path": path.encode(), "root_path": ""}
        await self._admit(scope)(scope, receive, _with_headers(send))

    def _admit(self, scope: Scope) -> ASGIApp:
        """Return what answers the request: the routes, or a refusal."""
        request = Request(scope)
        if not self._access.is_addressed_to_us(request.headers.get("host", "")):
            text = "Without a token, the status page accepts only local host names, such as localhost."
            return self._message(request, 421, "Host name not allowed", text)  # see above on DNS rebinding
        visitor = self._access.visitor(request)
        if visitor is None and not scope["path"].startswith(_FREE):
            return self._unauthorized(request)
        scope["etcd_dr_visitor"] = visitor
        return self._app

    def overview(self, request: Request) -> Response:
        now = self._clock.now()
        view = overview(self._board.all(), now=now)
        return self._page(request, "overview.html", view=view, replica=replica_view(self._leadership), now=now)

    def cluster(self, request: Request) -> Response:
        state = self._named(request)
        now = self._clock.now()
        number = request.query_params.get("page", "1")
        view = cluster_view(
            state,
            now=now,
            range_name=request.query_params.get("range", ""),
            page=int(number) if number.isascii() and number.isdecimal() and len(number) < 7 else 1,
        )
        words = operation_words(self._leadership, state.cluster)
        replica = replica_view(self._leadership, state.cluster)
        return self._page(request, "cluster.html", view=view, operation=words, replica=replica, now=now)

    def clusters_json(self, _: Request) -> Response:
        return JSONResponse(clusters_document(self._board.all(), now=self._clock.now()))

    def cluster_json(self, request: Request) -> Response:
        state = self._named(request)
        document = cluster_document(state, now=self._clock.now())
        return JSONResponse({**document, "replicas": operation_document(self._leadership, state.cluster)})

    async def login(self, request: Request) -> Response:
        """Give a session in exchange for the token."""
        if request.method != "POST":
            return RedirectResponse(f"{self._base}/", status_code=303)
        session = self._access.session_for(await _said_token(request))
        if session is None:
            peer = request.client.host if request.client else ""
            self._events.emit("page.login_refused", level="warning", address=peer)
            return self._login_form(request, is_refused=True)
        response = RedirectResponse(f"{self._base}/", status_code=303)
        response.set_cookie(COOKIE, session, max_age=SESSION_SECONDS, **self._cookie(request))
        return response

    def logout(self, request: Request) -> Response:
        response = RedirectResponse(f"{self._base}/", status_code=303)
        response.delete_cookie(COOKIE, **self._cookie(request))
        return response

    def asset(self, request: Request) -> Response:
        name = request.path_params["name"]
        if name not in self._assets:
            raise HTTPException(404)
        is_this_one = request.query_params.get("v") == self._marks[name]
        headers = {"cache-control": _FOREVER if is_this_one else "no-cache"}
        return Response(self._assets[name], media_type=_KINDS[name], headers=headers)

    def _unauthorized(self, request: Request) -> Response:
        """Answer a request without access."""
        if _wants_json(request):
            answer = _error(
                "page.not_signed_in",
                "the status page requires a token",
                'Send the token in an "Authorization: Bearer TOKEN" header.',
            )
            return JSONResponse(answer, status_code=401, headers={"www-authenticate": "Bearer"})
        return self._login_form(request)

    async def refused(self, request: Request, error: Exception) -> Response:
        status = error.status_code if isinstance(error, HTTPException) else 500
        title, text = {
            404: ("Not found", "The page or cluster does not exist."),
            405: ("Method not allowed", "The status page is read-only."),
        }.get(status, ("Invalid request", "The request is invalid."))
        headers = dict(error.headers or {}) if isinstance(error, HTTPException) else {}
        return self._message(request, status, title, text, headers)

    async def failed(self, request: Request, error: Exception) -> Response:
        """Answer after an error of ours; the process goes on."""
        self._events.emit("page.failed", level="error", error=f"{type(error).__name__}: {error}", path=request.url.path)
        text = (
            "This is a bug in etcd-dr. For details, search the operator's log for the event page.failed. To check "
            "the cluster without the status page, run `etcd-dr readiness`."
        )
        return self._message(request, 500, "Internal server error", text)

    def _named(self, request: Request) -> ClusterState:
        name = request.path_params["name"]
        state = next((state for state in self._board.all() if state.cluster == name), None)
        if state is None:
            raise HTTPException(404)
        return state

    def _page(self, request: Request, name: str, *, status_code: int = 200, **values: Any) -> Response:
        visitor: Visitor = request.scope.get("etcd_dr_visitor") or Visitor()
        page = self._pages[name].render(self._shared, visitor=visitor, **values)
        return HTMLResponse(page, status_code=status_code)

    def _login_form(self, request: Request, *, is_refused: bool = False) -> Response:
        response = self._page(
            request,
            "login.html",
            status_code=401,
            asks=self._access.asks_for_token,
            is_refused=is_refused,
            now=self._clock.now(),
        )
        response.headers["www-authenticate"] = "Bearer"
        return response

    def _message(
        self, request: Request, status: int, title: str, text: str, headers: dict[str, str] | None = None
    ) -> Response:
        if _wants_json(request):
            return JSONResponse(_error(f"page.{status}", text, ""), status_code=status, headers=headers)
        values = {"title": title, "text": text, "now": self._clock.now()}
        response = self._page(request, "message.html", status_code=status, **values)
        response.headers.update(headers or {})
        return response

    def _cookie(self, request: Request) -> dict[str, Any]:
        return {
            "path": self._base or "/",
            "httponly": True,
            "samesite": "strict",
            "secure": self._access.is_behind_tls(request),
        }


def _with_headers(send: Send) -> Send:
    async def send_on(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(scope=message)
            for name, value in _HEADERS.items():
                headers.setdefault(name, value)
            headers.setdefault("cache-control", "no-store")
        await send(message)

    return send_on


async def _said_token(request: Request) -> str:
    """Return the token of a form; empty for anything else."""
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > _LONGEST_FORM_BYTES:
            raise HTTPException(413)
    try:
        return parse_qs(body.decode("utf-8"), max_num_fields=5).get("token", [""])[0]
    except ValueError:
        return ""


def _wants_json(request: Request) -> bool:
    return str(request.scope["path"]).startswith("/api/")


def _error(code: str, message: str, next_step: str) -> dict[str, Any]:
    return {"error": {"code": code, "message": message, "next_step": next_step}}


class StatusPage(HttpServer):
    """Serves the page. Raises ConfigError where it cannot be listened on, or its token cannot be used."""

    def __init__(self, page: PageSection, board: StatusBoard, leadership: Leadership, context: Context) -> None:
        self._events = context.events
        access = Access(page, now=lambda: context.clock.now().timestamp(), token_lost=self._report_lost_token)
        access.check()
        site = Site(page, board, access=access, leadership=leadership, context=context)
        super().__init__(site, page.listen, setting="page.listen", path=f"{page.base_path}/")

    def start(self) -> None:
        super().start()
        self._events.emit("page.started", url=self.url)

    def _report_lost_token(self, error: ConfigError) -> None:
        self._events.emit("page.token_lost", level="error", error=str(error), next_step=error.next_step)
