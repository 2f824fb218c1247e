"""Members of a StatefulSet, asked from outside their cluster: what the set tells, and what a way that fails means."""

from __future__ import annotations

import base64
import hashlib
import json
import socket
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
from websocket import ABNF, WebSocket, WebSocketException

from builders.command_line import CommandLine
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.kubernetes.members import StatefulSetMembers
from etcd_dr.adapters.member_probe import HttpMemberProbe
from etcd_dr.config.connections import EtcdInPods
from etcd_dr.errors import ConfigError, EtcdError, MemberNotAsked, MemberUnreachable
from fakes.etcd import FakeCluster
from fakes.etcd_section import authority_in
from fakes.loopback import Http, listening
from fakes.served_etcd import served
from fakes.statefulset import SetDocuments
from fakes.until import until
from rows import bend, rows
from unit.adapters.etcd.test_diagnosis import tls_server

URL = "http://etcd-0.etcd.shop.svc:2379"


class Api(SetDocuments):
    """The API server. A path with a word of `refuses` gets that status; `ports` are where each pod's forward leads."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory, self.sets = directory, {"etcd": self.document}
        self.secrets: dict[str, Any] = {}
        self.refuses: dict[str, tuple[int, str]] = {}
        self.ports: dict[str, int] = {}

    def refuse(self, word: str, status: int, message: str = "no") -> None:
        self.refuses[word] = status, message

    def add(self, *flags: str) -> None:
        self.container["command"] += flags

    def keep(self, secret: str, **files: Path | bytes) -> None:
        data = {key: file if isinstance(file, bytes) else file.read_bytes() for key, file in files.items()}
        self.secrets[secret] = {"data": {key: base64.b64encode(body).decode() for key, body in data.items()}}

    def mount(self, path: str, volume: Any, **more: str) -> None:
        self.container["volumeMounts"].append({"name": path, "mountPath": path, **more})
        self.template["spec"].setdefault("volumes", []).append({"name": path, **volume})

    def ready(self) -> None:
        self.pods["etcd-0"]["status"]["conditions"] = [{"type": "Ready", "status": "True"}]

    def crash(self) -> None:
        self.make_pod("etcd-0", waiting={"reason": "CrashLoopBackOff"})

    def said(self, **more: Any) -> EtcdInPods:
        pods = {"statefulset": "shop/etcd", "kubeconfig": self.directory / "kubeconfig"}
        return EtcdInPods.model_validate({"pods": pods, "dial_timeout": "1h", **more})

    def answer(self, path: str) -> tuple[int, Any]:
        for word, (status, message) in self.refuses.items():
            if word in path:
                return status, {"message": message}
        kinds = {"statefulsets": self.sets, "pods": self.pods, "secrets": self.secrets}
        kinds |= {"persistentvolumeclaims": self.claims, "persistentvolumes": self.volumes}
        *_, kind, name = path.removesuffix("/portforward").split("/")
        if name in kinds:
            return 200, {"items": list(kinds[name].values())}
        return (200, kinds[kind][name]) if name in kinds.get(kind, ()) else (404, {})


def forward(connection: socket.socket, port: int | None) -> None:
    """Carry a connection as the kubelet does, with containerd's words where nothing listens."""
    near = WebSocket()
    near.sock = connection

    def send(frame: bytes) -> None:
        connection.sendall(ABNF(1, opcode=ABNF.OPCODE_BINARY, mask_value=0, data=frame).format())

    def inwards() -> None:
        with suppress(OSError, WebSocketException):
            while (frame := near.recv_frame()).opcode != ABNF.OPCODE_CLOSE:
                far.sendall(frame.data[1:])
            far.shutdown(socket.SHUT_RDWR)

    with suppress(OSError):
        send(b"\0K\t"), send(b"\1K\t")
        if port is None:
            send(b"\1failed to connect to localhost:2379 inside namespace: connect: connection refused")
            return
        with socket.create_connection(("127.0.0.1", port)) as far:
            Thread(target=inwards, daemon=True).start()
            while piece := far.recv(1 << 16):
                send(b"\0" + piece)
        connection.sendall(b"\x88\0")


@pytest.fixture
def api(tmp_path: Path) -> Iterator[Api]:
    def answer(request: Http) -> None:
        status, document = api.answer(path := request.path.partition("?")[0])
        if status == 200 and (key := request.headers["Sec-WebSocket-Key"]):
            proof = hashlib.sha1(f"{key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11".encode()).digest()
            upgrade = {"Upgrade": "websocket", "Connection": "upgrade", "Sec-WebSocket-Protocol": "v4.channel.k8s.io"}
            request.reply(101, upgrade | {"Sec-WebSocket-Accept": base64.b64encode(proof).decode()}, b"")
            forward(request.connection, api.ports.get(path.split("/")[-2]))
            request.close_connection = True
        else:
            request.reply(status, {"Connection": "close"}, json.dumps(document).encode())

    api = Api(tmp_path)
    with listening(partial(Http, answer)) as port:
        named = {"cluster": {"server": f"http://127.0.0.1:{port}"}, "context": {"cluster": "c"}}
        config = {f"{kind}s": [{"name": "c", kind: said}] for kind, said in named.items()}
        (tmp_path / "kubeconfig").write_text(json.dumps(config | {"current-context": "c", "users": []}))
        yield api


def test_commands_need_the_name_alone_and_a_way_that_is_denied_is_no_lost_quorum(api: Api, tmp_path: Path) -> None:
    cli, cluster = CommandLine(tmp_path), FakeCluster.of_three(database=b"")
    words = ["--statefulset", "shop/etcd", "--pods-kubeconfig", tmp_path / "kubeconfig", "--dial-timeout", "1m"]
    with served(cluster):
        api.ports = {f"etcd-{n}": int(each.endpoint.rpartition(":")[2]) for n, each in enumerate(cluster.members)}
        members = cli("members", *words, "-o", "json").document["members"]
        api.refuse("portforward", 403)
        denied = cli("health", *words)
    wrong = cli("members", *words, "--statefulset", "shop/etdc")

    assert [(each["endpoint"], each["answers"]) for each in members] == [(URL.replace("0", n), True) for n in "012"]
    assert all(said in denied.out for said in ("cannot", "pods/portforward", "health --statefulset shop/etcd"))
    assert (wrong.status, "StatefulSets in this cluster: shop/etcd\n" in wrong.err) == (ConfigError.exit_status, True)


BACKEND = "refuse portforward 500 'error dialing backend'"
FAILURES = {
    "nothing listens": ("", MemberUnreachable, "refused"),
    "pod etcd-0 not found": ("pods.pop etcd-0", MemberUnreachable, "pod etcd-0 not found"),
    "a pod behind the gate": ("hold; make_pod etcd-0", MemberUnreachable, "gate"),
    "etcd crashes": ("crash", MemberUnreachable, "CrashLoopBackOff"),
    "the set is scaled to 0": ("spec.update replicas=0; pods.clear", MemberUnreachable, "pod etcd-0 not found"),
    "the set is scaled down": (
        "spec.update replicas=1 ordinals=\"{'start':1}\"; pods.clear",
        MemberUnreachable,
        "pod etcd-0 not found",
    ),
    "only its volumes are left": ("sets.clear; pods.clear; claims.clear", MemberUnreachable, "pod etcd-0 not found"),
    "its node is gone": (BACKEND, MemberUnreachable, "node-0"),
    "the API's way to a node that is well": (f"ready; {BACKEND}", MemberNotAsked, "node-0"),
    "the API fails": ("refuse pods/ 503", MemberNotAsked, "Kubernetes API"),
    "it fails from the start": ("refuse / 503", MemberNotAsked, "to discover its members"),
    "etcd does not listen at localhost": ("add --listen-client-urls=http://10.1.0.7:2379", MemberNotAsked, "localhost"),
}


@rows("orders, kind, said", FAILURES)
def test_only_what_is_known_of_the_pod_counts_against_it(api: Api, orders: str, kind: Any, said: str) -> None:
    section, clock = bend(api, orders).said(), SystemClock()

    with (
        pytest.raises(EtcdError, match=said) as raised,
        closing(GrpcEtcdConnector(section, clock=clock).connect(URL)) as member,
    ):
        member.status(deadline=3600)

    assert type(raised.value) is kind
    assert HttpMemberProbe(section, clock=clock).probe_http(URL, deadline=3600).live.failure_code == kind.code


def with_tls(api: Api) -> Any:
    """Mount an authority's certificates in every way there is, beside some that do not fit."""
    authority, other = authority_in(api.directory), authority_in(api.directory / "other")
    server, client, alien = authority.issue("server"), authority.issue("me", serves=False), other.issue("root")
    api.keep("server", crt=server.certificate, key=server.key, ca=server.ca)
    api.keep("clients", alien=alien.certificate, alien_key=alien.key, client=client.certificate, its_key=client.key)
    api.mount("/ca.pem", {"secret": {"secretName": "server"}}, subPath="ca")
    sources = [{"name": "clients"}, {"name": "server", "items": [{"key": "crt", "path": "own/tls.crt"}]}]
    api.mount("/tls", {"projected": {"sources": [{"secret": each} for each in sources]}})
    api.add("--cert-file=/tls/own/tls.crt", "--trusted-ca-file=/ca.pem")
    api.add("--advertise-client-urls=https://$(POD).etcd:2379")
    return server


ROOT = {"name": "ETCD_ROOT_PASSWORD", "valueFrom": {"secretKeyRef": {"name": "root", "key": "word"}}}
PROBE = {"exec": {"command": ["sh", "-c", "etcdctl --cert /tls/alien --key=/tls/alien_key endpoint health"]}}
CREDENTIALS = {
    "one that the members trust": ({}, {}, "server[ca] clients[client] clients[its_key] None"),
    "the probe's": ({"readinessProbe": PROBE}, {}, "server[ca] clients[alien] clients[alien_key] None"),
    "root's password": ({"env": [ROOT]}, {}, "server[ca] clients[client] clients[its_key] root[word]"),
    "a person's own": ({"env": [ROOT]}, {"cacert": "/a", "cert": "/c", "key": "/k"}, "/a /c /k None"),
    "another user": ({"env": [ROOT]}, {"username": "me"}, "server[ca] clients[client] clients[its_key] None"),
}


@rows("container, said, files", CREDENTIALS)
def test_secrets_give_what_was_not_said(api: Api, container: Any, said: Any, files: str) -> None:
    with_tls(api)
    api.keep("root", word=b"hunter2")
    api.container.update(container, env=api.container["env"] + container.get("env", []))

    found = StatefulSetMembers(api.said(**said)).section()

    assert f"{found.cacert} {found.cert} {found.key} {found.password_file}".replace("secret/shop/", "") == files


def test_certificate_is_checked_against_the_members_own_name(api: Api) -> None:
    with listening(tls_server(with_tls(api), "h2")) as api.ports["etcd-0"]:
        connector = GrpcEtcdConnector(api.said(), clock=SystemClock())
        with closing(connector.connect(connector.endpoints[0])) as member, pytest.raises(EtcdError) as raised:
            member.status(deadline=3600)

    assert "is valid for localhost, 127.0.0.1, ::1, not etcd-0.etcd" in raised.value.message


def test_service_that_all_advertise_gives_way_to_the_pods_names(api: Api) -> None:
    with_tls(api)
    api.add("--advertise-client-urls=https://localhost:2379", "--listen-client-urls=https://0.0.0.0:2479")

    found = StatefulSetMembers(api.said()).section()

    assert (found.endpoints[2], found.server_name) == ("https://etcd-2.etcd.shop.svc:2479", "localhost")


def test_set_is_followed_and_what_was_known_holds_while_the_api_is_away(api: Api) -> None:
    with_tls(api)
    api.refuse("secrets/", 403)
    now = [0.0]
    members = StatefulSetMembers(api.said(), monotonic=lambda: now[0])
    with pytest.raises(ConfigError, match="Secret"):
        members.section()

    bend(api, "refuses.clear; spec.update replicas=5")
    now[0] += 60
    until(lambda: len(members.endpoints) == 5)
    api.keep("server", ca=b"rotated")
    members.refresh()
    api.secrets.clear()
    members.refresh()
    api.refuse("/", 503)
    members.refresh()

    assert vars(members.section().cacert) == {"body": b"rotated"}
    assert str(members.section().key) == "secret/shop/clients[its_key]"
    assert StatefulSetMembers(api.said(endpoints=[URL])).section().endpoints == (URL,)
