"""Whom the server sees behind a kubeconfig: what kubectl would be with the same file, or nobody at all."""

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

VERSION = "client.authentication.k8s.io/v1beta1"
WHO = ("authorization", "impersonate")
JANE = {"token": "t1", "as": "jane"}
AS_JANE = {"authorization": "Bearer t1", "impersonate-user": "jane"}
NO_KUBECONFIGS = [
    *(b"", b"nonsense", b"[a, list]", b"\xff\xfe\x00", b"a: [", b"apiVersion: v1\nkind: Config\nclusters: []\n"),
    b"current-context: a\ncontexts: [{name: a, context: 7}]\nclusters: []\nusers: []\n",
    b"current-context: a\ncontexts: 7\nclusters: []\nusers: []\n",
]


class Desk(ScriptedServer):
    """A server, and a directory for the files that lead to it."""

    directory: Path

    def config(self, user: dict[str, Any], name: str = "test", cluster: Any = None, **context: str) -> dict[str, Any]:
        """Return a kubeconfig whose cluster, user and context have one name."""
        return {
            "current-context": name,
            "clusters": [{"name": name, "cluster": cluster or {"server": self.url}}],
            "users": [{"name": name, "user": user}],
            "contexts": [{"name": name, "context": {"cluster": name, "user": name, **context}}],
        }

    def write(self, content: dict[str, Any], name: str = "config") -> Path:
        (self.directory / name).write_text(yaml.safe_dump({"apiVersion": "v1", "kind": "Config", **content}))
        return self.directory / name

    def plugin(self, content: str) -> Path:
        """Return a kubeconfig whose credentials come from the script `login`."""
        script = self.directory / "login"
        script.write_text(f"#!/bin/sh\n{content}\n")
        script.chmod(0o755)
        return self.write(self.config({"exec": {"apiVersion": VERSION, "command": str(script)}}))

    def seen(self, path: Path | str, **more: Any) -> dict[str, str]:
        """Return what one request says of who sends it."""
        with closing(open_api(kubeconfig=Path(path), **more)) as self.opened:
            self.opened.get("/version")
        sent = self.heard[-1].headers
        return {name.lower(): ", ".join(sent.get_all(name)) for name in sent if name.lower().startswith(WHO)}


@pytest.fixture
def desk(tmp_path: Path) -> Iterator[Desk]:
    with Desk() as made:
        made.directory = tmp_path
        yield made


@pytest.mark.parametrize("content", NO_KUBECONFIGS)
def test_file_that_is_no_kubeconfig_is_named_whatever_the_library_trips_over(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "kubeconfig").write_bytes(content)

    with pytest.raises(ConfigError) as caught:
        open_api(kubeconfig=tmp_path / "kubeconfig")

    assert str(tmp_path / "kubeconfig") in caught.value.subject
    assert "kubernetes.kubeconfig" in caught.value.next_step


@pytest.mark.parametrize("name", ["none", None])
def test_without_a_file_and_a_pod_the_operator_says_so_at_its_start(tmp_path: Path, name: str | None) -> None:
    with pytest.raises(ConfigError):
        open_api(kubeconfig=name and tmp_path / name)


def test_server_that_is_not_checked_is_no_news_with_every_request(desk: Desk) -> None:
    cluster = {"server": desk.url.replace("http", "https"), "insecure-skip-tls-verify": True}

    with warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always")
        open_api(kubeconfig=desk.write(desk.config({}, cluster=cluster))).close()
        warnings.warn("unverified", InsecureRequestWarning, stacklevel=1)

    assert not told


def test_person_acts_as_whom_they_name_now_or_the_file_names_and_as_nobody_else(desk: Desk) -> None:
    """Without the headers they would act with all of their own rights."""
    extra = {"example.com/Reason": ["drill", "test"], "scopes": ["view"]}
    file = desk.write(desk.config(JANE | {"as-groups": ["ops", "dev"], "as-uid": "u7", "as-user-extra": extra}))
    more = {"uid": "u7", "group": "ops, dev", "extra-example.com%2freason": "drill, test", "extra-scopes": "view"}

    assert desk.seen(file) == AS_JANE | {f"impersonate-{name}": value for name, value in more.items()}
    assert desk.seen(file, impersonates=Impersonation("joe")) == AS_JANE | {"impersonate-user": "joe"}
    assert desk.seen(desk.write(desk.config({"token": "t1"}))) == {"authorization": "Bearer t1"}


def test_of_several_files_the_first_one_counts(desk: Desk) -> None:
    """Its current context, and its user where both have one of that name."""
    other = {"server": f"{desk.url}/other"}
    first = desk.write(desk.config(JANE, name="one", namespace="shop"), "first")
    second = desk.write(desk.config({"token": "t2"}, name="two", cluster=other), "second")
    third = desk.write(desk.config({"token": "t3"}, name="one", cluster=other), "third")

    assert desk.seen(f"{first}:{desk.directory / 'gone'}::{second}:{third}") == AS_JANE
    assert (desk.calls, desk.opened.cluster, desk.opened.namespace) == (["GET /version"], "one", "shop")


def test_user_may_lie_in_a_file_from_windows_below_the_home(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """No shell has replaced the tilde of a second file."""
    monkeypatch.setenv("HOME", str(desk.directory))
    whole = desk.config(JANE)
    places, people = desk.write({**whole, "users": []}, "places"), desk.write({"users": whole["users"]}, "people")
    people.write_bytes(b"\xef\xbb\xbf" + people.read_bytes().replace(b"\n", b"\r\n"))

    assert desk.seen(f"{places}:~/people", context="test") == AS_JANE


def test_login_plugin_gives_the_credentials(desk: Desk) -> None:
    credential = json.dumps({"apiVersion": VERSION, "kind": "ExecCredential", "status": {"token": "t1"}})

    assert desk.seen(desk.plugin(f"echo '{credential}'")) == {"authorization": "Bearer t1"}


@pytest.mark.parametrize("content", ["echo no >&2; exit 1", "echo nonsense", "echo '{}'", "true", "rm $0; exit 127"])
def test_login_plugin_without_credentials_ends_with_its_name(desk: Desk, content: str) -> None:
    """The library would go on as nobody, and the person would be told that nobody may read anything."""
    with pytest.raises(ApiDenied, match=str(desk.directory / "login")) as caught:
        open_api(kubeconfig=desk.plugin(content))

    assert "kubectl auth whoami" in caught.value.next_step
    assert desk.heard == []


def test_login_plugin_that_is_not_installed_is_named(desk: Desk) -> None:
    user = {"exec": {"apiVersion": VERSION, "command": "kubelogin-that-nobody-has"}}

    with pytest.raises(ApiDenied, match="kubelogin-that-nobody-has"):
        open_api(kubeconfig=desk.write(desk.config(user)))
