"""Detection, file locations and restore instructions for k3s, RKE2 and k0s servers.

These distributions manage etcd themselves and have their own restore commands. etcd-dr prints those commands but does
not run them. Node-specific instructions are prefixed with `NODE: `.

`--data-dir` changes the server's root directory. It can be set in config.yaml, config.yaml.d or the systemd unit, in
increasing order of precedence (k3s: pkg/configfilearg/parser.go).

A manual cluster reset does not inherit the unit's flags or environment, so the printed command includes both. Flags
that contain secrets are omitted. The server token is read from disk instead.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import PurePosixPath

from etcd_dr.hints import ShellCommand, hint

_TOKEN_PATH = "server/token"  # noqa: S105 - a path, not a secret
_FLAGS_OMITTED_FROM_RESET = ("--server", "--cluster-reset", "--etcd-s3", "--token", "--agent-token", "--vpn-auth")
_JOIN_SETTING_PATTERN = "--server|K3S_URL=|^.?server.? *:"
FETCH_WITH_REVISION_BUMP = "etcd-dr snapshot download --with-revision-bump"
"""The command that downloads a snapshot and bumps its revision.

The distributions' own restore commands cannot bump the revision. Callers must append `--to FILE`.
"""


@dataclass(frozen=True, slots=True)
class Distribution:
    """The default paths and commands of a Kubernetes distribution that embeds etcd.

    Relative paths are resolved against `root`. Fields that do not apply are empty. `program` and `subcommand` form the
    server's start command. `join_config_paths` lists the files that can specify which server to join. `metrics_url` is
    reachable only from the server itself.
    """

    name: str
    program: str
    unit: str
    root: str
    config_file: str
    join_port: int
    subcommand: str = "server"
    data: str = "server/db/etcd"
    ca_certificate: str = "server/tls/etcd/server-ca.crt"
    certificate: str = "server/tls/etcd/client.crt"
    key: str = "server/tls/etcd/client.key"
    token: str = _TOKEN_PATH
    snapshots: str = "server/db/snapshots"
    metrics_url: str = "http://127.0.0.1:2381"
    stop_command: str = ""
    kubectl: str = ""
    join_config_paths: str = ""


K3S = Distribution(
    "k3s",
    program="k3s",
    unit="k3s.service",
    root="/var/lib/rancher/k3s",
    config_file="/etc/rancher/k3s/config.yaml",
    join_port=6443,
    stop_command="systemctl stop k3s",
    kubectl="k3s kubectl",
    join_config_paths="/etc/rancher/k3s /etc/systemd/system/k3s.service*",
)
RKE2 = Distribution(
    "RKE2",
    program="rke2",
    unit="rke2-server.service",
    root="/var/lib/rancher/rke2",
    config_file="/etc/rancher/rke2/config.yaml",
    join_port=9345,
    # Stopping the unit leaves the containers running, including etcd (rke2#963).
    stop_command="systemctl stop rke2-server\nrke2-killall.sh",
    kubectl="{root}/bin/kubectl --kubeconfig /etc/rancher/rke2/rke2.yaml",
    join_config_paths="/etc/rancher/rke2",
)
K0S = Distribution(
    "k0s",
    program="k0s",
    unit="k0scontroller.service",
    root="/var/lib/k0s",
    config_file="/etc/k0s/k0s.yaml",
    join_port=9443,
    subcommand="controller",
    data="etcd",
    ca_certificate="pki/etcd/ca.crt",
    certificate="pki/apiserver-etcd-client.crt",
    key="pki/apiserver-etcd-client.key",
    token="",
    snapshots="",
    metrics_url="",
    stop_command="k0s stop",
    kubectl="k0s kubectl",
)
DISTRIBUTIONS = (K3S, RKE2, K0S)


@dataclass(frozen=True, slots=True)
class DistributionServer:
    """A k3s, RKE2 or k0s server. Unknown paths default to the distribution's standard locations.

    `flags` and `environment_files` come from the server's systemd unit. `join_url` is the `server:` setting. It is
    empty on the first server of a cluster, and None if unknown.
    """

    distribution: Distribution
    root: str = ""
    flags: tuple[str, ...] = ()
    environment_files: tuple[str, ...] = ()
    join_url: str | None = None

    def path(self, relative_path: str) -> str:
        return f"{self.root or self.distribution.root}/{relative_path}"

    @property
    def data_dir(self) -> str:
        return self.path(self.distribution.data)

    @property
    def token_file(self) -> str:
        return self.path(self.distribution.token) if self.distribution.token else ""

    @property
    def tls_files(self) -> tuple[str, str, str]:
        distribution = self.distribution
        return self.path(distribution.ca_certificate), self.path(distribution.certificate), self.path(distribution.key)

    @property
    def endpoint(self) -> str:
        return "https://127.0.0.1:2379"

    def connection_flags(self) -> str:
        flags = zip(("--cacert", "--cert", "--key"), self.tls_files, strict=True)
        return " ".join([f"--endpoints {self.endpoint}", *(f"{flag} {shlex.quote(path)}" for flag, path in flags)])

    def kubectl(self, arguments: str) -> str:
        return f"{self.distribution.kubectl.format(root=self.root or self.distribution.root)} {arguments}"

    def restore_command(self, file: str) -> str:
        """Return the k3s or RKE2 command that restores a snapshot file as a single-member cluster.

        All servers must be stopped, and the `server:` setting must be unset. The command exits after the restore.
        """
        distribution = self.distribution
        words = [
            distribution.program,
            distribution.subcommand,
            *_reset_flags(self.flags),
            "--cluster-reset",
            "--etcd-s3=false",
        ]
        command = shlex.join([*words, f"--cluster-reset-restore-path={file}"])
        if not self.environment_files:
            return command
        load_environment = (
            f"for file in {shlex.join(self.environment_files)}; do if [ -f $file ]; then . $file; fi; done"
        )
        return f"(set -a; {load_environment}; {command})"

    @property
    def start_command(self) -> str:
        return f"systemctl start {self.distribution.unit.removesuffix('.service')}"

    def rejoin_hint(
        self, existing_server: str = "a running server", *, has_data: bool = True, subject: str = "this server"
    ) -> str:
        distribution = self.distribution
        move_data = f"mv {self.data_dir} {self.data_dir}-$(date +%s) && " if has_data else ""
        return hint(
            f"Join {subject} to {existing_server} as a new member.",
            f"Join one server at a time. The `server:` setting must point to {existing_server} "
            f"(https://ADDRESS:{distribution.join_port}). "
            "Without this setting, the server bootstraps an empty cluster.",
            f"Run this command on {subject} (it does nothing if `server:` is not set):",
            ShellCommand(
                f"grep -rqsE -e '{_JOIN_SETTING_PATTERN}' {distribution.join_config_paths} && "
                f"{move_data}{self.start_command}"
            ),
        )

    def restore_steps(
        self, fetch: str = FETCH_WITH_REVISION_BUMP, *, node: str = "", others: Mapping[str, bool] | None = None
    ) -> Iterator[str]:
        """Yield the manual steps for restoring a k3s or RKE2 cluster on this server.

        `others` maps each remaining server to True if it has etcd data. `fetch` is the snapshot download command,
        without the `--to` option.
        """
        distribution = self.distribution
        prefix = f"{node}: " if node else ""
        file = "/root/etcd.db"
        location = "" if node else " on the server that you are restoring"
        settings = f"$(ls {distribution.config_file} {distribution.config_file}.d/*.yaml 2>/dev/null)"
        yield hint(
            "Download the snapshot with a revision bump:",
            ShellCommand(f"{fetch} --to {file}"),
            f"Copy the file to the same path on {node or 'the server that you want to restore'}.",
        )
        yield hint(f"Stop {distribution.name} and its etcd on every server:", ShellCommand(distribution.stop_command))
        if self.join_url != "":
            yield hint(
                f"{prefix}Comment out the `server:` setting{location}, because it prevents a cluster reset:",
                ShellCommand(f"sed -i -E 's/^.?server.? *:/#reset &/' {settings}"),
            )
        yield hint(
            f"{prefix}Restore the snapshot file{location}.",
            f"This command requires the server token ({self.token_file}) and exits when the restore is complete:",
            ShellCommand(self.restore_command(file)),
        )
        yield hint(
            f"{prefix}Start {distribution.name}{location}, then wait until the readiness check prints `ok`:",
            ShellCommand(self.start_command),
            ShellCommand(self.kubectl("get --raw /readyz")),
        )
        if others is None:
            yield self.rejoin_hint("the restored server", subject="each remaining server")
        for other, has_data in (others or {}).items():
            yield f"{other}: {self.rejoin_hint(node or 'the restored server', has_data=has_data)}"
        if self.join_url != "":
            yield hint(
                f"{prefix}Re-enable the `server:` setting{location}:", ShellCommand(f"sed -i 's/^#reset //' {settings}")
            )
        secret = f"NODE.node-password.{distribution.program}"
        yield (
            hint(
                "If a reinstalled node reports `Node password rejected`, delete its node password:",
                ShellCommand(self.kubectl(f"-n kube-system delete secret {secret}")),
            )
        )


def server_from_command(command: Sequence[str]) -> DistributionServer | None:
    # k3s rewrites its process title so that the first argument contains the entire command line.
    words = [word for part in command for word in part.split()]
    for distribution in DISTRIBUTIONS:
        if words and PurePosixPath(words[0]).name == distribution.program and distribution.subcommand in words[1:]:
            flags = tuple(words[words.index(distribution.subcommand) + 1 :])
            return _apply_options(DistributionServer(distribution, flags=flags), _parse_flags(flags))
    return None


def server_from_path(path: str) -> DistributionServer | None:
    """Identify a k3s, RKE2 or k0s server from the path of its etcd data, certificates, token or snapshots.

    Returns None if the path matches no distribution. A path under a custom data directory may match both k3s and RKE2.
    In that case, RKE2 is assumed, because only RKE2 runs etcd as a separate pod.
    """
    candidates = []
    for distribution in (RKE2, K3S, K0S):
        for relative_path in filter(
            None,
            (
                distribution.data,
                distribution.ca_certificate,
                distribution.certificate,
                distribution.key,
                distribution.token,
                distribution.snapshots,
            ),
        ):
            root = path.rstrip("/").removesuffix(f"/{relative_path}")
            if root == distribution.root:
                return DistributionServer(distribution)
            # k0s paths match only under the default root, because kubeadm uses the same relative paths.
            if relative_path.startswith("server/") and path.rstrip("/") != root:
                candidates.append(DistributionServer(distribution, root=root))
    fallback = candidates[0] if candidates else None
    return next((server for server in candidates if server.distribution.program in server.root), fallback)


def server_from_unit(unit: str) -> DistributionServer | None:
    for distribution in DISTRIBUTIONS:
        if distribution.unit.removesuffix(".service") == unit.removesuffix(".service"):
            return DistributionServer(distribution)
    return None


def with_settings(server: DistributionServer, settings: Iterable[Mapping[str, object]]) -> DistributionServer:
    """Return a copy of `server` with the settings from its configuration files applied.

    Later files override earlier files, and command-line flags override all files.
    """
    options: dict[str, object] = {}
    for file_settings in settings:
        options |= {str(name).removesuffix("+"): value for name, value in file_settings.items()}
    return _apply_options(replace(server, join_url=server.join_url or ""), options | _parse_flags(server.flags))


def _apply_options(server: DistributionServer, options: Mapping[str, object]) -> DistributionServer:
    join_url = options.get("server") or options.get("s")
    return replace(
        server,
        root=str(options.get("data-dir") or options.get("d") or server.root).rstrip("/"),
        join_url=str(join_url) if join_url else server.join_url,
    )


def _parse_flags(flags: Sequence[str]) -> dict[str, object]:
    options: dict[str, object] = {}
    for flag, following in zip(flags, [*flags[1:], "-"], strict=False):
        if flag.startswith("-"):
            name, equals, value = flag.lstrip("-").partition("=")
            if not equals:
                value = "true" if following.startswith("-") else following
            options[name] = value
    return options


def _reset_flags(flags: Sequence[str]) -> Iterator[str]:
    """Yield the arguments for a cluster reset, omitting incompatible flags and flags that contain secrets."""
    is_dropped = False
    for flag in flags:
        if flag.startswith("-"):
            is_dropped = flag.startswith(_FLAGS_OMITTED_FROM_RESET) or flag.partition("=")[0] in ("-s", "-t")
        if not is_dropped:
            yield flag
