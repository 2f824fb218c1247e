"""Every way in which a real sshd does not let us in, or sudo does not let us act, told apart."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.platforms.shell import SshShell
from etcd_dr.config.connections import SshSection
from etcd_dr.errors import Cancelled, NodeDenied, NodeFault, NodeUnreachable, ToolMissing
from real.peers.sshd import Sshd, SshdProgram, make_key

SECONDS = 60.0
Login = Callable[..., SshShell]


@pytest.fixture(scope="module")
def host(sshd_program: SshdProgram, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sshd]:
    """One server, whose logins greet at length: many have an `echo` in ~/.bashrc."""
    directory = tmp_path_factory.mktemp("host")
    environment = {"PATH": f"{directory}:{os.environ['PATH']}", "HOME": str(directory)}
    with Sshd(directory, sshd_program, environment=environment, greeting="Welcome! " * 9000) as server:
        yield server


def install(host: Sshd, program: str, script: str) -> None:
    (host.directory / program).write_text(f"#!/bin/sh\n{script}\n")
    (host.directory / program).chmod(0o755)


@pytest.fixture
def login(host: Sshd) -> Iterator[Login]:
    """Make shells with these fields of `SshSection`. At first, sudo asks for a password there."""

    def open_shell(address: str = "127.0.0.1", switch: CancellationSwitch | None = None, **changes: Any) -> SshShell:
        settings = SshSection(**{"config_file": host.client_config, **changes})
        shell = SshShell("cp1", address=address, settings=settings, cancellation=switch or CancellationSwitch())
        return stack.enter_context(contextlib.closing(shell))

    install(host, "sudo", "echo 'sudo: a password is required' >&2; exit 1")
    (host.directory / "id").unlink(missing_ok=True)
    host.authorize(host.identity)
    with contextlib.ExitStack() as stack:
        yield open_shell


def logins(host: Sshd) -> int:
    return host.log.read_text().count("Accepted publickey")


def test_one_connection_carries_words_and_bytes_unchanged_and_ends_with_the_shell(host: Sshd, login: Login) -> None:
    """No shell acts on a name, the greeting is no output, and root needs no sudo."""
    words = ["it's", '"', "$(echo no) `id`", "a\nb", "-n", "", "*", "ü\\"]
    sent, received, before, shell = os.urandom(3 << 20), list[bytes](), logins(host), login()

    echoed = shell.run('for word in "$@"; do printf "%s\\0" "$word"; done\n', *words, deadline=SECONDS).output
    silent = shell.run("true\n", deadline=SECONDS).output
    shell.run("cat\n", deadline=SECONDS, feed=lambda write: write(sent), write=received.append)
    sockets = shell._socket_dir
    shell.close()

    assert (echoed.decode().split("\0")[:-1], silent) == (words, b"")
    assert b"".join(received) == sent
    assert logins(host) == before + 1
    assert sockets is not None
    assert not sockets.exists()


def test_failure_of_a_command_is_no_failure_of_the_connection_but_its_silence_is(login: Login) -> None:
    """Not even where it ends with ssh's own status 255, or with its words."""
    shell = login()

    for script in ("exit 255\n", "echo 'Connection closed by remote host' >&2; exit 255\n"):
        with pytest.raises(NodeFault):
            shell.run(script, deadline=SECONDS)
    with pytest.raises(NodeUnreachable, match="timed out waiting for a response"):
        shell.run("sleep 60\n", deadline=0.5)


def test_key_that_is_not_let_in_is_denied_with_a_command_to_try(host: Sshd, login: Login, tmp_path: Path) -> None:
    host.authorize(make_key(tmp_path / "other"))

    with pytest.raises(NodeDenied) as raised:
        login().run("true\n", deadline=SECONDS)

    assert "ssh" in raised.value.next_step


@pytest.mark.parametrize("is_known", [True, False], ids=["changed", "unknown"])
def test_other_host_key_is_never_accepted(host: Sshd, login: Login, tmp_path: Path, is_known: bool) -> None:
    """Somebody else may answer at that address, and trust on first use is the user's to give."""
    known = tmp_path / "known_hosts"
    known.write_text(f"[127.0.0.1]:{host.port} {host.authorized.read_text()}" if is_known else "")

    with pytest.raises(NodeDenied, match="host key has changed" if is_known else "host key is unknown"):
        login(options=(f"UserKnownHostsFile={known}",)).run("true\n", deadline=SECONDS)


def test_login_that_is_not_root_goes_through_a_sudo_that_asks_for_no_password(host: Sshd, login: Login) -> None:
    with pytest.raises(NodeDenied, match="sudo"):
        login(sudo="always").run("true\n", deadline=SECONDS)
    install(host, "id", "echo 1000")
    install(host, "sudo", 'test "$1 $2" = "-n --" || exit 1; shift 2; exec env VIA=sudo "$@"')

    assert login().run('echo "$VIA $1"\n', 'it\'s "me"', deadline=SECONDS).output == b'sudo it\'s "me"\n'


def test_jump_hosts_of_the_users_configuration_are_used(host: Sshd, login: Login, tmp_path: Path) -> None:
    config, here, before = tmp_path / "config", f"  HostName 127.0.0.1\n{host.client_options()}", logins(host)
    config.write_text(f"Host jump\n{here}Host far\n  ProxyJump jump\n{here}")

    assert login("far", config_file=config).run("echo there\n", deadline=SECONDS).output == b"there\n"
    assert logins(host) == before + 2


def test_closed_port_missing_client_and_wish_to_stop_are_told_apart(login: Login) -> None:
    switch = CancellationSwitch()
    switch.cancel("SIGINT")

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(NodeUnreachable):
            login(options=(f"Port={closed.getsockname()[1]}",)).run("true\n", deadline=SECONDS)
    with pytest.raises(ToolMissing):
        login(program="/nonexistent/ssh").run("true\n", deadline=SECONDS)
    with pytest.raises(Cancelled):
        login(switch=switch).run("true\n", deadline=SECONDS)
