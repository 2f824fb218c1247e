"""k3s, RKE2 and k0s: how a server is recognised, where it has what belongs to its etcd, and which commands restore it.

- They run etcd themselves, with settings of their own, and restore it with commands of their own. `etcd-dr` names
  those, with what is known of the server filled in; it does not carry them out.
- `--data-dir` moves everything below `root`. It may stand in the unit, in config.yaml and in config.yaml.d, where the
  last one counts (k3s: pkg/configfilearg/parser.go); a flag of the command counts before all of them.
- A reset that is typed by hand gets neither the flags of the unit nor its environment, so the command has both; but
  no secret: the token is read from its file.
- Steps are hints. Like the manual steps of a plan, they start with `NODE: ` if they apply to a known node.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import PurePosixPath

from etcd_dr.hints import ShellCommand, hint

_TOKEN = "server/token"  # noqa: S105 - where it lies
_NOT_FOR_A_RESET = ("--server", "--cluster-reset", "--etcd-s3", "--token", "--agent-token", "--vpn-auth")
_NAMES_ANOTHER = "--server|K3S_URL=|^.?server.? *:"
FETCH_RAISED = "etcd-dr snapshot fetch --raised"
"""The command that writes a file which these distributions can restore: they raise no revisions themselves. `--to FILE` follows."""


@dataclass(frozen=True, slots=True)
class Distribution:
    """Paths are below `root`, but for `settings`, the file of people. `metrics_url` answers on the server itself only.

    `program` serves with the word `role`. `told_in` are the files that say which server it joins. What is empty, a
    distribution does not have.
    """

    name: str
    program: str
    unit: str
    root: str
    settings: str
    join_port: int
    role: str = "server"
    data: str = "server/db/etcd"
    authority: str = "server/tls/etcd/server-ca.crt"
    certificate: str = "server/tls/etcd/client.crt"
    key: str = "server/tls/etcd/client.key"
    token: str = _TOKEN
    snapshots: str = "server/db/snapshots"
    metrics_url: str = "http://127.0.0.1:2381"
    stop: str = ""
    kubectl: str = ""
    told_in: str = ""


K3S = Distribution(
    "k3s",
    program="k3s",
    unit="k3s.service",
    root="/var/lib/rancher/k3s",
    settings="/etc/rancher/k3s/config.yaml",
    join_port=6443,
    stop="systemctl stop k3s",
    kubectl="k3s kubectl",
    told_in="/etc/rancher/k3s /etc/systemd/system/k3s.service*",
)
RKE2 = Distribution(
    "RKE2",
    program="rke2",
    unit="rke2-server.service",
    root="/var/lib/rancher/rke2",
    settings="/etc/rancher/rke2/config.yaml",
    join_port=9345,
    stop="systemctl stop rke2-server\nrke2-killall.sh",  # the unit's end leaves the containers, etcd among them (rke2#963)
    kubectl="{root}/bin/kubectl --kubeconfig /etc/rancher/rke2/rke2.yaml",
    told_in="/etc/rancher/rke2",
)
K0S = Distribution(
    "k0s",
    program="k0s",
    unit="k0scontroller.service",
    root="/var/lib/k0s",
    settings="/etc/k0s/k0s.yaml",
    join_port=9443,
    role="controller",
    data="etcd",
    authority="pki/etcd/ca.crt",
    certificate="pki/apiserver-etcd-client.crt",
    key="pki/apiserver-etcd-client.key",
    token="",
    snapshots="",
    metrics_url="",
    stop="k0s stop",
    kubectl="k0s kubectl",
)
DISTRIBUTIONS = (K3S, RKE2, K0S)


@dataclass(frozen=True, slots=True)
class Server:
    """One server of a distribution, as far as it is known; without more than that, everything is where it usually is.

    `flags` are those of its unit, behind the word `server`; `environment_files` are the unit's. `joins` is the URL at
    which it joined the others, from `server:`; empty: it is the first one; None: not known.
    """

    distribution: Distribution
    root: str = ""
    flags: tuple[str, ...] = ()
    environment_files: tuple[str, ...] = ()
    joins: str | None = None

    def path(self, below: str) -> str:
        """Return where something lies that a Distribution names."""
        return f"{self.root or self.distribution.root}/{below}"

    @property
    def data_dir(self) -> str:
        """etcd's data directory, which has its settings as well (`config`)."""
        return self.path(self.distribution.data)

    @property
    def token_file(self) -> str:
        """The server token, without which a snapshot restores nothing; empty: there is none."""
        return self.path(self.distribution.token) if self.distribution.token else ""

    @property
    def tls_files(self) -> tuple[str, str, str]:
        """The authority, certificate and key with which etcd is asked."""
        own = self.distribution
        return self.path(own.authority), self.path(own.certificate), self.path(own.key)

    @property
    def endpoint(self) -> str:
        """Where its etcd answers on the server itself."""
        return "https://127.0.0.1:2379"

    def connection_flags(self) -> str:
        """Return the flags with which `etcd-dr` and etcdctl ask this server's own etcd."""
        flags = zip(("--cacert", "--cert", "--key"), self.tls_files, strict=True)
        return " ".join([f"--endpoints {self.endpoint}", *(f"{flag} {shlex.quote(path)}" for flag, path in flags)])

    def kubectl(self, words: str) -> str:
        return f"{self.distribution.kubectl.format(root=self.root or self.distribution.root)} {words}"

    def restore(self, file: str) -> str:
        """Return the command that makes a new cluster from a file, with this server as its only member.

        Every server is stopped, and `server:` is not set. The command ends by itself. For k3s and RKE2.
        """
        own = self.distribution
        words = [own.program, own.role, *_for_a_reset(self.flags), "--cluster-reset", "--etcd-s3=false"]
        command = shlex.join([*words, f"--cluster-reset-restore-path={file}"])
        if not self.environment_files:
            return command
        read = f"for file in {shlex.join(self.environment_files)}; do if [ -f $file ]; then . $file; fi; done"
        return f"(set -a; {read}; {command})"

    @property
    def start(self) -> str:
        """The command that starts this server, and its etcd with it."""
        return f"systemctl start {self.distribution.unit.removesuffix('.service')}"

    def join_anew(self, first: str = "a running server", *, has_data: bool = True, subject: str = "this server") -> str:
        """Return a hint for rejoining this server as a new member. `first` is the server that it joins."""
        own = self.distribution
        away = f"mv {self.data_dir} {self.data_dir}-$(date +%s) && " if has_data else ""
        return hint(
            f"Join {subject} to {first} as a new member.",
            f"Join one server at a time. The `server:` setting must point to {first} "
            f"(https://ADDRESS:{own.join_port}). Without this setting, the server bootstraps an empty cluster.",
            f"Run this command on {subject} (it does nothing if `server:` is not set):",
            ShellCommand(f"grep -rqsE -e '{_NAMES_ANOTHER}' {own.told_in} && {away}{self.start}"),
        )

    def restore_steps(
        self, fetch: str = FETCH_RAISED, *, node: str = "", others: Mapping[str, bool] | None = None
    ) -> Iterator[str]:
        """Yield the steps by which a cluster of k3s or RKE2 is restored on this server, which is `node`.

        `others` are the other servers, and whether they have data. `fetch` writes the file, without `--to`.
        """
        own = self.distribution
        here = f"{node}: " if node else ""
        file = "/root/etcd.db"
        there = "" if node else " on the server that you are restoring"
        settings = f"$(ls {own.settings} {own.settings}.d/*.yaml 2>/dev/null)"
        yield hint(
            "Download the snapshot with a revision bump:",
            ShellCommand(f"{fetch} --to {file}"),
            f"Copy the file to the same path on {node or 'the server that you want to restore'}.",
        )
        yield hint(f"Stop {own.name} and its etcd on every server:", ShellCommand(own.stop))
        if self.joins != "":
            yield hint(
                f"{here}Comment out the `server:` setting{there}, because it prevents a cluster reset:",
                ShellCommand(f"sed -i -E 's/^.?server.? *:/#reset &/' {settings}"),
            )
        yield hint(
            f"{here}Restore the snapshot file{there}.",
            f"This command requires the server token ({self.token_file}) and exits when the restore is complete:",
            ShellCommand(self.restore(file)),
        )
        yield hint(
            f"{here}Start {own.name}{there}, then wait until the readiness check prints `ok`:",
            ShellCommand(self.start),
            ShellCommand(self.kubectl("get --raw /readyz")),
        )
        if others is None:
            yield self.join_anew("the restored server", subject="each remaining server")
        for other, has_data in (others or {}).items():
            yield f"{other}: {self.join_anew(node or 'the restored server', has_data=has_data)}"
        if self.joins != "":
            yield hint(
                f"{here}Re-enable the `server:` setting{there}:", ShellCommand(f"sed -i 's/^#reset //' {settings}")
            )
        secret = f"NODE.node-password.{own.program}"
        yield (
            hint(
                "If a reinstalled node reports `Node password rejected`, delete its node password:",
                ShellCommand(self.kubectl(f"-n kube-system delete secret {secret}")),
            )
        )


def server_started_by(command: Sequence[str]) -> Server | None:
    """Return the server that a command starts, as a unit or a process has it; None: it is no server of these."""
    words = [word for part in command for word in part.split()]  # k3s writes its whole command line into the first word
    for own in DISTRIBUTIONS:
        if words and PurePosixPath(words[0]).name == own.program and own.role in words[1:]:
            flags = tuple(words[words.index(own.role) + 1 :])
            return _configured(Server(own, flags=flags), _pairs(flags))
    return None


def server_with(path: str) -> Server | None:
    """Return the server that has its etcd's data, certificates, token or snapshots at a path; None: it is of none of these.

    Below another root than the usual ones, data is RKE2's: k3s and k0s have no etcd that is seen from outside, as a
    pod is.
    """
    found = []
    for own in (RKE2, K3S, K0S):
        for below in filter(None, (own.data, own.authority, own.certificate, own.key, own.token, own.snapshots)):
            root = path.rstrip("/").removesuffix(f"/{below}")
            if root == own.root:
                return Server(own)
            if below.startswith("server/") and path.rstrip("/") != root:  # kubeadm has names of k0s elsewhere
                found.append(Server(own, root=root))
    return next((server for server in found if server.distribution.program in server.root), next(iter(found), None))


def server_of_unit(unit: str) -> Server | None:
    """Return the server that a unit of this name starts, where it is known by that."""
    return next(
        (Server(own) for own in DISTRIBUTIONS if own.unit.removesuffix(".service") == unit.removesuffix(".service")),
        None,
    )


def with_settings(server: Server, settings: Iterable[Mapping[str, object]]) -> Server:
    """Return the server with what its files say (config.yaml first, then config.yaml.d in order); its flags count before them."""
    said: dict[str, object] = {}
    for each in settings:
        said |= {str(name).removesuffix("+"): value for name, value in each.items()}
    return _configured(replace(server, joins=server.joins or ""), said | _pairs(server.flags))


def _configured(server: Server, said: Mapping[str, object]) -> Server:
    joins = said.get("server") or said.get("s")
    return replace(
        server,
        root=str(said.get("data-dir") or said.get("d") or server.root).rstrip("/"),
        joins=str(joins) if joins else server.joins,
    )


def _pairs(flags: Sequence[str]) -> dict[str, object]:
    """Return flags by name. A switch has the value `true`."""
    found: dict[str, object] = {}
    for flag, following in zip(flags, [*flags[1:], "-"], strict=False):
        if flag.startswith("-"):
            name, equals, value = flag.lstrip("-").partition("=")
            found[name] = value if equals else "true" if following.startswith("-") else following
    return found


def _for_a_reset(flags: Sequence[str]) -> Iterator[str]:
    """Yield the flags of a unit without those that a reset refuses or that hold a secret, and their values."""
    is_dropped = False
    for flag in flags:
        if flag.startswith("-"):
            is_dropped = flag.startswith(_NOT_FOR_A_RESET) or flag.partition("=")[0] in ("-s", "-t")
        if not is_dropped:
            yield flag
