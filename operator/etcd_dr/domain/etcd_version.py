"""Lists the features and known bugs of etcd releases, and selects compatible binaries."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

ETCDCTL_34_RESTORE_WARNING = (
    "etcdctl 3.4 does not remove the old members from the restored database. Before you upgrade to etcd 3.6, start "
    "each member once with etcd 3.5.26 or a later 3.5 release"
)
"""The warning to show to users who restore a snapshot manually with etcdctl 3.4.

Restores performed by etcd-dr are not affected, because etcd-dr rewrites the member list (see
adapters/etcd_programs.py).
"""
KNOWN_MINORS: Sequence[tuple[int, int]] = ((3, 4), (3, 5), (3, 6), (3, 7))
_VERSION = re.compile(r"v?(\d{1,4})\.(\d{1,4})\.(\d{1,4})(?:[-+].*)?", re.ASCII)


@dataclass(frozen=True, slots=True, order=True)
class EtcdVersion:
    """An etcd version number. A pre-release version is treated as equal to the corresponding final release."""

    major: int
    minor: int
    patch: int

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}.{self.patch}"

    @classmethod
    def parse(cls, text: str) -> EtcdVersion | None:
        match = _VERSION.fullmatch(text.strip())
        return cls(*map(int, match.groups())) if match else None

    @property
    def learner_serves_snapshots(self) -> bool:
        """Whether learner members support the Snapshot RPC in this version.

        Support was added in etcd 3.5.0 and 3.4.28 (etcd #12890).
        """
        return self >= EtcdVersion(3, 5, 0) or self._has_patch(4, since=28)

    @property
    def has_snapshot_reopen_bug(self) -> bool:
        """Whether this version can send a corrupt snapshot if the database file is replaced during the transfer.

        In bbolt versions before 1.3.12 and 1.4.3, `Tx.WriteTo` reopens the database by its path, so it may send pages
        from the replacement file. The snapshot's checksum does not reveal the corruption, because it is computed from
        the bytes that were sent. The bug is fixed in etcd 3.4.38, 3.5.23 and 3.6.5.
        """
        if self.major != 3 or self.minor > 6:
            return False
        first_fixed = {4: 38, 5: 23, 6: 5}.get(self.minor)
        return first_fixed is None or self.patch < first_fixed

    @property
    def major_minor(self) -> tuple[int, int]:
        """The major and minor version. Servers and tools with the same minor version have compatible files."""
        return (self.major, self.minor)

    @property
    def can_bump(self) -> bool:
        """Whether `snapshot restore` supports --bump-revision and --mark-compacted (etcd #16029)."""
        return self >= EtcdVersion(3, 6, 0) or self._has_patch(4, since=27) or self._has_patch(5, since=10)

    @property
    def repairs_member_list(self) -> bool:
        """Whether a member repairs the member list in its database at startup (etcd #20967)."""
        return self._has_patch(5, since=26)

    @property
    def may_lose_events(self) -> bool:
        """Whether a watch on all keys can miss events without reporting an error.

        This can happen after a compaction (etcd #17529), at the compaction revision (#19179), and after the member
        receives a snapshot from the leader (#15271).
        """
        return self < EtcdVersion(3, 6, 0) and not (self._has_patch(4, since=36) or self._has_patch(5, since=18))

    @property
    def has_etcdutl(self) -> bool:
        return self >= EtcdVersion(3, 5, 0)

    def _has_patch(self, minor: int, *, since: int) -> bool:
        return (self.major, self.minor) == (3, minor) and self.patch >= since


def choose_version(
    available: Sequence[EtcdVersion], server: EtcdVersion | None, *, must_bump: bool = False
) -> EtcdVersion | None:
    """Return the newest available version that has the same minor version as `server`, or None.

    The minor versions must match, because an older tool may not understand records written by a newer etcd, and a newer
    etcd requires data that older database files lack (etcd #13070). If `server` is None, any minor version is accepted.
    If `must_bump` is true, only versions that support `--bump-revision` are considered.
    """
    compatible = [
        version
        for version in available
        if (server is None or version.major_minor == server.major_minor) and (version.can_bump or not must_bump)
    ]
    return max(compatible, default=None)


def without_etcd_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the environment without etcd's configuration variables, such as `ETCD_NAME`."""
    filtered = {
        name: value for name, value in environ.items() if not name.startswith(("ETCD_", "ETCDCTL_", "ETCDUTL_"))
    }
    return {**filtered, "ETCDCTL_API": "3"}  # etcdctl 3.3 and earlier default to the v2 API.


def restore_tool(server: EtcdVersion | None) -> Literal["etcdctl", "etcdutl"]:
    return "etcdutl" if server is None or server.has_etcdutl else "etcdctl"


def install_etcd_hint(server: EtcdVersion | None) -> str:
    release = f"etcd {server.major}.{server.minor}" if server is not None else "etcd"
    return (
        f"Download the latest {release} release from https://github.com/etcd-io/etcd/releases and unpack it. Then "
        "add its directory to PATH, or to tools.directories in etcd-dr.yaml."
    )


def manual_restore_command(server: EtcdVersion | None, *, bump_revision: int) -> tuple[str, tuple[str, ...]]:
    """Return the program to use for a manual restore, and the flags that make it bump the etcd revision.

    If the revision is not bumped, Kubernetes watchers and caches miss changes after the restore. No flags are returned
    if the etcd version does not support them. If `server` is None, the latest etcd version is assumed.
    """
    program = "ETCDCTL_API=3 etcdctl" if restore_tool(server) == "etcdctl" else "etcdutl"
    if server is not None and not server.can_bump:
        return program, ()
    return program, ("--bump-revision", str(bump_revision), "--mark-compacted")
