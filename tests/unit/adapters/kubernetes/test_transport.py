"""Requests, watches and streams through proxies and load balancers, and with credentials that expire."""

from __future__ import annotations

import base64
import json
import select
import socket
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from websocket import ABNF

from etcd_dr.adapters.kubernetes import stream
from etcd_dr.adapters.kubernetes.api import KubernetesApi, WatchEvent
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority, TlsFiles
from etcd_dr.adapters.pods.port_forward import PortForward
from etcd_dr.adapters.pods.statefulset import StatefulSetApi
from etcd_dr.adapters.pods.utility_pod import as_node_errors
from etcd_dr.errors import ApiDenied, ConfigError, NodeDenied
from fakes.loopback import Http, closed_port, listening, server_tls
from fakes.pod_api import ServerStream
from fakes.statefulset import StatefulSetDocuments

SECONDS = 60
NOW = datetime.now(UTC)
YESTERDAY = NOW - timedelta(days=1)
TOMORROW = NOW + timedelta(days=1)
PLUGIN_VERSION = "client.authentication.k8s.io/v1"


class Cluster(ExitStack):
    """An API server with TLS, and its kubeconfig. The server accepts the user `valid`, by token or by certificate."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.authority = LocalAuthority(directory, valid_from=YESTERDAY - timedelta(days=1), valid_until=TOMORROW)
        self.tls = server_tls(self.authority.issue("server"), verify_mode=ssl.CERT_OPTIONAL)
        self.port = self.enter_context(listening(partial(Http, self._respond), tls=self.tls))
        self.users: list[str] = []

    def write_kubeconfig(self, user: dict[str, Any], **cluster: str) -> Path:
        server = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": str(self.authority.ca)}
        kubeconfig = {
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": server | cluster}],
            "users": [{"name": "test", "user": user}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        (self.directory / "kubeconfig").write_text(json.dumps(kubeconfig))
        return self.directory / "kubeconfig"

    def connect(self, user: dict[str, Any], **cluster: str) -> KubernetesApi:
        return self.enter_context(closing(open_api(kubeconfig=self.write_kubeconfig(user, **cluster))))

    def plugin(self, *statuses: dict[str, str]) -> dict[str, Any]:
        """Return a user whose credential plug-in returns these credentials in order, and then fails."""
        for number, status in enumerate(statuses, start=1):
            credential = {"apiVersion": PLUGIN_VERSION, "kind": "ExecCredential", "status": status}
            (self.directory / f"credential-{number}").write_text(json.dumps(credential))
        script = "echo >> calls; cat credential-$(wc -l < calls)"
        return {"exec": {"apiVersion": PLUGIN_VERSION, "command": "sh", "args": ["-c", script]}}

    def _respond(self, request: Http) -> None:
        user = request.headers.get("Authorization", "").removeprefix("Bearer ")
        if certificate := request.connection.getpeercert():
            user = certificate["subject"][0][0][1]
        self.users.append(user)
        if user != "valid":
            request.reply(401, {}, b'{"message": "Unauthorized"}')
        elif "/portforward" in request.path:
            _forward_after_ping(ServerStream(request))
        elif "Upgrade" in request.headers:
            websocket = ServerStream(request)
            websocket.send(websocket.receive()[1])
            websocket.receive()
        elif "watch=true" in request.path:
            event = b'{"type": "ADDED", "object": {}}\n'
            request.wfile.write(
                b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n" % (len(event), event)
            )
            request.close_connection = True  # without the last chunk, as a load balancer closes an idle connection
        else:
            request.reply(200, {}, json.dumps(StatefulSetDocuments().pods["etcd-0"]).encode())


def _forward_after_ping(websocket: ServerStream) -> None:
    websocket.send(b"\x00\x4b\x09")  # the first message of a channel contains the port
    if websocket.receive()[0] == ABNF.OPCODE_PING:
        websocket.send(b"\x00pinged")
    while websocket.receive()[0] != ABNF.OPCODE_CLOSE:
        pass


class Proxy:
    """A SOCKS5 or HTTP proxy that records each request, and connects it to one loopback port."""

    def __init__(self, port: int) -> None:
        self._port = port
        self.requests: list[tuple[str, str]] = []

    def serve_socks(self, client: socket.socket) -> None:
        def read_field() -> str:
            return client.recv(client.recv(1)[0]).decode()

        client.recv(1)
        read_field()
        client.sendall(b"\x05\x02")  # require a user name and a password (RFC 1929)
        client.recv(1)
        credentials = f"{read_field()}:{read_field()}"
        client.sendall(b"\x01\x00")
        assert client.recv(4) == b"\x05\x01\x00\x03"  # connect to a domain name
        self.requests.append((read_field(), credentials))
        client.recv(2)
        client.sendall(b"\x05\x00\x00\x01" + bytes(6))
        self._relay(client)

    def serve_http(self, client: socket.socket) -> None:
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += client.recv(1)
        words = head.decode().split()
        self.requests.append((words[1].rpartition(":")[0], base64.b64decode(words[words.index("Basic") + 1]).decode()))
        client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        self._relay(client)

    def _relay(self, client: socket.socket) -> None:
        with socket.create_connection(("127.0.0.1", self._port)) as server:
            while True:
                source = select.select([client, server], [], [])[0][0]
                if not (data := source.recv(1 << 16)):
                    return
                (server if source is client else client).sendall(data)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path) as server:
        yield server


def get(api: KubernetesApi) -> None:
    assert api.get("/pod")["metadata"]["name"] == "etcd-0"


def create(api: KubernetesApi) -> None:
    assert api.create("/pods", {})["metadata"]["name"] == "etcd-0"


def watch(api: KubernetesApi) -> None:
    with api.watch("/pods", since="1", seconds=SECONDS) as events:
        assert list(events) == [WatchEvent("ADDED", {})]


def echo(api: KubernetesApi) -> None:
    with closing(api.websocket("/exec", [], protocol="v5.channel.k8s.io", seconds=SECONDS)) as websocket:
        websocket.send(b"hello", seconds=SECONDS)
        while not websocket.wait(SECONDS)[0]:
            pass
        assert websocket.receive(seconds=SECONDS) == b"hello"


ApiCall = Callable[[KubernetesApi], None]
every_call = pytest.mark.parametrize("call", [get, create, watch, echo])


def certificate_status(files: TlsFiles) -> dict[str, str]:
    return {"clientCertificateData": files.certificate.read_text(), "clientKeyData": files.key.read_text()}


@every_call
@pytest.mark.parametrize("scheme", ["socks5", "socks5h", "http", "https"])
def test_call_goes_through_the_proxy_which_resolves_the_server_name(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, scheme: str, call: ApiCall
) -> None:
    monkeypatch.setenv("no_proxy", "localhost")  # kubectl does not apply it to proxy-url
    proxy = Proxy(cluster.port)
    serve = proxy.serve_socks if scheme.startswith("socks") else proxy.serve_http
    port = cluster.enter_context(listening(serve, tls=cluster.tls if scheme == "https" else None))
    settings = {"server": f"https://localhost:{cluster.port}", "proxy-url": f"{scheme}://jane:p%40ss@127.0.0.1:{port}"}

    call(cluster.connect({"token": "valid"}, **settings))

    assert proxy.requests == [("localhost", "jane:p@ss")]


@every_call
def test_proxy_variable_does_not_apply_to_a_server_on_loopback(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, call: ApiCall
) -> None:
    monkeypatch.setenv("no_proxy", "")
    monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{cluster.enter_context(closed_port())}")

    call(cluster.connect({"token": "valid"}))


@pytest.mark.parametrize("url", ["ftp://jane:secret@127.0.0.1", "socks5://", "http://127.0.0.1:port"])
def test_invalid_proxy_url_is_a_configuration_error(cluster: Cluster, url: str) -> None:
    with pytest.raises(ConfigError, match="proxy") as raised:
        cluster.connect({"token": "valid"}, **{"proxy-url": url})

    assert "secret" not in str(raised.value)


def test_idle_port_forward_gets_pings(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream, "PING_SECONDS", 0.01)
    statefulset = StatefulSetApi(cluster.connect({"token": "valid"}), "etcd")
    tunnel = PortForward(
        statefulset, "etcd-0", 2379, url="http://etcd-0:2379", container="etcd", is_loopback_closed=False
    )

    with tunnel.open(SECONDS) as connection:
        assert connection.recv(100) == b"pinged"


@every_call
def test_rejected_token_is_renewed(cluster: Cluster, call: ApiCall) -> None:
    call(cluster.connect(cluster.plugin({"token": "revoked"}, {"token": "valid"})))

    assert cluster.users == ["revoked", "valid"]


@every_call
def test_rejected_certificate_is_renewed(cluster: Cluster, call: ApiCall) -> None:
    certificates = [certificate_status(cluster.authority.issue(name)) for name in ("revoked", "valid")]

    call(cluster.connect(cluster.plugin(*certificates)))

    assert cluster.users == ["revoked", "valid"]


@every_call
def test_expired_certificate_is_renewed_before_it_is_used(cluster: Cluster, call: ApiCall) -> None:
    expired = certificate_status(cluster.authority.issue("expired", valid_until=YESTERDAY))
    expired["expirationTimestamp"] = f"{YESTERDAY:%Y-%m-%dT%H:%M:%SZ}"

    call(cluster.connect(cluster.plugin(expired, certificate_status(cluster.authority.issue("valid")))))

    assert cluster.users == ["valid"]


@every_call
def test_certificate_that_fails_the_tls_handshake_is_renewed(cluster: Cluster, call: ApiCall) -> None:
    cluster.tls.maximum_version = ssl.TLSVersion.TLSv1_2  # with TLS 1.3, the alert races with the request
    expired = certificate_status(cluster.authority.issue("expired", valid_until=YESTERDAY))

    call(cluster.connect(cluster.plugin(expired, certificate_status(cluster.authority.issue("valid")))))

    assert cluster.users == ["valid"]


def test_concurrent_requests_run_the_plugin_once(cluster: Cluster) -> None:
    api = cluster.connect(cluster.plugin({"token": "revoked"}, {"token": "valid"}))

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(get, [api] * 8))

    assert (cluster.directory / "calls").read_text() == "\n\n"


def test_token_that_the_user_wrote_to_the_kubeconfig_in_the_meantime_is_used(cluster: Cluster) -> None:
    api = cluster.connect({"token": "revoked"})
    cluster.write_kubeconfig({"token": "valid"})

    get(api)


def test_credentials_for_another_server_are_not_used(cluster: Cluster) -> None:
    api = cluster.connect({"token": "revoked"})
    cluster.write_kubeconfig({"token": "valid"}, server=f"https://localhost:{cluster.port}")

    with pytest.raises(ApiDenied):
        get(api)

    assert cluster.users == ["revoked"]


@pytest.mark.parametrize("tokens", [["revoked"], ["revoked", "revoked"]], ids=["plug-in fails", "rejected again"])
def test_failed_renewal_advises_a_login_and_not_a_role(cluster: Cluster, tokens: list[str]) -> None:
    api = cluster.connect(cluster.plugin(*({"token": token} for token in tokens)))

    with pytest.raises(NodeDenied) as raised, as_node_errors("etcd-0"):
        get(api)

    assert "kubectl auth whoami" in raised.value.next_step
    assert cluster.users == tokens
