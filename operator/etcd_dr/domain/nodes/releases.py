"""Which etcd an upgrade would bring, and what is known of single releases.

- kubeadm, Talos, k3s and RKE2 bring an etcd of their own with each release. `--to` takes theirs as well as etcd's,
  because their versions begin with 1 and etcd's with 3.
- The tables are Kubernetes' (cmd/kubeadm/app/constants/constants.go, SupportedEtcdVersion), Talos'
  (pkg/machinery/constants, DefaultEtcdVersion; its newest from release notes) and RKE2's (scripts/version.sh), which
  has k3s' etcd, read at those tags. Between two of them the earlier one counts; a release that is newer than all gets
  the last one of its minor, and one of an unknown minor is refused: a guess would be worse than a question.
- What is wrong with a release is etcd's changelog and issues, tried where it says so in docs/concepts/upgrade-checks.md.

Settings that a newer minor does not know any more:

- As a flag such a setting ends etcd at its start, whatever its value. As a variable it is a warning, and in a
  --config-file nothing at all: what it did is off from then on.
- The new names of `--experimental-…` came with 3.6, which knows the old ones as well: there is a
  release in which to rename them.
- The table is held against real programs (tests/real/test_upgrade_settings.py).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.nodes.bundled_etcd import K3S_RELEASES, RELEASES_BY_DISTRIBUTION, TALOS_RELEASES
from etcd_dr.domain.nodes.etcd import WrittenSettings
from etcd_dr.domain.nodes.platforms import Platform, platform_named
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint

Minor = tuple[int, int]

_BUILT_AGAIN = {(32, 11): "3.5.26", (33, 7): "3.5.26", (33, 13): "3.6.14", (34, 3): "3.6.7", (35, 0): "3.6.7"}
"""The etcd of a second build of k3s and RKE2 (`+k3s2`, `+rke2r2`) where it is a newer one."""
_NAMES = {
    "kubernetes": "Kubernetes",
    "k8s": "Kubernetes",
    "kubeadm": "Kubernetes",
    "talos": "Talos",
    "k3s": "k3s",
    "rke2": "RKE2",
}
_OF_KUBEADM = frozenset({"experimental-initial-corrupt-check", "experimental-watch-progress-notify-interval"})
"""What kubeadm sets for each etcd, by the names that this one knows (cmd/kubeadm/app/phases/etcd/local.go)."""
KNOWN_MINORS: Sequence[Minor] = ((3, 4), (3, 5), (3, 6), (3, 7))
_ASKED = re.compile(
    r"(?:(?P<product>etcd|kubernetes|k8s|kubeadm|talos|k3s|rke2)[\s:=@/-]*)?v?(?P<major>\d{1,3})\.(?P<minor>\d{1,3})(?:\.(?P<patch>\d{1,3}))?"
    r"(?P<build>[-+][\w.+-]{0,40})?",
    re.IGNORECASE,
)

_BUILD = re.compile(r"(?P<product>k3s|rke2)(?:r?(?P<number>\d+))?$|k0s", re.IGNORECASE)
"""In a release of Kubernetes whose etcd is not kubeadm's, such as 1.34.3+rke2r1."""
_GATES = {
    "experimental-stop-grpc-service-on-defrag": "StopGRPCServiceOnDefrag",
    "experimental-initial-corrupt-check": "InitialCorruptCheck",
    "experimental-compact-hash-check-enabled": "CompactHashCheck",
    "experimental-txn-mode-write-with-shared-buffer": "TxnModeWriteWithSharedBuffer",
    "experimental-enable-lease-checkpoint": "LeaseCheckpoint",
    "experimental-enable-lease-checkpoint-persist": "LeaseCheckpointPersist",
}
_RENAMED = (
    *(
        "bootstrap-defrag-threshold-megabytes",
        "compact-hash-check-time",
        "compaction-batch-limit",
        "compaction-sleep-interval",
    ),
    *(
        "corrupt-check-time",
        "distributed-tracing-address",
        "distributed-tracing-instance-id",
        "distributed-tracing-sampling-rate",
    ),
    *("distributed-tracing-service-name", "downgrade-check-time", "enable-distributed-tracing", "memory-mlock"),
    *("peer-skip-client-san-verification", "snapshot-catchup-entries", "warning-apply-duration"),
    *("warning-unary-request-duration", "watch-progress-notify-interval"),
)
GONE: Mapping[tuple[int, int], Mapping[str, str]] = {
    (3, 5): {
        "debug": "log-level=debug",
        "log-output": "log-outputs",
        "log-package-levels": "",
        "experimental-backend-bbolt-freelist-type": "backend-bbolt-freelist-type",
    },
    (3, 6): dict.fromkeys(
        (
            *("enable-v2", "experimental-enable-v2v3", "proxy", "proxy-dial-timeout", "proxy-failure-wait"),
            *("proxy-read-timeout", "proxy-refresh-interval", "proxy-write-timeout"),
        ),
        "",
    ),
    (3, 7): {
        **dict.fromkeys(("discovery", "discovery-proxy"), ""),  # a member that has its data goes by neither
        **{f"experimental-{name}": name for name in _RENAMED},
        **{name: f"feature-gates={gate}=" for name, gate in _GATES.items()},
    },
}
"""What each minor does not know any more, with the setting that takes its place; empty: there is none."""
_FILE_NAMES = {"experimental-snapshot-catch-up-entries": "experimental-snapshot-catchup-entries"}
"""Keys of a --config-file that are spelt otherwise than their flag."""
_OFF = ("", "false", "off", "0")
_SWITCHED_ON = ("log-level=debug",)
"""What takes the place of a switch that is on; of one that is off, nothing does."""


@dataclass(frozen=True, slots=True)
class ComingEtcd:
    """The etcd that an upgrade brings. `patch` None: the newest of its minor. `brought_by` is whose upgrade it is, as
    `Kubernetes 1.34`; empty: etcd's own. `renames` are the settings that whoever brings it has made, and renames by
    itself. `commands` are those of its distribution, where that tells how the nodes run etcd."""

    minor: Minor
    patch: int | None = None
    brought_by: str = ""
    renames: frozenset[str] = frozenset()
    commands: Platform | None = None

    def __str__(self) -> str:
        return f"{minor_text(self.minor)}{'' if self.patch is None else f'.{self.patch}'}"

    @property
    def said(self) -> str:
        """The release with who brings it."""
        return f"etcd {self} (with {self.brought_by})" if self.brought_by else f"etcd {self}"

    @property
    def version(self) -> EtcdVersion | None:
        """The exact release; None where the newest patch is meant."""
        return None if self.patch is None else EtcdVersion(*self.minor, self.patch)

    def is_before(self, patch: int) -> bool:
        """Whether it is an older patch of its minor; the newest one is none."""
        return self.patch is not None and self.patch < patch


def minor_text(minor: Minor) -> str:
    return f"{minor[0]}.{minor[1]}"


def following(minor: Minor) -> Minor:
    return (minor[0], minor[1] + 1)


def minors_between(running: Minor, coming: Minor) -> tuple[Minor, ...]:
    """Return the minors that an upgrade comes to, in order, the last one included."""
    return (
        tuple((running[0], minor) for minor in range(running[1] + 1, coming[1] + 1)) if running[0] == coming[0] else ()
    )


def minor_of(version: str | None) -> Minor | None:
    """Return the minor of a version such as `3.5.0` or `3.5`; None where there is none."""
    found = EtcdVersion.parse(f"{version}.0" if version and version.count(".") == 1 else version or "")
    return found.minor_line if found is not None else None


def coming_etcd(text: str, *, platform: Platform) -> ComingEtcd:
    """Return which etcd is meant by `3.6`, `3.6.17`, `1.34` on kubeadm, or `1.12` on Talos. Raises UsageError."""

    def refusal(why: str, next_step: str) -> UsageError:
        return UsageError(why, subject=f"--to {text[:60]}", next_step=next_step)

    found = _ASKED.fullmatch(text.strip())
    if found is None:
        raise refusal(
            "invalid version; expected a version such as 3.6, 3.6.17 or 1.34",
            "Specify an etcd version, such as --to 3.6. For the etcd versions included in Kubernetes and Talos, see "
            "`etcd-dr docs etcd-releases`.",
        )
    product = (found["product"] or "").lower()
    major = int(found["major"])
    minor = int(found["minor"])
    patch = int(found["patch"]) if found["patch"] is not None else None
    if major == 3 and product in ("", "etcd"):
        if (major, minor) not in KNOWN_MINORS:
            raise refusal(
                f"unsupported etcd version (supported: {minor_text(KNOWN_MINORS[0])} to "
                f"{minor_text(KNOWN_MINORS[-1])})",
                "If your etcd version is newer, check for an etcd-dr update that supports it.",
            )
        return ComingEtcd((major, minor), patch)
    build = _BUILD.search(found["build"] or "")
    if build is not None and build["product"] is None:
        raise refusal(
            "cannot determine which etcd version this distribution includes",
            "Look up the etcd version in the distribution's release notes and specify it, such as --to 3.6.",
        )
    product = build["product"].lower() if build is not None else product
    name = _NAMES.get(product, "") if product else platform.distribution
    if major != 1 or not name:
        raise refusal(
            "not a valid etcd 3.x version",
            "Specify an etcd version, such as --to 3.6, or a distribution and its version, such as --to "
            "kubernetes-1.34 or --to v1.34.3+k3s1. You can omit the distribution only if control_plane.platform is "
            "static-pod or the cluster runs on Talos.",
        )
    if platform.has_machine_api and (name != "Talos" or (not product and minor > max(TALOS_RELEASES))):
        raise refusal(
            f"unknown Talos version (on Talos, upgrading Kubernetes to {major}.{minor} does not change the etcd "
            "version)",
            "Specify a Talos version, such as --to 1.12, or an etcd version, such as --to 3.6.",
        )
    coming = _brought(name, minor, patch, refusal)
    is_first_build = build is None or int(build["number"] or 1) == 1
    again = None if is_first_build else EtcdVersion.parse(_BUILT_AGAIN.get((minor, patch or 0), ""))
    return coming if again is None else replace(coming, patch=again.patch)


def _brought(name: str, minor: int, patch: int | None, refusal: Callable[[str, str], UsageError]) -> ComingEtcd:
    """Return what a release of a distribution brings; without a patch, its newest one."""
    table = RELEASES_BY_DISTRIBUTION[name]
    if minor not in table:
        how = (
            hint(
                "To find the etcd version, run:",
                ShellCommand("kubeadm config images list --kubernetes-version VERSION"),
            )
            if name == "Kubernetes"
            else f"The {name} release notes list the etcd version."
        )
        raise refusal(
            f"unknown {name} version (known: 1.{min(table)} to 1.{max(table)})",
            hint("Specify the etcd version that the release includes, such as --to 3.7.", how),
        )
    steps = table[minor]
    reached = [etcd for since, etcd in steps if patch is None or since <= patch]
    version = EtcdVersion.parse(reached[-1] if reached else steps[0][1])
    assert version is not None  # noqa: S101 - the tables above
    said = f"{name} 1.{minor}{'' if patch is None else f'.{patch}'}"
    return ComingEtcd(
        version.minor_line,
        version.patch,
        said,
        renames=_OF_KUBEADM if name == "Kubernetes" else frozenset(),
        commands=platform_named(name.lower()) if table is K3S_RELEASES else None,
    )


class Written(StrEnum):
    """Where a setting is made."""

    FLAG = "flag"
    VARIABLE = "variable"
    FILE = "file"


_REFUSED: Mapping[tuple[int, int], frozenset[tuple[str, str, Written]]] = {
    (3, 5): frozenset(("logger", "capnslog", written) for written in Written),
    (3, 6): frozenset(("v2-deprecation", "not-yet", written) for written in (Written.FLAG, Written.VARIABLE)),
}
"""Values with which a minor does not start, where the setting itself stays."""


@dataclass(frozen=True, slots=True)
class GoneSetting:
    """A setting that the next release does not take. `instead` is the one in its place, empty where there is none.

    `ends_etcd`: etcd does not start with it. Else what it did is off from then on.
    """

    name: str
    value: str
    written: Written
    instead: str
    ends_etcd: bool

    @property
    def said(self) -> str:
        """How it is written there."""
        return self._as_written(self.name, self.value)

    @property
    def replacement(self) -> str:
        """What to write in the same place instead; empty where nothing takes its place."""
        if not self.instead:
            return ""
        name, equals, value = self.instead.partition("=")
        if value.endswith("=") or not equals:
            value += self.value
        return self._as_written(name, value)

    def _as_written(self, name: str, value: str) -> str:
        if self.written is Written.VARIABLE:
            return f"ETCD_{name.upper().replace('-', '_')}={value}"
        return f"--{name}={value}" if self.written is Written.FLAG else f"{name}: {value}"


def gone_settings(settings: WrittenSettings, minors: Sequence[tuple[int, int]]) -> tuple[GoneSetting, ...]:
    """Return what is set here and not taken by the minors that an upgrade comes to. Without a new
    name, what was off harms only as a flag."""
    places = ((Written.FLAG, settings.flags), (Written.VARIABLE, settings.variables), (Written.FILE, settings.config))
    return tuple(
        found
        for minor in minors
        for written, made in places
        for name, value in made.items()
        if (found := _judged(name, value, written, minor)) is not None
    )


def serves_v2(settings: WrittenSettings) -> bool:
    """Whether a member of 3.5 answers the v2 API: each health probe is a request of it then."""
    places = (settings.flags, settings.variables, settings.config)
    return any(made.get("enable-v2", "").lower() not in _OFF for made in places)


def _judged(name: str, value: str, written: Written, minor: tuple[int, int]) -> GoneSetting | None:
    if (name, value, written) in _REFUSED.get(minor, ()):
        return GoneSetting(name, value, written, "", ends_etcd=True)
    instead = GONE.get(minor, {}).get(_FILE_NAMES.get(name, name))
    is_off = value.lower() in _OFF
    if is_off and instead in _SWITCHED_ON:
        instead = ""
    if instead is None or (written is not Written.FLAG and not instead and is_off):
        return None
    return GoneSetting(name, value, written, instead, ends_etcd=written is Written.FLAG)
