"""Following a start command to etcd. The results are compared with what real shells pass to a stand-in for etcd."""

from __future__ import annotations

import shutil
import socket
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.etcd_settings import READ_CONFIG
from etcd_dr.adapters.nodes.inspection import NodeProbe
from etcd_dr.adapters.nodes.launch.node_host import NodeHost
from etcd_dr.adapters.nodes.launch.settings import EtcdStart, find_join_settings, resolve_start
from etcd_dr.adapters.nodes.launch.trace import trace
from etcd_dr.adapters.nodes.launch.values import LaunchCommand, Untraceable
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession

# Prints its working directory, its arguments and its ETCD_* variables.
STAND_IN = r"""#!/bin/sh
printf '%s\0' "$(pwd -P)" "$@" --end-- >> {report}
env -0 | grep -z '^ETCD_' >> {report}
"""
FILES = {
    "plain.env": "ETCD_DATA_DIR=/from/file\nOPTIONS='--name a --debug'\n",
    "exported.env": '# comment\nexport ETCD_DATA_DIR="/from file" ETCD_NAME=b\nreturn\nETCD_NAME=unreachable\n',
    "directory.txt": "/from/text\n",
    "forward.sh": '#!/bin/sh\nulimit -c 0\nexec etcd --name=first "$@"\n',
    "override.sh": "#!/usr/bin/env bash\nset -euo pipefail\nexport ETCD_DATA_DIR=/script\netcd\n",
    "relative.sh": '#!/bin/sh -e\ncd "$(dirname "$0")/sub"\nexec etcd --data-dir="$PWD/data"\n',
    "launcher.py": "#!/usr/bin/python3\n",
}
POSIX_SCRIPTS = [
    "etcd",
    "exec etcd --data-dir=/a",
    "GOMAXPROCS=$(nproc) etcd --data-dir /a",
    "ETCD_DATA_DIR=/a etcd",
    "ETCD_DATA_DIR=/a exec etcd",
    "ETCD_DATA_DIR=/a; etcd",
    "ETCD_NAME=unexported; etcd",
    "ETCD_NAME=a true; etcd",
    "export ETCD_NAME=$SPACED; etcd",
    "ETCD_NAME=a; export ETCD_NAME; etcd",
    "unset ETCD_DATA_DIR; etcd",
    "D=/new etcd --data-dir=$D",
    'etcd --name="${ETCD_NAME}" --data-dir="${ETCD_DATA_DIR}"',
    'etcd $SPACED "$SPACED" x$SPACED"y" $EMPTY "$EMPTY" \'\'',
    "etcd '--data-dir=/a b' \"--name=it's\" --x=\\$D '$D' \"\\$D \\n\" a\\ b $ a#b # comment",
    "etcd --listen-peer-urls=http://[::1]:2380 \\\n  --name=a",
    'etcd ${UNSET:-/a b} "${EMPTY:-/a b}" "${EMPTY-x}" ${D:+--wal-dir "$D/a b"} ${UNSET:+x} ${D:?}',
    ': "${UNSET:=/a}"; etcd --data-dir=$UNSET',
    'etcd "$0" "$@" "$*" $# $1',
    'set -- --name a "$@"; shift; etcd "$@"',
    "cd sub && etcd --data-dir=data",
    "cd sub; cd ..; etcd",
    "(cd sub; export ETCD_NAME=a); etcd",
    "{ cd sub; export ETCD_NAME=a; }; etcd",
    ". ./plain.env; etcd $OPTIONS",
    ". ./exported.env && exec etcd",
    "unset ETCD_DATA_DIR; . ./plain.env; etcd",
    "unset ETCD_DATA_DIR; set -a; . ./plain.env; set +a; ETCD_NAME=a; etcd",
    "[ -f ./exported.env ] && . ./exported.env; [ -f ./missing ] && . ./missing; etcd",
    'if [ -z "$D" ]; then A=1; elif [ "$D" != /d ]; then A=2; else A=3; fi; etcd $A',
    "if ! test -f ./missing; then A=1; fi; false || B=2; true || C=3; etcd $A $B $C",
    'case $1 in a|b) A=1 ;; --fir*) A=2 ;; *) A=3 ;; esac; etcd "$A"',
    'for name in a b c; do [ $name = b ] && continue; A="$A --$name"; done; etcd $A',
    'start() { local D=/local; A=$D; etcd --data-dir="$1" "$D"; }; start /a',
    'f() { local D=/local; A=$D; return; A=no; }; f; etcd "$D" "$A" "$@"',
    "eval \"etcd $SPACED 'c d'\"",
    "etcd --data-dir=$(cat directory.txt) --name=`hostname`",
    "etcd 2>&1 >/dev/null | cat",
    "etcd --name=a & wait",
    "mkdir -p sub || exit 1; cat >/dev/null <<END\netcd --data-dir=/wrong\nEND\netcd",
    "etcd --version >/dev/null; : > report; etcd --name=a",
    "env ETCD_NAME=a etcd",
    "env -u ETCD_DATA_DIR -C sub etcd",
    'env -i PATH="$PATH" ETCD_NAME=a etcd',
    "nice -n 5 ionice -c3 nohup timeout 60 stdbuf -oL etcd --name=a",
    "nice -5 setsid -w flock -n lock etcd",
    "command etcd --name=a",
    "sh -ec 'exec etcd \"$@\" $D' sh --name=a",
    "./forward.sh --name=second",
    "sh forward.sh --name=second",
    "./override.sh --data-dir=/dropped",
    '"$PWD/relative.sh"',
]
BASH_SCRIPTS = [
    "source ./exported.env; etcd --name=$HOSTNAME",
    'ARGS=(--name "a b" # comment\n $SPACED); ARGS+=(--debug); etcd "${ARGS[@]}" "${ARGS[*]}" $ARGS',
    'A=a; A+=b; declare -x ETCD_NAME="$A"; etcd',
    "if [[ -n $UNSET ]]; then A=1; fi; [[ $SPACED == 'a b' ]] && B=2; etcd $A $B",
    "function start { etcd &> /dev/null; }\nstart",
]


class Machine:
    """A directory with the files above. The stand-in for etcd is in its PATH."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory.resolve()
        (self.directory / "sub").mkdir()
        for name, text in FILES.items():
            self._write(name, text)
        shell = LocalShell("node", location="here", cancellation=CancellationSwitch())
        self.probe = NodeProbe(NodeSession.start(shell, deadline=120), is_for_doctor=False)
        self.host = NodeHost(self.probe, hostname=socket.gethostname(), user="")
        # The trace would follow a script, so it sees a binary. `run` replaces the binary with the stand-in.
        self._write("etcd", "\x7fELF")

    def _write(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)
        (self.directory / name).chmod(0o755)

    def command(self, script: str, *, shell: str = "sh") -> LaunchCommand:
        environment = {"ETCD_DATA_DIR": "/unit", "D": "/d", "SPACED": "a b", "EMPTY": ""}
        environment["PATH"] = f"{self.directory}:/usr/bin:/bin"
        return LaunchCommand((shell, "-c", script, "zero", "--first", "second word"), environment, str(self.directory))

    def run(self, command: LaunchCommand) -> tuple[str, list[str], dict[str, str]]:
        """Run the command, and return the stand-in's working directory, arguments and variables."""
        report = self.directory / "report"
        self._write("etcd", STAND_IN.format(report=report))
        subprocess.run(command.words, env=command.environment, cwd=command.directory, check=False, timeout=60)
        directory, *words = report.read_text().split("\0")[:-1]
        end = words.index("--end--")
        return directory, words[:end], dict(word.split("=", 1) for word in words[end + 1 :])

    def resolve(self, command: LaunchCommand) -> EtcdStart:
        traced = trace(command, self.host)
        return resolve_start(traced, read_config=lambda path: self.probe.output(READ_CONFIG, path), files={})


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.mark.parametrize(
    ("shell", "script"),
    [
        *((shell, script) for script in POSIX_SCRIPTS for shell in ("dash", "bash")),
        *(("bash", script) for script in BASH_SCRIPTS),
    ],
)
def test_trace_matches_what_a_real_shell_passes_to_etcd(machine: Machine, shell: str, script: str) -> None:
    if shutil.which(shell) is None:
        pytest.skip(f"{shell} is not installed")
    command = machine.command(script, shell=shell)

    [start] = trace(command, machine.host).starts

    variables = {name: value for name, value in start.environment.items() if name.startswith("ETCD_")}
    assert (start.directory, list(start.words[1:]), variables) == machine.run(command)


@pytest.mark.parametrize(
    "script",
    [
        "etcd --data-dir=$(find-disk)",
        "etcd --data-dir=/a $(extra-flags)",
        "etcd --data-dir=/a --debug $(extra-flags)",
        "etcd --data-dir=/a --wal-dir=`find-disk`",
        "etcd --data-dir=/mnt/*/etcd",
        "etcd --data-dir ~/etcd",
        "etcd --data-dir=$HOME/etcd",
        "etcd --data-dir=${D%/}/etcd",
        "etcd --data-dir=/etcd$((1 + 1))",
        "etcd --initial-advertise-peer-urls=http://$(hostname -i):2380",
        "ETCD_CONFIG_FILE=$(find-config) etcd",
        "cd $(find-disk); etcd --data-dir=data",
        "cd /a || cd /b; etcd --data-dir=data",
        "if mountpoint /a; then D=/a; fi; etcd --data-dir=$D",
        "if [ -d /a/member ]; then etcd --data-dir=/a; else etcd; fi",
        "[ -f /a/member/snap/db ] && D=/a; etcd --data-dir=$D",
        "if check; then exec etcd; else exec ./launcher.py; fi",
        "if check; then etcd; else ./launcher.py; fi",
        "case $(check) in a) D=/a ;; esac; etcd --data-dir=$D",
        "read -r D < directory.txt; etcd --data-dir=$D",
        "while check; do D=$D/x; done; etcd --data-dir=$D",
        'for file in /etc/etcd/*.env; do . "$file"; done; etcd',
        ". ./missing; etcd",
        "generate > plain.env; . ./plain.env; etcd",
        "generate > etcd.yml; etcd --config-file=etcd.yml",
        'eval "$(settings)"; etcd',
        "export $(settings); etcd",
        "env $(settings) etcd",
        "IFS=:; etcd $SPACED",
        "sudo -u etcd etcd",
        "chroot /jail etcd",
        "$(find-etcd) --data-dir=/a",
        "./launcher.py --data-dir=/a",
        "etcdctl endpoint health",
        "etcd grpc-proxy start",
        "etcd 'unterminated",
        "f() { f; }; f",
        "docker run example/etcd etcd --data-dir=/in/container",
        "docker run -v named:/data example/etcd etcd --data-dir=/data",
        "docker run -v /a:/data example/etcd --data-dir=/data",
        "docker run -v /a:/data --volumes-from other example/etcd etcd --data-dir=/data",
        "docker start -a etcd",
    ],
)
def test_settings_that_cannot_be_determined_are_not_guessed(machine: Machine, script: str) -> None:
    with pytest.raises(Untraceable):
        machine.resolve(machine.command(script))


@pytest.mark.parametrize(
    ("script", "data_dir"),
    [
        ("etcd --listen-metrics-urls http://$(hostname -i):2381", "/unit"),
        ("if [ -d /a/member ]; then S=existing; else S=new; fi; etcd --initial-cluster-state=$S", "/unit"),
        ("until check; do sleep 1; i=$((i + 1)); done; etcd", "/unit"),
        ("while true; do etcd; sleep 1; done", "/unit"),
        ("check || exit 1; cd /a || exit; unset ETCD_DATA_DIR; etcd --name=m1", "/a/m1.etcd"),
        ("sudo -u etcd ETCD_DATA_DIR=/a etcd", "/a"),
        ("docker run --rm -v /a:/data:rw -v /b:/data/b example/etcd etcd --data-dir=/data/b/c", "/b/c"),
        ("podman run --env-file=plain.env --mount type=bind,src=/a,dst=/from example/etcd /bin/etcd", "/a/file"),
        ("docker run -e ETCD_DATA_DIR -v/a:/unit --entrypoint etcd example/etcd", "/a"),
        ("docker run -w /data --volume=/a:/data example/etcd sh -c 'exec etcd'", "/a/default.etcd"),
    ],
)
def test_data_directory_is_found_on_the_host(machine: Machine, script: str, data_dir: str) -> None:
    assert machine.resolve(machine.command(script)).launch.data_dir == data_dir


def test_variables_that_a_login_profile_sets_are_unknown(machine: Machine) -> None:
    command = machine.command("etcd")
    login = replace(command, words=("bash", "-lc", "etcd"))
    login = replace(login, environment={**command.environment, "HOME": str(machine.directory)})
    assert machine.resolve(login).launch.data_dir == "/unit"

    (machine.directory / ".profile").write_text("export ETCD_DATA_DIR=/profile\n")

    with pytest.raises(Untraceable, match="--data-dir"):
        machine.resolve(login)


@pytest.mark.parametrize(
    ("script", "can_join"),
    [
        ('etcd --initial-cluster-state=new "$@"', True),
        ("etcd --name=a", True),
        ("etcd --initial-cluster-state=new", False),
        ("ETCD_INITIAL_CLUSTER_STATE=new etcd", False),
    ],
)
def test_join_settings_are_offered_only_if_they_reach_etcd(machine: Machine, script: str, can_join: bool) -> None:
    command = machine.command(script)

    join = find_join_settings(command, machine.host, machine.resolve(command).settings, {"a": ["http://a:2380"]})

    assert (join is not None) is can_join
    if join is not None:
        changed = LaunchCommand(
            (*command.words, *join.flags), {**command.environment, **join.environment}, command.directory
        )
        _, arguments, variables = machine.run(changed)
        is_flag = arguments[-1] == "--initial-cluster-state=existing"
        assert is_flag != (variables.get("ETCD_INITIAL_CLUSTER_STATE") == "existing")
