"""The routes and the HTTP server of the status page.

No route changes a cluster or a store. The response headers forbid third-party content, framing and the caching of pages.
An unauthenticated request receives a 401 response, with a login form for pages or a JSON error for the API.
"""

from __future__ import annotations

import re
from hashlib import sha256
from importlib.resources import files
from typing import Any
from urllib.parse import parse_qs, quote

from starlette.applications import Starlette
from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse, RedirectResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from etcd_dr import __version__
from etcd_dr.config.model import StatusPageSection
from etcd_dr.errors import ConfigError
from etcd_dr.operator.http_server import HttpServer
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.context import Context
from etcd_dr.ports.operator import HintPresenter, Leadership
from etcd_dr.web.access import SESSION_COOKIE, SESSION_SECONDS, PageAuthenticator, Visitor
from etcd_dr.web.api import cluster_document, clusters_document, complete_hints, error_document
from etcd_dr.web.rendering import load_template
from etcd_dr.web.views import cluster_view, describe_leadership, overview, replica_view

_MAX_FORM_BYTES = 8192
_CLUSTER_PAGE = re.compile(r"/clusters/[^/]+")

_PUBLIC_PATH_PREFIXES = ("/static/", "/login")
_PATHS_FOR_ANY_HOST = ("/static/page.css", "/static/icon.svg")
"""The files that the "Host name not allowed" page needs. They contain no data."""
_PAGES = ("overview.html", "cluster.html", "login.html", "message.html")
_ASSET_MEDIA_TYPES = {"page.css": "text/css", "page.js": "text/javascript", "icon.svg": "image/svg+xml"}
_CACHE_FOREVER = "public, max-age=31536000, immutable"
_SECURITY_HEADERS = {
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


class StatusPageApp:
    """The ASGI application of the status page. It accepts request paths with or without the configured base path."""

    def __init__(
        self,
        page: StatusPageSection,
        board: StatusBoard,
        *,
        authenticator: PageAuthenticator,
        leadership: Leadership,
        context: Context,
        hints: HintPresenter,
    ) -> None:
        self._base = page.base_path
        self._board = board
        self._hints = hints
        self._authenticator = authenticator
        self._leadership = leadership
        self._clock = context.clock
        self._events = context.events
        self._assets = {name: (files("etcd_dr.web") / "static" / name).read_bytes() for name in _ASSET_MEDIA_TYPES}
        # Each asset URL contains a content hash, so browsers can cache the asset until it changes.
        self._asset_hashes = {name: sha256(body).hexdigest()[:12] for name, body in self._assets.items()}
        addresses = {name: f"{self._base}/static/{name}?v={digest}" for name, digest in self._asset_hashes.items()}
        self._template_globals = {"base": self._base, "assets": addresses, "version": __version__}
        # The templates are compiled here, so that errors are detected at startup.
        self._pages = {name: load_template(name, hints) for name in _PAGES}
        routes = [
            Route("/", self.overview),
            Route("/clusters/{name}", self.cluster),
            Route("/api/v1/clusters", self.clusters_json),
            Route("/api/v1/clusters/{name}", self.cluster_json),
            Route("/login", self.login, methods=["GET", "POST"]),
            Route("/logout", self.logout, methods=["POST"]),
            Route("/static/{name}", self.asset),
        ]
        if authenticator.accepts_token:  # The form on a cluster's page posts to that page, so that the link is kept.
            routes.append(Route("/clusters/{name}", self.login, methods=["POST"]))
        handlers: Any = {HTTPException: self.handle_http_error, Exception: self.handle_unexpected_error}
        self._app = Starlette(routes=routes, exception_handlers=handlers)
        self._app.router.redirect_slashes = False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        path: str = scope["path"]
        if self._base and (path == self._base or path.startswith(f"{self._base}/")):
            path = path[len(self._base) :]
        path = path.removesuffix("/") or "/"
        scope = {**scope, "path": path, "raw_path": path.encode(), "root_path": ""}
        await self._select_handler(scope)(scope, receive, _with_security_headers(send))

    def _select_handler(self, scope: Scope) -> ASGIApp:
        request = Request(scope)
        is_host_allowed = self._authenticator.is_host_allowed(request.headers.get("host", ""))
        if not is_host_allowed and scope["path"] not in _PATHS_FOR_ANY_HOST:
            text = (
                "Without a token, the status page accepts only local host names. Open the page at localhost, or set "
                "status_page.token_file."
            )
            return self._error_response(request, 421, "Host name not allowed", text)  # This prevents DNS rebinding.
        visitor = self._authenticator.authenticate(request)
        is_login = request.method == "POST" and _is_cluster_page(request) and self._authenticator.accepts_token
        if visitor is None and not is_login and not scope["path"].startswith(_PUBLIC_PATH_PREFIXES):
            return self._unauthorized(request)
        scope["etcd_dr_visitor"] = visitor
        return self._app

    def overview(self, request: Request) -> Response:
        now = self._clock.now()
        view = overview(self._board.all(), now=now)
        return self._render_page(request, "overview.html", view=view, replica=replica_view(self._leadership), now=now)

    def cluster(self, request: Request) -> Response:
        state = self._requested_cluster(request)
        now = self._clock.now()
        number = request.query_params.get("page", "1")
        view = cluster_view(
            state,
            now=now,
            range_name=request.query_params.get("range", ""),
            page=int(number) if number.isascii() and number.isdecimal() and len(number) < 7 else 1,
        )
        leadership = describe_leadership(self._leadership, state.cluster)
        replica = replica_view(self._leadership, state.cluster)
        return self._render_page(request, "cluster.html", view=view, leadership=leadership, replica=replica, now=now)

    def clusters_json(self, _: Request) -> Response:
        return JSONResponse(clusters_document(self._board.all(), now=self._clock.now()).to_dict())

    def cluster_json(self, request: Request) -> Response:
        state = self._requested_cluster(request)
        document = cluster_document(state, self._leadership, now=self._clock.now()).to_dict()
        return JSONResponse(complete_hints(document, state.cluster, self._hints))

    async def login(self, request: Request) -> Response:
        if request.method != "POST":
            return RedirectResponse(f"{self._base}/", status_code=303)
        session = self._authenticator.create_session(await _read_form_token(request))
        if session is None:
            peer = request.client.host if request.client else ""
            self._events.emit("page.login_refused", level="warning", address=peer)
            return self._login_form(request, is_refused=True)
        response = RedirectResponse(self._base + _address_after_login(request), status_code=303)
        response.set_cookie(SESSION_COOKIE, session, max_age=SESSION_SECONDS, **self._cookie_attributes(request))
        return response

    def logout(self, request: Request) -> Response:
        self._authenticator.end_session(request)
        response = RedirectResponse(f"{self._base}/", status_code=303)
        response.delete_cookie(SESSION_COOKIE, **self._cookie_attributes(request))
        return response

    def asset(self, request: Request) -> Response:
        name = request.path_params["name"]
        if name not in self._assets:
            raise HTTPException(404)
        is_current_version = request.query_params.get("v") == self._asset_hashes[name]
        headers = {"cache-control": _CACHE_FOREVER if is_current_version else "no-cache"}
        return Response(self._assets[name], media_type=_ASSET_MEDIA_TYPES[name], headers=headers)

    def _unauthorized(self, request: Request) -> Response:
        if _wants_json(request):
            error = error_document(
                "page.not_signed_in",
                "the status page requires a token",
                'Send the token in an "Authorization: Bearer TOKEN" header.',
            )
            return JSONResponse(error.to_dict(), status_code=401, headers={"www-authenticate": "Bearer"})
        return self._login_form(request)

    async def handle_http_error(self, request: Request, error: Exception) -> Response:
        status = error.status_code if isinstance(error, HTTPException) else 500
        title, text = {
            404: ("Not found", "The page or cluster does not exist."),
            405: ("Method not allowed", "The status page is read-only."),
        }.get(status, ("Invalid request", "The request is invalid."))
        headers = dict(error.headers or {}) if isinstance(error, HTTPException) else {}
        return self._error_response(request, status, title, text, headers)

    async def handle_unexpected_error(self, request: Request, error: Exception) -> Response:
        self._events.emit("page.failed", level="error", error=f"{type(error).__name__}: {error}", path=request.url.path)
        text = (
            "This is a bug in etcd-dr. For details, search the operator's log for the event page.failed. To check "
            "the cluster without the status page, run `etcd-dr status` where the operator runs."
        )
        return self._error_response(request, 500, "Internal server error", text)

    def _requested_cluster(self, request: Request) -> ClusterState:
        name = request.path_params["name"]
        state = next((state for state in self._board.all() if state.cluster == name), None)
        if state is None:
            raise HTTPException(404)
        return state

    def _render_page(self, request: Request, name: str, *, status_code: int = 200, **values: Any) -> Response:
        visitor: Visitor = request.scope.get("etcd_dr_visitor") or Visitor()
        page = self._pages[name].render(self._template_globals, visitor=visitor, **values)
        return HTMLResponse(page, status_code=status_code)

    def _login_form(self, request: Request, *, is_refused: bool = False) -> Response:
        response = self._render_page(
            request,
            "login.html",
            status_code=401,
            accepts_token=self._authenticator.accepts_token,
            posts_to_own_address=_is_cluster_page(request),
            is_refused=is_refused,
            now=self._clock.now(),
        )
        response.headers["www-authenticate"] = "Bearer"
        return response

    def _error_response(
        self, request: Request, status: int, title: str, text: str, headers: dict[str, str] | None = None
    ) -> Response:
        if _wants_json(request):
            return JSONResponse(error_document(f"page.{status}", text).to_dict(), status_code=status, headers=headers)
        values = {"title": title, "text": text, "has_link": status != 421, "now": self._clock.now()}
        response = self._render_page(request, "message.html", status_code=status, **values)
        response.headers.update(headers or {})
        return response

    def _cookie_attributes(self, request: Request) -> dict[str, Any]:
        return {
            "path": self._base or "/",
            "httponly": True,
            "samesite": "strict",
            "secure": self._authenticator.uses_tls(request),
        }


def _with_security_headers(send: Send) -> Send:
    async def send_with_headers(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(scope=message)
            for name, value in _SECURITY_HEADERS.items():
                headers.setdefault(name, value)
            headers.setdefault("cache-control", "no-store")
        await send(message)

    return send_with_headers


async def _read_form_token(request: Request) -> str:
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > _MAX_FORM_BYTES:
            raise HTTPException(413)
    try:
        return parse_qs(body.decode("utf-8"), max_num_fields=5).get("token", [""])[0]
    except ValueError:
        return ""


def _is_cluster_page(request: Request) -> bool:
    return _CLUSTER_PAGE.fullmatch(request.scope["path"]) is not None


def _address_after_login(request: Request) -> str:
    """Return the cluster's page on which the user signed in, or else the overview. The base path is omitted."""
    if not _is_cluster_page(request):
        return "/"
    query = str(request.query_params)
    return quote(request.scope["path"]) + (f"?{query}" if query else "")


def _wants_json(request: Request) -> bool:
    return str(request.scope["path"]).startswith("/api/")


class StatusPage(HttpServer):
    """The HTTP server of the status page.

    Raises ConfigError if the listen address is unavailable or the token file is unusable.
    """

    def __init__(
        self,
        page: StatusPageSection,
        board: StatusBoard,
        leadership: Leadership,
        context: Context,
        hints: HintPresenter,
    ) -> None:
        self._events = context.events
        authenticator = PageAuthenticator(
            page, now=lambda: context.clock.now().timestamp(), on_token_error=self._report_lost_token
        )
        authenticator.validate_token_file()
        site = StatusPageApp(
            page, board, authenticator=authenticator, leadership=leadership, context=context, hints=hints
        )
        super().__init__(site, page.listen, setting="status_page.listen", path=f"{page.base_path}/")

    def start(self) -> None:
        super().start()
        self._events.emit("page.started", url=self.url)

    def _report_lost_token(self, error: ConfigError) -> None:
        self._events.emit("page.token_lost", level="error", error=str(error), next_step=error.next_step)
