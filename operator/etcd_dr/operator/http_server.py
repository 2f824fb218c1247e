"""The HTTP server for the operator's metrics, probes and status page."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable
from dataclasses import dataclass
from threading import Thread
from typing import Any

import uvicorn
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import choose_encoder
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint


@dataclass(frozen=True, slots=True)
class HttpProbeResponse:
    ok: bool
    lines: tuple[str, ...]


def build_app(
    *,
    registry: CollectorRegistry,
    healthz: Callable[[], HttpProbeResponse],
    readyz: Callable[[], HttpProbeResponse],
    storez: Callable[[], HttpProbeResponse],
    pod_template_digest: str = "",
) -> Any:
    """Build the ASGI application that serves metrics and health probes.

    Probe responses include `pod_template_digest` in a header, so that `helm test` can tell updated pods from old ones.
    """
    headers = {"Pod-Template-Digest": pod_template_digest} if pod_template_digest else {}

    def metrics(request: Request) -> Response:
        encode, content_type = choose_encoder(request.headers.get("accept", ""))
        return Response(encode(registry), media_type=content_type)

    def respond(result: HttpProbeResponse) -> Response:
        return PlainTextResponse("\n".join(result.lines) + "\n", status_code=200 if result.ok else 503, headers=headers)

    async def check_stores(_: Request) -> Response:
        # A store can hang. Wait outside Starlette's thread pool, which the liveness probe needs.
        return respond(await asyncio.to_thread(storez))

    routes = [
        Route("/metrics", metrics),
        Route("/healthz", lambda _: respond(healthz())),
        Route("/readyz", lambda _: respond(readyz())),
        Route("/storez", check_stores),
    ]
    return Starlette(routes=routes)


def bind(listen: str, *, setting: str = "operator.listen") -> socket.socket:
    """Return a socket that listens on `host:port`. The caller must close it.

    Port 0 selects any free port. The host `[::]` listens on both IPv6 and IPv4, or only on IPv4 if IPv6 is unavailable,
    so the same setting works in every cluster. Raises ConfigError if the address cannot be bound.
    """
    host, _, port = listen.rpartition(":")
    is_wildcard = host == "[::]"
    host = host.strip("[]")
    try:
        if is_wildcard and not socket.has_dualstack_ipv6():
            host = "0.0.0.0"  # noqa: S104 - the user configured all interfaces
        return socket.create_server(
            (host, int(port)),
            family=socket.AF_INET6 if ":" in host else socket.AF_INET,
            dualstack_ipv6=is_wildcard and ":" in host,
        )
    except (OSError, ValueError, OverflowError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        next_step = f"Set {setting} to another address of this machine, such as 127.0.0.1:9479."
        if getattr(error, "errno", None) == errno.EADDRINUSE:
            next_step = hint(
                next_step, "To find the process that uses the port, run:", ShellCommand(f"ss -ltnp 'sport = :{port}'")
            )
        raise ConfigError(
            f"cannot listen on this address: {reason}", subject=f"{setting} {listen}", next_step=next_step
        ) from error


class HttpServer:
    """Serves an ASGI application in its own thread, so that busy jobs never delay a probe.

    Raises ConfigError if the address cannot be bound.
    """

    def __init__(self, app: Any, listen: str, *, setting: str = "operator.listen", path: str = "") -> None:
        self._listener = bind(listen, setting=setting)
        self.port = int(self._listener.getsockname()[1])
        self.url = f"http://{listen.rpartition(':')[0]}:{self.port}{path}"
        settings = uvicorn.Config(
            app,
            log_config=None,
            access_log=False,
            lifespan="off",
            timeout_graceful_shutdown=2,
            proxy_headers=False,  # clients must not be able to spoof their address
            server_header=False,
        )
        self._server = uvicorn.Server(settings)
        self._thread = Thread(target=self._server.run, kwargs={"sockets": [self._listener]}, name="http", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Stop the server and wait up to five seconds for its thread. This method is idempotent."""
        self._server.should_exit = True
        if self._thread.is_alive():
            self._thread.join(timeout=5)
        self._listener.close()
