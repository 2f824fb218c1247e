"""Discovering the members of a StatefulSet and connecting to them through port-forwards."""

from __future__ import annotations

import base64
import hashlib
import json
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from threading import Thread
from types import SimpleNamespace
from typing import Any

import pytest
from websocket import ABNF, WebSocket, WebSocketException

from builders.command_line import CommandLine
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.member_probe import HttpMemberProbe
from etcd_dr.adapters.pods import port_forward
from etcd_dr.adapters.pods.member_routes import StatefulSetMembers
from etcd_dr.config.connections import EtcdInPods, EtcdSection
from etcd_dr.errors import ConfigError, EtcdError, MemberNotAsked, MemberUnreachable
from fakes.etcd import FakeCluster
from fakes.etcd_section import create_authority
from fakes.loopback import Http, listening, server_tls
from fakes.polling import eventually
from fakes.served_etcd import serve_cluster
from fakes.statefulset import StatefulSetDocuments

URL = "http://etcd-0.etcd.shop.svc:2379"


class FakeApiServer(StatefulSetDocuments):
    """The state of an API server. `forwarded_ports` maps each pod to the local target port of its port-forward."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.sets = {"etcd": self.document}
        self.secrets: dict[str, Any] = {}
        self.failures: dict[str, tuple[int, str]] = {}
        self.forwarded_ports: dict[str, int] = {}

    def fail_requests(self, path_part: str, status: int, message: str = "failed") -> None:
        """Fail every request whose path contains `path_part`."""
        self.failures[path_part] = status, message

    def add_flags(self, *flags: str) -> None:
        self.container["command"] += flags

    def put_secret(self, secret: str, **files: Path | bytes) -> None:
        data = {key: file if isinstance(file, bytes) else file.read_bytes() for key, file in files.items()}
        self.secrets[secret] = {"data": {key: base64.b64encode(body).decode() for key, body in data.items()}}

    def mount(self, path: str, volume: Any, **mount_options: str) -> None:
        self.container["volumeMounts"].append({"name": path, "mountPath": path, **mount_options})
        self.template["spec"].setdefault("volumes", []).append({"name": path, **volume})

    def etcd_section(self, **settings: Any) -> EtcdInPods:
        pods = {"statefulset": "shop/etcd", "kubeconfig": self.directory / "kubeconfig"}
        return EtcdInPods.model_validate({"pods": pods, "dial_timeout": "1h", **settings})

    def respond(self, path: str) -> tuple[int, Any]:
        for path_part, (status, message) in self.failures.items():
            if path_part in path:
                return status, {"message": message}
        kinds = {"statefulsets": self.sets, "pods": self.pods, "secrets": self.secrets}
        kinds |= {"persistentvolumeclaims": self.claims, "persistentvolumes": self.volumes}
        *_, kind, name = path.removesuffix("/portforward").split("/")
        if name in kinds:
            return 200, {"items": list(kinds[name].values())}
        return (200, kinds[kind][name]) if name in kinds.get(kind, ()) else (404, {})


def forward(connection: socket.socket, port: int | None) -> None:
    """Forward a connection as the kubelet does. If `port` is None, send containerd's error for a closed port."""
    websocket = WebSocket()
    websocket.sock = connection

    def send(frame: bytes) -> None:
        connection.sendall(ABNF(1, opcode=ABNF.OPCODE_BINARY, mask_value=0, data=frame).format())

    def copy_to_upstream() -> None:
        with suppress(OSError, WebSocketException):
            while (frame := websocket.recv_frame()).opcode != ABNF.OPCODE_CLOSE:
                upstream.sendall(frame.data[1:])
            upstream.shutdown(socket.SHUT_RDWR)

    with suppress(OSError):
        send(b"\0K\t")  # the first message of each channel contains the port
        send(b"\1K\t")
        if port is None:
            send(b"\1failed to connect to localhost:2379 inside namespace: connect: connection refused")
            return
        with socket.create_connection(("127.0.0.1", port)) as upstream:
            Thread(target=copy_to_upstream, daemon=True).start()
            while chunk := upstream.recv(1 << 16):
                send(b"\0" + chunk)
        connection.sendall(b"\x88\0")


@pytest.fixture
def api(tmp_path: Path) -> Iterator[FakeApiServer]:
    def handle(request: Http) -> None:
        path = request.path.partition("?")[0]
        status, document = api.respond(path)
        if status == 200 and (key := request.headers["Sec-WebSocket-Key"]):
            digest = hashlib.sha1(f"{key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11".encode()).digest()
            upgrade = {"Upgrade": "websocket", "Connection": "upgrade", "Sec-WebSocket-Protocol": "v4.channel.k8s.io"}
            request.reply(101, upgrade | {"Sec-WebSocket-Accept": base64.b64encode(digest).decode()}, b"")
            forward(request.connection, api.forwarded_ports.get(path.split("/")[-2]))
            request.close_connection = True
        else:
            request.reply(status, {"Connection": "close"}, json.dumps(document).encode())

    api = FakeApiServer(tmp_path)
    with listening(partial(Http, handle)) as port:
        kubeconfig = {
            "current-context": "c",
            "clusters": [{"name": "c", "cluster": {"server": f"http://127.0.0.1:{port}"}}],
            "contexts": [{"name": "c", "context": {"cluster": "c"}}],
            "users": [],
        }
        (tmp_path / "kubeconfig").write_text(json.dumps(kubeconfig))
        yield api


def test_commands_connect_by_statefulset_name_and_explain_access_errors(api: FakeApiServer, tmp_path: Path) -> None:
    """A denied port-forward must not be reported as lost quorum."""
    cli = CommandLine(tmp_path)
    cluster = FakeCluster.of_three(database=b"")
    options = ["--statefulset", "shop/etcd", "--pods-kubeconfig", tmp_path / "kubeconfig", "--dial-timeout", "1m"]
    with serve_cluster(cluster):
        api.forwarded_ports = {
            f"etcd-{n}": int(member.endpoint.rpartition(":")[2]) for n, member in enumerate(cluster.members)
        }
        members = cli("members", *options, "-o", "json").document["members"]
        api.fail_requests("portforward", 403)
        denied = cli("health", *options)
        quorum = cli("health", *options, "-o", "json").document["quorum"]
    misspelled = cli("members", *options, "--statefulset", "shop/etdc")

    assert [member["endpoint"] for member in members] == [f"http://etcd-{n}.etcd.shop.svc:2379" for n in range(3)]
    assert all(member["answers"] for member in members)
    assert "cannot" in denied.out
    assert "pods/portforward" in denied.out
    assert "health --statefulset shop/etcd" in quorum["would_tell"]
    assert misspelled.status == ConfigError.exit_status
    assert "StatefulSets in this cluster: shop/etcd\n" in misspelled.err


def assert_connection_fails(api: FakeApiServer, error_type: type[EtcdError], *, match: str) -> None:
    """Check that the gRPC client and the HTTP probe both fail to reach etcd-0 with this error.

    MemberUnreachable counts against quorum. MemberNotAsked means that the state of the member is unknown.
    """
    section = api.etcd_section()
    clock = SystemClock()

    with (
        pytest.raises(EtcdError, match=match) as raised,
        closing(GrpcEtcdConnector(section, clock=clock).connect(URL)) as member,
    ):
        member.status(deadline=3600)

    assert raised.type is error_type
    assert HttpMemberProbe(section, clock=clock).probe_http(URL, deadline=3600).live.failure_code == error_type.code


def test_member_is_unreachable_if_its_port_is_closed(api: FakeApiServer) -> None:
    assert_connection_fails(api, MemberUnreachable, match="refused")


def test_member_is_unreachable_if_its_pod_is_missing(api: FakeApiServer) -> None:
    del api.pods["etcd-0"]

    assert_connection_fails(api, MemberUnreachable, match="pod etcd-0 not found")


def test_member_is_unreachable_if_a_scheduling_gate_blocks_its_pod(api: FakeApiServer) -> None:
    api.block_scheduling()
    api.make_pod("etcd-0")

    assert_connection_fails(api, MemberUnreachable, match="gate")


def test_member_is_unreachable_in_a_crash_loop(api: FakeApiServer) -> None:
    api.make_pod("etcd-0", waiting={"reason": "CrashLoopBackOff"})

    assert_connection_fails(api, MemberUnreachable, match="CrashLoopBackOff")


def test_member_is_unreachable_if_the_statefulset_is_scaled_to_zero(api: FakeApiServer) -> None:
    api.spec["replicas"] = 0
    api.pods.clear()

    assert_connection_fails(api, MemberUnreachable, match="pod etcd-0 not found")


def test_member_is_unreachable_if_scaling_down_removed_its_ordinal(api: FakeApiServer) -> None:
    api.spec["replicas"] = 1
    api.spec["ordinals"] = {"start": 1}
    api.pods.clear()

    assert_connection_fails(api, MemberUnreachable, match="pod etcd-0 not found")


def test_member_is_unreachable_if_only_the_persistent_volumes_remain(api: FakeApiServer) -> None:
    api.sets.clear()
    api.pods.clear()
    api.claims.clear()

    assert_connection_fails(api, MemberUnreachable, match="pod etcd-0 not found")


def test_member_is_unreachable_if_its_node_is_down(api: FakeApiServer) -> None:
    api.fail_requests("portforward", 500, "error dialing backend")

    assert_connection_fails(api, MemberUnreachable, match="node-0")


def test_member_state_is_unknown_if_the_api_cannot_reach_the_node_of_a_ready_pod(api: FakeApiServer) -> None:
    api.pods["etcd-0"]["status"]["conditions"] = [{"type": "Ready", "status": "True"}]
    api.fail_requests("portforward", 500, "error dialing backend")

    assert_connection_fails(api, MemberNotAsked, match="node-0")


def test_member_state_is_unknown_if_pod_requests_fail(api: FakeApiServer) -> None:
    api.fail_requests("pods/", 503)

    assert_connection_fails(api, MemberNotAsked, match="Kubernetes API")


def test_member_state_is_unknown_if_discovery_fails(api: FakeApiServer) -> None:
    api.fail_requests("/", 503)

    assert_connection_fails(api, MemberNotAsked, match="to discover its members")


def test_member_state_is_unknown_if_etcd_does_not_listen_on_localhost(api: FakeApiServer) -> None:
    api.add_flags("--listen-client-urls=http://10.1.0.7:2379")

    assert_connection_fails(api, MemberNotAsked, match="localhost")


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_member_is_not_reported_as_hung_if_the_port_forward_opened_late(
    api: FakeApiServer, monkeypatch: pytest.MonkeyPatch, scheme: str
) -> None:
    """The member had no time to respond, because opening the port-forward used up the dial timeout."""
    api.pods["etcd-0"]["status"]["conditions"] = [{"type": "Ready", "status": "True"}]
    times = chain([1.0], repeat(60.0))
    monkeypatch.setattr(port_forward, "time", SimpleNamespace(monotonic=lambda: next(times)))
    connector = GrpcEtcdConnector(api.etcd_section(dial_timeout="1s"), clock=SystemClock())

    with socket.create_server(("127.0.0.1", 0)) as silent_member:
        api.forwarded_ports["etcd-0"] = silent_member.getsockname()[1]
        with pytest.raises(MemberNotAsked), closing(connector.connect(URL.replace("http", scheme))) as member:
            member.status(deadline=3600)


def enable_tls(api: FakeApiServer) -> TlsFiles:
    """Mount trusted and untrusted certificates through a subPath and a projected volume. Return the server's files."""
    authority = create_authority(api.directory)
    other = create_authority(api.directory / "other")
    server = authority.issue("server")
    client = authority.issue("me", serves=False)
    untrusted = other.issue("root")
    api.put_secret("server", crt=server.certificate, key=server.key, ca=server.ca)
    api.put_secret(
        "clients",
        untrusted=untrusted.certificate,
        untrusted_key=untrusted.key,
        client=client.certificate,
        private_key=client.key,  # The key must be matched by its content, not by its name.
    )
    api.mount("/ca.pem", {"secret": {"secretName": "server"}}, subPath="ca")
    sources = [{"name": "clients"}, {"name": "server", "items": [{"key": "crt", "path": "own/tls.crt"}]}]
    api.mount("/tls", {"projected": {"sources": [{"secret": source} for source in sources]}})
    api.add_flags("--cert-file=/tls/own/tls.crt", "--trusted-ca-file=/ca.pem")
    api.add_flags("--advertise-client-urls=https://$(POD).etcd:2379")
    return server


@pytest.fixture
def secured_api(api: FakeApiServer) -> FakeApiServer:
    """An API server whose Secrets contain the TLS files and the password of etcd's root user."""
    enable_tls(api)
    api.put_secret("root", password=b"hunter2")
    return api


def add_root_password_variable(api: FakeApiServer) -> None:
    source = {"secretKeyRef": {"name": "root", "key": "password"}}
    api.container["env"].append({"name": "ETCD_ROOT_PASSWORD", "valueFrom": source})


def assert_tls_from_secrets(section: EtcdSection, *, certificate: str = "client", key: str = "private_key") -> None:
    assert str(section.cacert) == "secret/shop/server[ca]"
    assert str(section.cert) == f"secret/shop/clients[{certificate}]"
    assert str(section.key) == f"secret/shop/clients[{key}]"


def test_selects_a_client_certificate_that_the_members_trust(secured_api: FakeApiServer) -> None:
    section = StatefulSetMembers(secured_api.etcd_section()).section()

    assert_tls_from_secrets(section)
    assert section.password_file is None


def test_prefers_the_client_certificate_of_the_readiness_probe(secured_api: FakeApiServer) -> None:
    command = "etcdctl --cert /tls/untrusted --key=/tls/untrusted_key endpoint health"
    secured_api.container["readinessProbe"] = {"exec": {"command": ["sh", "-c", command]}}

    section = StatefulSetMembers(secured_api.etcd_section()).section()

    assert_tls_from_secrets(section, certificate="untrusted", key="untrusted_key")
    assert section.password_file is None


def test_reads_the_root_password_from_its_secret(secured_api: FakeApiServer) -> None:
    add_root_password_variable(secured_api)

    section = StatefulSetMembers(secured_api.etcd_section()).section()

    assert_tls_from_secrets(section)
    assert str(section.password_file) == "secret/shop/root[password]"


def test_configured_tls_files_take_precedence_over_secrets(secured_api: FakeApiServer) -> None:
    add_root_password_variable(secured_api)

    section = StatefulSetMembers(secured_api.etcd_section(cacert="/a", cert="/c", key="/k")).section()

    assert section.cacert == Path("/a")
    assert section.cert == Path("/c")
    assert section.key == Path("/k")
    assert section.password_file is None


def test_root_password_is_not_used_for_another_user(secured_api: FakeApiServer) -> None:
    add_root_password_variable(secured_api)

    section = StatefulSetMembers(secured_api.etcd_section(username="me")).section()

    assert_tls_from_secrets(section)
    assert section.password_file is None


def test_certificate_is_verified_against_the_host_name_of_the_member(api: FakeApiServer) -> None:
    def serve(connection: socket.socket) -> None:
        connection.recv(100)
        connection.sendall(b"settings")

    with listening(serve, tls=server_tls(enable_tls(api), "h2", verify_mode=ssl.CERT_REQUIRED)) as port:
        api.forwarded_ports["etcd-0"] = port
        connector = GrpcEtcdConnector(api.etcd_section(), clock=SystemClock())
        with closing(connector.connect(connector.endpoints[0])) as member, pytest.raises(EtcdError) as raised:
            member.status(deadline=3600)

    assert "is valid for localhost, 127.0.0.1, ::1, not etcd-0.etcd" in raised.value.message


def test_uses_pod_names_if_all_members_advertise_the_same_url(api: FakeApiServer) -> None:
    enable_tls(api)
    api.add_flags("--advertise-client-urls=https://localhost:2379", "--listen-client-urls=https://0.0.0.0:2479")

    section = StatefulSetMembers(api.etcd_section()).section()

    assert section.endpoints[2] == "https://etcd-2.etcd.shop.svc:2479"
    assert section.server_name == "localhost"


def test_follows_changes_and_keeps_the_last_state_while_the_api_is_unavailable(api: FakeApiServer) -> None:
    enable_tls(api)
    api.fail_requests("secrets/", 403)
    now = [0.0]
    members = StatefulSetMembers(api.etcd_section(), monotonic=lambda: now[0])
    with pytest.raises(ConfigError, match="Secret"):
        members.section()

    api.failures.clear()
    api.spec["replicas"] = 5
    now[0] += 60
    eventually(lambda: len(members.endpoints(lambda _url: ())) == 5)
    api.put_secret("server", ca=b"rotated")
    members.refresh()
    api.secrets.clear()
    members.refresh()
    api.fail_requests("/", 503)
    members.refresh()

    assert vars(members.section().cacert) == {"body": b"rotated"}
    assert str(members.section().key) == "secret/shop/clients[private_key]"
    assert StatefulSetMembers(api.etcd_section(endpoints=[URL])).section().endpoints == (URL,)
