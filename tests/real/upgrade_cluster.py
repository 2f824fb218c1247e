"""A real cluster whose members can switch between etcd releases, for testing `etcd-dr upgrade`.

- As on a real node, an upgrade stops the member and starts the new binary on the same data directory.
- The configuration includes node access, so `upgrade check` also reads the members' files and settings.
- If a required etcd release is not installed, the test is skipped.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, fields, replace
from functools import cache
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any, NamedTuple

from etcd_dr.adapters.local_cluster.cluster import LocalMemberSettings
from etcd_dr.domain.etcd_version import without_etcd_variables
from etcd_dr.domain.nodes.etcd import parse_flags
from etcd_dr.domain.nodes.removed_settings import EtcdSettingSource
from fakes.loopback import client_tls
from fakes.polling import eventually
from real.local_nodes import LocalNodes
from real.member_log import FAST_ELECTION, REQUEST_SECONDS, wait_until_exited
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, EtcdProcess, LocalCluster, find_etcd_binaries
from real.slow_machine import LONG_ETCD_TIMEOUTS
from skips import skip_for_missing_program

_IGNORED_CODES = frozenset({"upgrade.cluster_unwell", "upgrade.no_way_back", "upgrade.patch"})
"""Findings that apply to any small cluster on an old release."""


@cache
def _installed_releases() -> tuple[EtcdBinaries, ...]:
    return find_etcd_binaries(os.environ)


def require_etcd(minor: str, *, since: int = 0, before: int = 1000) -> EtcdBinaries:
    """Return the newest installed patch release of `minor` in the range [since, before), or skip the test."""
    version = tuple(map(int, minor.split(".")))
    matches = [
        binaries for binaries in _installed_releases() if (*version, since) <= binaries.release < (*version, before)
    ]
    if not matches:
        required = f"etcd {minor}"
        if since:
            required += f" (patch {since} or later)"
        if before < 1000:
            required += f" (before patch {before})"
        skip_for_missing_program(f"requires {required}: run `make tools SUITE=upgrades`")
    return matches[-1]


def use_long_timeouts(nodes: LocalNodes) -> None:
    """Keep requests to healthy members from timing out if the test machine stalls."""
    nodes.document["clusters"][0]["etcd"].update(LONG_ETCD_TIMEOUTS, dial_timeout="60s")
    nodes.write()


class UpgradeFinding(NamedTuple):
    """A finding of `upgrade check`, with the names of the affected members."""

    code: str
    severity: str
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SettingsInFile(LocalMemberSettings):
    """A member that gets all its settings from a --config-file."""

    file: Path = Path()

    def command_line(self, etcd: Path) -> list[str]:
        return [str(etcd), f"--config-file={self.file}"]


class UpgradeCluster:
    """A cluster whose members can be restarted with any etcd release."""

    def __init__(self, cluster: LocalCluster, directory: Path) -> None:
        self.cluster = cluster
        self.nodes = LocalNodes(cluster, directory)
        use_long_timeouts(self.nodes)
        self._revision = 0
        self._expected_fingerprints = frozenset[tuple[int, int]]()
        self._base_settings = self.first.settings
        self._variables: dict[str, str] = {}

    @property
    def first(self) -> EtcdProcess:
        return self.cluster.members[0]

    def rolling_restart(self, binaries: EtcdBinaries, *names: str, flags: Sequence[str] = ()) -> None:
        """Restart the specified members, or all, with `binaries`. Each must be healthy before the next one stops."""
        for member in self.cluster.members:
            if not names or member.name in names:
                self.restart_member(member, binaries, flags=flags)
                member.wait_until_healthy()
        self._expected_fingerprints = self._expected_fingerprints or self._fingerprints()

    def restart_member(self, member: EtcdProcess, binaries: EtcdBinaries, *, flags: Sequence[str] = ()) -> None:
        """Restart a member with `binaries`, without waiting for it. `flags` apply to this start only."""
        member.stop()
        original = member.settings
        member.binaries = binaries
        member.settings = replace(original, flags=(*original.flags, *flags))
        self.write_node_files()
        member.start()
        member.settings = original

    def configure(self, settings: Mapping[str, str], source: EtcdSettingSource = EtcdSettingSource.FLAG) -> None:
        """Replace the first member's extra settings. They take effect at its next start."""
        flags = tuple(f"--{name}={value}" for name, value in settings.items())
        with_flags = replace(self._base_settings, flags=(*self._base_settings.flags, *flags))
        self.first.settings = self._base_settings if source is EtcdSettingSource.VARIABLE else with_flags
        if source is EtcdSettingSource.FILE:
            file = self.nodes.directory / "etcd.yaml"
            file.write_text(json.dumps(_config_file(with_flags)))
            existing = {field.name: getattr(with_flags, field.name) for field in fields(with_flags)}
            self.first.settings = SettingsInFile(**existing, file=file)
        if source is EtcdSettingSource.VARIABLE:
            self._variables = {f"ETCD_{name.upper().replace('-', '_')}": value for name, value in settings.items()}
            self.first._environ = {**without_etcd_variables(os.environ), **self._variables}

    def write_node_files(self) -> None:
        """Update the node files from which `upgrade check` reads each member's command line and environment."""
        root = self.cluster.write_node_files(self.nodes.directory / "nodes")
        node_file = root / self.first.name / "node.json"
        node_file.write_text(json.dumps({**json.loads(node_file.read_text()), "environment": self._variables}))

    def logged_setting(self, field: str) -> object:
        """Return the value of a setting that the first member logged at its last start."""
        [*_, started] = (line for line in self.first.log.read_text().splitlines() if "starting an etcd server" in line)
        return json.loads(started)[field]

    def assert_fails_to_start(self, binaries: EtcdBinaries, message: str, *, status: int | None = None) -> None:
        """Assert that the first member logs `message` and exits when started with `binaries`."""
        self.first.stop()
        log_offset = self.first.log.stat().st_size
        self.restart_member(self.first, binaries)
        wait_until_exited(self.first)
        assert message in self.first.log.read_bytes()[log_offset:].decode()
        assert status in (None, self.first.exit_status)

    @contextmanager
    def expect_majority_to_panic(self, message: str) -> Iterator[None]:
        """Assert that the block causes a majority of the members to panic with `message`. Then stop the others."""
        members = self.cluster.members
        log_offsets = [member.log.stat().st_size for member in members]
        yield
        eventually(lambda: sum(not member.is_running for member in members) > len(members) // 2)
        for member, offset in zip(members, log_offsets, strict=True):
            if member.is_running:
                member.kill()
            else:
                assert message in member.log.read_bytes()[offset:].decode()
                assert member.exit_status == 2

    def assert_upgrades(self, binaries: EtcdBinaries, *names: str) -> None:
        """Assert that `upgrade check` has no findings, and that the data is intact after the upgrade."""
        assert self.check(binaries.version) == set()
        self.rolling_restart(binaries, *names)
        assert self.is_data_intact

    def renew_raft_snapshots(self, binaries: EtcdBinaries) -> None:
        """Follow the hint of `upgrade check`: run each member with --snapshot-count=1, write keys, and restart it."""
        for member in self.cluster.members:
            existing = _raft_snapshots(member)
            self.rolling_restart(binaries, member.name, flags=["--snapshot-count=1"])
            with member.gateway(timeout_seconds=REQUEST_SECONDS) as gateway:
                while _raft_snapshots(member) <= existing:
                    gateway.put_with_retries(b"/after", b"v")
            self.rolling_restart(binaries, member.name)

    def fill(self) -> None:
        with self.cluster.gateway() as gateway:
            for number in range(20):
                self._revision = gateway.put_with_retries(b"/registry/%d" % number, b"v")
        # HashKV is not available here on etcd 3.4.
        self._expected_fingerprints = self._fingerprints() if self.first.binaries.release >= (3, 5) else frozenset()

    @property
    def is_data_intact(self) -> bool:
        return self._fingerprints() == self._expected_fingerprints

    def _fingerprints(self) -> frozenset[tuple[int, int]]:
        """Return each member's key count and HashKV at the revision of `fill`. Identical members yield one entry."""
        fingerprints = set()
        for member in self.cluster.members:
            with member.gateway(timeout_seconds=REQUEST_SECONDS) as gateway:
                request = {"key": "AA==", "range_end": "AA==", "revision": str(self._revision), "count_only": True}
                count = int(gateway.call_with_retries("/v3/kv/range", request)["count"])
                fingerprints.add(
                    (count, gateway.call("/v3/maintenance/hashkv", {"revision": str(self._revision)})["hash"])
                )
        return frozenset(fingerprints)

    def member_ids(self) -> frozenset[str]:
        """Return the IDs in the first member's member list."""
        with self.first.gateway(timeout_seconds=REQUEST_SECONDS) as gateway:
            return frozenset(member["ID"] for member in gateway.call("/v3/cluster/member/list", {})["members"])

    def remove(self, member_id: str) -> None:
        """Remove a member. Raises MemberUnreachable if this crashes the first member."""
        with self.first.gateway(timeout_seconds=REQUEST_SECONDS) as gateway:
            gateway.call("/v3/cluster/member/remove", {"ID": member_id})

    def check(self, to: str) -> set[UpgradeFinding]:
        """Return the findings of `upgrade check`, and assert that it fully inspected every reachable member."""
        document = self.nodes.cli("upgrade", "check", "--to", to, "-o", "json").document
        unreachable = {entry["member"] for entry in document["members"] if entry["version"] is None}
        assert {entry["member"] for entry in document["not_looked_at"]} <= unreachable
        return {
            UpgradeFinding(finding["code"], finding["severity"], self._affected_members(finding))
            for finding in document["findings"]
            if finding["code"] not in _IGNORED_CODES
        }

    def _affected_members(self, finding: Mapping[str, Any]) -> tuple[str, ...]:
        """Return the members that appear in the finding's `member` field or in its evidence."""
        evidence = finding["evidence"]
        owners = ", ".join(str(evidence.get(name, "")) for name in ("databases", "members"))
        mentioned = {finding["member"], *evidence, *owners.split(", ")}
        return tuple(member.name for member in self.cluster.members if member.name in mentioned)

    def status(self) -> dict[str, Any]:
        return self.nodes.cli("upgrade", "status", "-o", "json").document

    def wait_for_status(self, **versions: str) -> dict[str, Any]:
        """Wait until `upgrade status` reports these versions for every member, and return its output."""
        status: dict[str, Any] = {}

        def is_reached() -> bool:
            status.update(self.status())
            return all(versions.items() <= member.items() for member in status["members"])

        self.first.wait_until(is_reached, deadline_seconds=60)
        return status

    def rollback_paths(self, *arguments: str) -> list[str]:
        document = self.nodes.cli("upgrade", "rollback-plan", *arguments, "-o", "json").document
        return [path["name"] for path in document["ways"] if path["is_open"]]

    def snapshot(self, tool: EtcdBinaries) -> Path:
        return StockTools(tool).save_snapshot(self.cluster, self.nodes.directory / "before.db")

    def restore(self, file: Path, *, tool: EtcdBinaries, binaries: EtcdBinaries) -> None:
        """Restore every member in place with `tool`, start the new cluster with `binaries`, and write the test keys."""
        self.cluster.kill()
        peers = ",".join(f"{member.name}={member.settings.peer_url}" for member in self.cluster.members)
        for member in self.cluster.members:
            member.wipe()
            member.binaries = binaries
            member_flags = (f"--name={member.name}", f"--initial-advertise-peer-urls={member.settings.peer_url}")
            cluster_flags = (f"--initial-cluster={peers}", "--initial-cluster-token=restored")
            StockTools(tool).etcdutl(
                "snapshot", "restore", file, f"--data-dir={member.data_dir}", *member_flags, *cluster_flags
            )
        self.write_node_files()
        self.cluster.start()
        self.fill()

    def etcdctl_v2(self, *arguments: str) -> None:
        """Run an etcdctl command with the v2 API, which etcdctl supports up to 3.5."""
        tls = self.cluster.client_tls
        environment = {**without_etcd_variables(os.environ), "ETCDCTL_API": "2"}
        access = [f"--ca-file={tls.ca}", f"--cert-file={tls.certificate}", f"--key-file={tls.key}"]
        timeouts = ["--timeout=60s", "--total-timeout=60s"]
        command = [
            self.first.binaries.etcdctl,
            f"--endpoints={self.cluster.endpoints[0]}",
            *access,
            *timeouts,
            *arguments,
        ]
        subprocess.run(command, env=environment, check=True, capture_output=True)

    def request_downgrade(self, action: str, target: str) -> None:
        """Enable or cancel a downgrade."""
        path = "/v3/maintenance/downgrade"
        body = {"action": action, "version": target}
        if self.first.binaries.release >= (3, 6):
            with self.first.gateway(timeout_seconds=REQUEST_SECONDS) as gateway:
                gateway.call(path, body)
            return

        # etcd 3.5 applies the request but never responds. Disconnecting too early would cancel the request.
        index = self._applied_index()
        port = self.first.settings.client_port
        context = client_tls(self.cluster.client_tls)
        with closing(HTTPSConnection("127.0.0.1", port, timeout=REQUEST_SECONDS, context=context)) as connection:
            connection.request("POST", path, json.dumps(body))
            self.first.wait_until(lambda: self._applied_index() > index, deadline_seconds=60)
            connection.sock.settimeout(1.0)
            with suppress(TimeoutError):
                assert connection.getresponse().status == 200

    def _applied_index(self) -> int:
        with self.first.gateway(timeout_seconds=REQUEST_SECONDS) as gateway:
            return int(gateway.call("/v3/maintenance/status", {})["raftAppliedIndex"])


def _value_in_file(text: str) -> object:
    """Convert a flag value to its --config-file form, in which durations are nanoseconds."""
    if text.endswith("m") and text[:-1].isdigit():
        return int(text[:-1]) * 60 * 10**9
    return int(text) if text.isdigit() else text == "true" or text


def _config_file(settings: LocalMemberSettings) -> dict[str, Any]:
    """Convert a member's flags to a --config-file document, which has separate TLS sections (embed/config.go)."""
    config: dict[str, Any] = {}
    for name, text in parse_flags(settings.command_line(Path("etcd"))[1:]).items():
        value = _value_in_file(text)
        section = "peer-transport-security" if name.startswith("peer-") else "client-transport-security"
        if name.endswith(("cert-auth", "ca-file", "cert-file", "key-file")):
            config.setdefault(section, {})[name.removeprefix("peer-")] = value
        else:
            config[name] = value
    return config


def _raft_snapshots(member: EtcdProcess) -> set[str]:
    return {path.name for path in (member.data_dir / "member/snap").glob("*.snap")}


@contextmanager
def upgrade_cluster(
    directory: Path, binaries: EtcdBinaries, *, size: int = 1, **options: Any
) -> Iterator[UpgradeCluster]:
    """Run a new cluster that contains some test keys."""
    directory.mkdir(exist_ok=True)
    settings = ClusterSettings(size=size, **options, **(FAST_ELECTION if size == 1 else {}))
    with LocalCluster(directory / "cluster", binaries=binaries, settings=settings) as cluster:
        upgrade = UpgradeCluster(cluster, directory)
        upgrade.fill()
        yield upgrade
