"""Tests SSH connections, login failures and sudo against a real sshd."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.nodes.shell import SshShell
from etcd_dr.config.connections import SshSection
from etcd_dr.errors import Cancelled, NodeDenied, NodeFault, NodeUnreachable, ToolMissing
from real.peers.sshd import Sshd, SshdProgram, make_key

pytestmark = pytest.mark.suite("integration")

TIMEOUT_SECONDS = 60.0
Login = Callable[..., SshShell]


@pytest.fixture(scope="module")
def host(sshd_program: SshdProgram, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sshd]:
    """A server that prints a long greeting at login, as an `echo` in ~/.bashrc does."""
    directory = tmp_path_factory.mktemp("host")
    environment = {"PATH": f"{directory}:{os.environ['PATH']}", "HOME": str(directory)}
    with Sshd(directory, sshd_program, environment=environment, greeting="Welcome! " * 9000) as server:
        yield server


def install(host: Sshd, program: str, script: str) -> None:
    (host.directory / program).write_text(f"#!/bin/sh\n{script}\n")
    (host.directory / program).chmod(0o755)


@pytest.fixture
def login(host: Sshd) -> Iterator[Login]:
    """Open shells with `SshSection` overrides. By default, the host's sudo requires a password."""

    def open_shell(address: str = "127.0.0.1", switch: CancellationSwitch | None = None, **overrides: Any) -> SshShell:
        settings = SshSection(**{"config_file": host.client_config, **overrides})
        shell = SshShell("cp1", address=address, settings=settings, cancellation=switch or CancellationSwitch())
        return stack.enter_context(contextlib.closing(shell))

    install(host, "sudo", "echo 'sudo: a password is required' >&2; exit 1")
    (host.directory / "id").unlink(missing_ok=True)
    host.authorize(host.identity)
    with contextlib.ExitStack() as stack:
        yield open_shell


def count_logins(host: Sshd) -> int:
    return host.log.read_text().count("Accepted publickey")


def test_one_connection_passes_arguments_and_data_unchanged(host: Sshd, login: Login) -> None:
    """Arguments are not expanded, the greeting is not part of the output, and root does not use sudo."""
    arguments = ["it's", '"', "$(echo no) `id`", "a\nb", "-n", "", "*", "ü\\"]
    sent = os.urandom(3 << 20)
    received = list[bytes]()
    before = count_logins(host)
    shell = login()

    echoed = shell.run(
        'for word in "$@"; do printf "%s\\0" "$word"; done\n', *arguments, deadline=TIMEOUT_SECONDS
    ).output
    empty_output = shell.run("true\n", deadline=TIMEOUT_SECONDS).output
    shell.run("cat\n", deadline=TIMEOUT_SECONDS, feed=lambda write: write(sent), write=received.append)
    sockets = shell._socket_dir
    shell.close()

    assert echoed.decode().split("\0")[:-1] == arguments
    assert empty_output == b""
    assert b"".join(received) == sent
    assert count_logins(host) == before + 1
    assert sockets is not None
    assert not sockets.exists()


def test_command_failure_is_distinguished_from_a_timeout(login: Login) -> None:
    """A command can fail with ssh's own exit status 255, and even with its error message."""
    shell = login()

    for script in ("exit 255\n", "echo 'Connection closed by remote host' >&2; exit 255\n"):
        with pytest.raises(NodeFault):
            shell.run(script, deadline=TIMEOUT_SECONDS)
    with pytest.raises(NodeUnreachable, match="timed out waiting for a response"):
        shell.run("sleep 60\n", deadline=0.5)


def test_unauthorized_key_is_denied_with_a_command_to_try(host: Sshd, login: Login, tmp_path: Path) -> None:
    host.authorize(make_key(tmp_path / "other"))

    with pytest.raises(NodeDenied) as raised:
        login().run("true\n", deadline=TIMEOUT_SECONDS)

    assert "ssh" in raised.value.next_step


@pytest.mark.parametrize("is_known", [True, False], ids=["changed", "unknown"])
def test_changed_or_unknown_host_key_is_rejected(host: Sshd, login: Login, tmp_path: Path, is_known: bool) -> None:
    """Another machine may have the address, and only the user can decide to trust a new key."""
    known = tmp_path / "known_hosts"
    known.write_text(f"[127.0.0.1]:{host.port} {host.authorized.read_text()}" if is_known else "")

    with pytest.raises(NodeDenied, match="host key has changed" if is_known else "host key is unknown"):
        login(options=(f"UserKnownHostsFile={known}",)).run("true\n", deadline=TIMEOUT_SECONDS)


@pytest.mark.parametrize(
    "message",
    [
        pytest.param("sudo: interactive authentication is required", id="0.2.15"),
        pytest.param("sudo-rs: interactive authentication is required", id="0.2.5"),
    ],
)
def test_denial_by_sudo_rs_is_recognized(host: Sshd, login: Login, message: str) -> None:
    install(host, "sudo", f"echo '{message}' >&2; exit 1")

    with pytest.raises(NodeDenied):
        login(sudo="always").run("true\n", deadline=TIMEOUT_SECONDS)


def test_non_root_user_requires_passwordless_sudo(host: Sshd, login: Login) -> None:
    with pytest.raises(NodeDenied, match="sudo"):
        login(sudo="always").run("true\n", deadline=TIMEOUT_SECONDS)
    install(host, "id", "echo 1000")
    install(host, "sudo", 'test "$1 $2" = "-n --" || exit 1; shift 2; exec env VIA=sudo "$@"')

    assert login().run('echo "$VIA $1"\n', 'it\'s "me"', deadline=TIMEOUT_SECONDS).output == b'sudo it\'s "me"\n'


def test_jump_hosts_of_the_users_configuration_are_used(host: Sshd, login: Login, tmp_path: Path) -> None:
    config = tmp_path / "config"
    host_options = f"  HostName 127.0.0.1\n{host.client_options()}"
    before = count_logins(host)
    config.write_text(f"Host jump\n{host_options}Host far\n  ProxyJump jump\n{host_options}")

    assert login("far", config_file=config).run("echo there\n", deadline=TIMEOUT_SECONDS).output == b"there\n"
    assert count_logins(host) == before + 2


def test_closed_port_missing_client_and_cancellation_have_distinct_errors(login: Login) -> None:
    switch = CancellationSwitch()
    switch.cancel("SIGINT")

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(NodeUnreachable):
            login(options=(f"Port={closed.getsockname()[1]}",)).run("true\n", deadline=TIMEOUT_SECONDS)
    with pytest.raises(ToolMissing):
        login(program="/nonexistent/ssh").run("true\n", deadline=TIMEOUT_SECONDS)
    with pytest.raises(Cancelled):
        login(switch=switch).run("true\n", deadline=TIMEOUT_SECONDS)
