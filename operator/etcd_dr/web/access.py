"""Authentication for the status page, by token, session cookie or trusted proxy.

- The token is compared in constant time. The token file is read on every request, so the token can be rotated without a
  restart.
- The session cookie does not contain the token, but is signed with a key derived from it. A session is therefore valid
  on every replica, and becomes invalid when the token changes.
- A process remembers the sessions that have signed out. It cannot know those from before its start, so it rejects every
  session that is older than itself.
- The user name header is trusted only on requests from the proxy's addresses. All other requests need the token.
- If neither a token nor a proxy is configured, the server listens on loopback and accepts only local host names, to
  prevent DNS rebinding attacks.
"""

from __future__ import annotations

import hmac
import secrets
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from ipaddress import ip_address, ip_network
from pathlib import Path
from threading import Lock

from starlette.requests import HTTPConnection

from etcd_dr.config.model import StatusPageSection
from etcd_dr.domain.text import as_utf8, format_count
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint

SESSION_COOKIE = "etcd-dr-page"
SESSION_SECONDS = 12 * 3600
_MIN_TOKEN_LENGTH = 16
_MAX_TOKEN_LENGTH = 4096
_LOOPBACK_NAMES = ("localhost", "ip6-localhost")


@dataclass(frozen=True, slots=True)
class Visitor:
    """An authorized user of the status page. `name` is set if a proxy authenticated the user."""

    name: str = ""
    has_session: bool = False


class PageAuthenticator:
    """Authenticates requests to the status page.

    `now` returns the Unix time in seconds. If the token file becomes unreadable, `on_token_error` is called once, and
    all tokens are rejected until the file can be read again.
    """

    def __init__(
        self, page: StatusPageSection, now: Callable[[], float], *, on_token_error: Callable[[ConfigError], object]
    ) -> None:
        self.accepts_token = page.token_file is not None
        self.allows_anonymous = page.token_file is None and page.proxy is None
        self._page = page
        self._now = now
        self._on_token_error = on_token_error
        self._has_token = True
        self._started_at = int(now())
        self._ended_sessions: dict[str, int] = {}
        """The expiry time of each session that has signed out, by its cookie."""
        self._ended_sessions_lock = Lock()
        self._trusted_networks = [ip_network(text) for text in page.proxy.trusted_addresses] if page.proxy else []

    def is_host_allowed(self, host: str) -> bool:
        name = host.rpartition(":")[0] if host.rpartition(":")[2].isdecimal() else host
        name = name.strip("[]").lower()
        if not self.allows_anonymous or name in _LOOPBACK_NAMES:
            return True
        try:
            return ip_address(name).is_loopback
        except ValueError:
            return False

    def authenticate(self, connection: HTTPConnection) -> Visitor | None:
        if self.allows_anonymous:
            return Visitor()
        if (name := self._proxy_user(connection)) is not None:
            return Visitor(name)
        token = self._current_token()
        if token is None:
            return None
        scheme, _, submitted = connection.headers.get("authorization", "").partition(" ")
        if scheme.lower() == "bearer" and _tokens_match(submitted.strip(), token):
            return Visitor()
        cookie = connection.cookies.get(SESSION_COOKIE, "")
        return Visitor(has_session=True) if self._is_valid_session(cookie, token) else None

    def create_session(self, submitted: str) -> str | None:
        token = self._current_token()
        if token is None or not _tokens_match(submitted.strip(), token):
            return None
        expires_at = max(int(self._now()), self._started_at) + SESSION_SECONDS  # The clock may have been set back.
        session = f"{expires_at}.{secrets.token_hex(16)}"
        return f"{session}.{_sign_session(session, token)}"

    def end_session(self, connection: HTTPConnection) -> None:
        """Reject the request's session cookie from now on."""
        cookie = connection.cookies.get(SESSION_COOKIE, "")
        token = self._current_token()
        if token is None or not self._is_valid_session(cookie, token):
            return
        now = self._now()
        with self._ended_sessions_lock:
            unexpired = {ended: expiry for ended, expiry in self._ended_sessions.items() if expiry > now}
            self._ended_sessions = unexpired | {cookie: _expiry_of(cookie)}

    def uses_tls(self, connection: HTTPConnection) -> bool:
        """Return whether the browser connected over TLS, either directly or through a proxy.

        It is safe to accept the X-Forwarded-Proto header from any client. If the header is forged, the only effect is
        that the cookie is marked as secure and the browser does not send it back.
        """
        return "https" in (connection.url.scheme, connection.headers.get("x-forwarded-proto", ""))

    def validate_token_file(self) -> None:
        if self._page.token_file is not None:
            read_token(self._page.token_file)

    def _proxy_user(self, connection: HTTPConnection) -> str | None:
        proxy = self._page.proxy
        if proxy is None or not self._is_from_trusted_proxy(connection):
            return None
        # Reject duplicate headers, because the client may have supplied one of them.
        names = connection.headers.getlist(proxy.user_header)
        return names[0][:100] if len(names) == 1 and names[0].strip() else None

    def _is_from_trusted_proxy(self, connection: HTTPConnection) -> bool:
        if connection.client is None:
            return False
        try:
            address = ip_address(connection.client.host)
        except ValueError:
            return False
        mapped = getattr(address, "ipv4_mapped", None) or address
        return any(mapped in network for network in self._trusted_networks)

    def _current_token(self) -> str | None:
        if self._page.token_file is None:
            return None
        try:
            token = read_token(self._page.token_file)
        except ConfigError as error:
            if self._has_token:
                self._on_token_error(error)
            self._has_token = False
            return None
        self._has_token = True
        return token

    def _is_valid_session(self, cookie: str, token: str) -> bool:
        session, _, signature = cookie.rpartition(".")
        if not hmac.compare_digest(signature.encode(), _sign_session(session, token).encode()):
            return False
        expires_at = _expiry_of(cookie)
        is_current = self._started_at + SESSION_SECONDS <= expires_at and self._now() < expires_at
        return is_current and cookie not in self._ended_sessions


def read_token(file: Path) -> str:
    try:
        with file.open("rb") as stream:
            token = as_utf8(stream.read(4 * _MAX_TOKEN_LENGTH)).decode().strip()
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "not a text file"
        step = ""
        if isinstance(error, PermissionError):
            step = hint(
                "Make the file readable by this process. To see its permissions, run:",
                ShellCommand(f"ls -l {shlex.quote(str(file))}"),
            )
        raise _token_error(file, f"cannot read the token file: {reason}", step) from error
    if len(token) > _MAX_TOKEN_LENGTH or not (token.isprintable() and token.isascii()):
        raise _token_error(file, "the token must be a single line of ASCII characters")
    if len(token) < _MIN_TOKEN_LENGTH:
        raise _token_error(
            file,
            f"the token is too short: it has {format_count(len(token), 'character')}, and at least "
            f"{_MIN_TOKEN_LENGTH} are "
            "required",
        )
    return token


def _token_error(file: Path, message: str, next_step: str = "") -> ConfigError:
    return ConfigError(
        message,
        subject=f"status_page.token_file {file}",
        next_step=next_step
        or hint(
            "Generate a token, and save it as the only line of the token file:", ShellCommand("openssl rand -hex 32")
        ),
    )


def _tokens_match(submitted: str, token: str) -> bool:
    """Compare two tokens in constant time. Hashing them first also hides their lengths."""
    return hmac.compare_digest(sha256(submitted.encode()).digest(), sha256(token.encode()).digest())


def _expiry_of(cookie: str) -> int:
    """Return the Unix time at which a correctly signed cookie expires."""
    return int(cookie.partition(".")[0])


def _sign_session(session: str, token: str) -> str:
    key = sha256(b"etcd-dr status page session\0" + token.encode()).digest()
    return hmac.new(key, session.encode(), sha256).hexdigest()
