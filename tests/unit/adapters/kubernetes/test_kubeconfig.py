"""The client authenticates as kubectl does with the same kubeconfig, or fails without sending a request."""

from __future__ import annotations

import json
import warnings
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import yaml
from urllib3.exceptions import InsecureRequestWarning

from etcd_dr.adapters.kubernetes.login import Impersonation, open_api
from etcd_dr.errors import ApiDenied, ConfigError

from .scripted_server import ScriptedServer

PLUGIN_VERSION = "client.authentication.k8s.io/v1beta1"
IDENTITY_HEADER_PREFIXES = ("authorization", "impersonate")
JANE = {"token": "t1", "as": "jane"}
JANE_HEADERS = {"authorization": "Bearer t1", "impersonate-user": "jane"}
INVALID_KUBECONFIGS = [
    *(b"", b"nonsense", b"[a, list]", b"\xff\xfe\x00", b"a: [", b"apiVersion: v1\nkind: Config\nclusters: []\n"),
    b"current-context: a\ncontexts: [{name: a, context: 7}]\nclusters: []\nusers: []\n",
    b"current-context: a\ncontexts: 7\nclusters: []\nusers: []\n",
]


class Kubeconfigs:
    """Builds kubeconfig files for one server."""

    def __init__(self, directory: Path, server_url: str) -> None:
        self.directory = directory
        self._server_url = server_url

    def build(self, user: dict[str, Any], name: str = "test", cluster: Any = None, **context: str) -> dict[str, Any]:
        """Return a kubeconfig whose cluster, user and context have the same name."""
        return {
            "current-context": name,
            "clusters": [{"name": name, "cluster": cluster or {"server": self._server_url}}],
            "users": [{"name": name, "user": user}],
            "contexts": [{"name": name, "context": {"cluster": name, "user": name, **context}}],
        }

    def write(self, content: dict[str, Any], name: str = "config") -> Path:
        (self.directory / name).write_text(yaml.safe_dump({"apiVersion": "v1", "kind": "Config", **content}))
        return self.directory / name

    def write_with_plugin(self, content: str) -> Path:
        """Write a kubeconfig whose credential plug-in is a shell script named `login`."""
        script = self.directory / "login"
        script.write_text(f"#!/bin/sh\n{content}\n")
        script.chmod(0o755)
        return self.write(self.build({"exec": {"apiVersion": PLUGIN_VERSION, "command": str(script)}}))


@pytest.fixture
def server() -> Iterator[ScriptedServer]:
    with ScriptedServer() as server:
        yield server


@pytest.fixture
def kubeconfigs(tmp_path: Path, server: ScriptedServer) -> Kubeconfigs:
    return Kubeconfigs(tmp_path, server.url)


def last_identity_headers(server: ScriptedServer) -> dict[str, str]:
    headers = server.requests[-1].headers
    names = [name for name in headers if name.lower().startswith(IDENTITY_HEADER_PREFIXES)]
    return {name.lower(): ", ".join(headers.get_all(name)) for name in names}


def sent_identity_headers(server: ScriptedServer, kubeconfig: Path | str, **options: Any) -> dict[str, str]:
    """Send a request with the kubeconfig, and return its authorization and impersonation headers."""
    with closing(open_api(kubeconfig=Path(kubeconfig), **options)) as api:
        api.get("/version")
    return last_identity_headers(server)


@pytest.mark.parametrize("content", INVALID_KUBECONFIGS)
def test_invalid_kubeconfig_is_reported_with_its_path(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "kubeconfig").write_bytes(content)

    with pytest.raises(ConfigError) as caught:
        open_api(kubeconfig=tmp_path / "kubeconfig")

    assert str(tmp_path / "kubeconfig") in caught.value.subject
    assert "kubernetes.kubeconfig" in caught.value.next_step


@pytest.mark.parametrize("name", ["none", None])
def test_fails_outside_a_pod_without_a_kubeconfig(tmp_path: Path, name: str | None) -> None:
    with pytest.raises(ConfigError):
        open_api(kubeconfig=name and tmp_path / name)


def test_insecure_skip_tls_verify_suppresses_the_warning_for_each_request(
    server: ScriptedServer, kubeconfigs: Kubeconfigs
) -> None:
    cluster = {"server": server.url.replace("http", "https"), "insecure-skip-tls-verify": True}

    with warnings.catch_warnings(record=True) as recorded_warnings:
        warnings.simplefilter("always")
        open_api(kubeconfig=kubeconfigs.write(kubeconfigs.build({}, cluster=cluster))).close()
        warnings.warn("unverified", InsecureRequestWarning, stacklevel=1)

    assert not recorded_warnings


def test_impersonates_the_user_from_the_options_or_else_from_the_kubeconfig(
    server: ScriptedServer, kubeconfigs: Kubeconfigs
) -> None:
    """Without the impersonation headers, requests would have all of the caller's own permissions."""
    extra = {"example.com/Reason": ["drill", "test"], "scopes": ["view"]}
    file = kubeconfigs.write(
        kubeconfigs.build(JANE | {"as-groups": ["ops", "dev"], "as-uid": "u7", "as-user-extra": extra})
    )
    impersonation = {
        "uid": "u7",
        "group": "ops, dev",
        "extra-example.com%2freason": "drill, test",
        "extra-scopes": "view",
    }

    assert sent_identity_headers(server, file) == JANE_HEADERS | {
        f"impersonate-{name}": value for name, value in impersonation.items()
    }
    assert sent_identity_headers(server, file, impersonates=Impersonation("joe")) == JANE_HEADERS | {
        "impersonate-user": "joe"
    }
    assert sent_identity_headers(server, kubeconfigs.write(kubeconfigs.build({"token": "t1"}))) == {
        "authorization": "Bearer t1"
    }


def test_first_kubeconfig_in_a_list_takes_precedence(server: ScriptedServer, kubeconfigs: Kubeconfigs) -> None:
    """This applies to the current context, and to entries with the same name."""
    other = {"server": f"{server.url}/other"}
    first = kubeconfigs.write(kubeconfigs.build(JANE, name="one", namespace="shop"), "first")
    second = kubeconfigs.write(kubeconfigs.build({"token": "t2"}, name="two", cluster=other), "second")
    third = kubeconfigs.write(kubeconfigs.build({"token": "t3"}, name="one", cluster=other), "third")

    path_list = f"{first}:{kubeconfigs.directory / 'missing'}::{second}:{third}"

    with closing(open_api(kubeconfig=Path(path_list))) as api:
        api.get("/version")

    assert last_identity_headers(server) == JANE_HEADERS
    assert server.calls == ["GET /version"]
    assert api.cluster == "one"
    assert api.namespace == "shop"


def test_reads_users_from_a_windows_formatted_file_in_the_home_directory(
    server: ScriptedServer, kubeconfigs: Kubeconfigs, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The shell may leave the tilde in the second path of a list unexpanded."""
    monkeypatch.setenv("HOME", str(kubeconfigs.directory))
    config = kubeconfigs.build(JANE)
    clusters_file = kubeconfigs.write({**config, "users": []}, "clusters")
    users_file = kubeconfigs.write({"users": config["users"]}, "users")
    users_file.write_bytes(b"\xef\xbb\xbf" + users_file.read_bytes().replace(b"\n", b"\r\n"))

    assert sent_identity_headers(server, f"{clusters_file}:~/users", context="test") == JANE_HEADERS


def test_uses_the_token_from_a_credential_plugin(server: ScriptedServer, kubeconfigs: Kubeconfigs) -> None:
    credential = json.dumps({"apiVersion": PLUGIN_VERSION, "kind": "ExecCredential", "status": {"token": "t1"}})

    assert sent_identity_headers(server, kubeconfigs.write_with_plugin(f"echo '{credential}'")) == {
        "authorization": "Bearer t1"
    }


@pytest.mark.parametrize("content", ["echo no >&2; exit 1", "echo nonsense", "echo '{}'", "true", "rm $0; exit 127"])
def test_reports_a_credential_plugin_that_returns_no_credentials(
    server: ScriptedServer, kubeconfigs: Kubeconfigs, content: str
) -> None:
    """The client library would continue anonymously, which causes a misleading permission error."""
    with pytest.raises(ApiDenied, match=str(kubeconfigs.directory / "login")) as caught:
        open_api(kubeconfig=kubeconfigs.write_with_plugin(content))

    assert "kubectl auth whoami" in caught.value.next_step
    assert server.requests == []


def test_reports_a_credential_plugin_that_is_not_installed(kubeconfigs: Kubeconfigs) -> None:
    user = {"exec": {"apiVersion": PLUGIN_VERSION, "command": "missing-kubelogin"}}

    with pytest.raises(ApiDenied, match="missing-kubelogin"):
        open_api(kubeconfig=kubeconfigs.write(kubeconfigs.build(user)))
