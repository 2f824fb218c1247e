"""Resolves the `--to` option to the target etcd version of an upgrade.

The option accepts an etcd version (3.x) or a Kubernetes, Talos, k3s or RKE2 version (1.x). If a distribution's patch
release is not in bundled_etcd.py, the closest earlier release is used. Unknown minor releases are rejected, because
guessing could invalidate the upgrade check.

For known problems in individual etcd releases, see docs/concepts/upgrade-checks.md.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, replace

from etcd_dr.domain.etcd_version import KNOWN_MINORS, EtcdVersion
from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.nodes.bundled_etcd import K3S_RELEASES, RELEASES_BY_DISTRIBUTION
from etcd_dr.domain.platforms import get_platform
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint

MinorVersion = tuple[int, int]

_LATER_BUILD_VERSIONS = {(32, 11): "3.5.26", (33, 7): "3.5.26", (33, 13): "3.6.14", (34, 3): "3.6.7", (35, 0): "3.6.7"}
"""The etcd versions of the k3s and RKE2 builds (`+k3s2`, `+rke2r2`) that updated etcd, by (minor, patch)."""
_DISTRIBUTION_NAMES = {
    "kubernetes": "Kubernetes",
    "k8s": "Kubernetes",
    "kubeadm": "Kubernetes",
    "talos": "Talos",
    "k3s": "k3s",
    "rke2": "RKE2",
}
_KUBEADM_MANAGED_SETTINGS = frozenset(
    {"experimental-initial-corrupt-check", "experimental-watch-progress-notify-interval"}
)
"""Flags that kubeadm sets itself and renames to match the etcd version (cmd/kubeadm/app/phases/etcd/local.go)."""
_TARGET_VERSION = re.compile(
    r"(?:(?P<product>etcd|kubernetes|k8s|kubeadm|talos|k3s|rke2)[\s:=@/-]*)?"
    r"v?(?P<major>\d{1,3})\.(?P<minor>\d{1,3})(?:\.(?P<patch>\d{1,3}))?"
    r"(?P<build>[-+][\w.+-]{0,40})?",
    re.IGNORECASE,
)

_BUILD_SUFFIX = re.compile(r"(?P<product>k3s|rke2)(?:r?(?P<number>\d+))?$|k0s", re.IGNORECASE)
"""Matches the build suffix of a distribution that includes its own etcd, as in 1.34.3+rke2r1."""


@dataclass(frozen=True, slots=True)
class UpgradeTarget:
    """The etcd version that an upgrade installs.

    - `patch` is None for the latest patch release.
    - `bundled_with` is the distribution release, such as `Kubernetes 1.34`, or empty for a standalone etcd upgrade.
    - `managed_settings` are the settings that the distribution renames automatically.
    - `platform` is set if the distribution determines how the nodes run etcd.
    """

    minor: MinorVersion
    patch: int | None = None
    bundled_with: str = ""
    managed_settings: frozenset[str] = frozenset()
    platform: PlatformAdvice | None = None

    def __str__(self) -> str:
        return format_minor(self.minor) if self.patch is None else f"{format_minor(self.minor)}.{self.patch}"

    @property
    def description(self) -> str:
        return f"etcd {self} (with {self.bundled_with})" if self.bundled_with else f"etcd {self}"

    @property
    def version(self) -> EtcdVersion | None:
        return None if self.patch is None else EtcdVersion(*self.minor, self.patch)

    def is_before(self, patch: int) -> bool:
        return self.patch is not None and self.patch < patch


def format_minor(minor: MinorVersion) -> str:
    return f"{minor[0]}.{minor[1]}"


def next_minor_version(minor: MinorVersion) -> MinorVersion:
    return (minor[0], minor[1] + 1)


def minors_between(running: MinorVersion, target: MinorVersion) -> tuple[MinorVersion, ...]:
    """Return the minor versions after `running`, up to and including `target`."""
    if running[0] != target[0]:
        return ()
    return tuple((running[0], minor) for minor in range(running[1] + 1, target[1] + 1))


def parse_minor(version: str | None) -> MinorVersion | None:
    parsed = EtcdVersion.parse(f"{version}.0" if version and version.count(".") == 1 else version or "")
    return parsed.major_minor if parsed is not None else None


def parse_upgrade_target(text: str, *, platform: PlatformAdvice) -> UpgradeTarget:
    """Determine the target etcd version from the value of the `--to` option.

    Raises UsageError if the value is invalid or refers to an unknown release.
    """
    subject = f"--to {text[:60]}"

    def usage_error(message: str, next_step: str) -> UsageError:
        return UsageError(message, subject=subject, next_step=next_step)

    match = _TARGET_VERSION.fullmatch(text.strip())
    if match is None:
        raise usage_error(
            "invalid version; expected a version such as 3.6, 3.6.17 or 1.34",
            "Specify an etcd version, such as --to 3.6. For the etcd versions included in Kubernetes and Talos, see "
            "`etcd-dr docs etcd-releases`.",
        )
    product = (match["product"] or "").lower()
    major = int(match["major"])
    minor = int(match["minor"])
    patch = int(match["patch"]) if match["patch"] is not None else None
    if major == 3 and product in ("", "etcd"):
        if (major, minor) not in KNOWN_MINORS:
            raise usage_error(
                f"unsupported etcd version (supported: {format_minor(KNOWN_MINORS[0])} to "
                f"{format_minor(KNOWN_MINORS[-1])})",
                "If your etcd version is newer, check for an etcd-dr update that supports it.",
            )
        return UpgradeTarget((major, minor), patch)
    build = _BUILD_SUFFIX.search(match["build"] or "")
    if build is not None and build["product"] is None:
        raise usage_error(
            "cannot determine which etcd version this distribution includes",
            "Look up the etcd version in the distribution's release notes and specify it, such as --to 3.6.",
        )
    product = build["product"].lower() if build is not None else product
    name = _DISTRIBUTION_NAMES.get(product, "") if product else platform.distribution
    if major != 1 or not name:
        raise usage_error(
            "not a valid etcd 3.x version",
            "Specify an etcd version, such as --to 3.6, or a distribution and its version, such as --to "
            "kubernetes-1.34 or --to v1.34.3+k3s1. You can omit the distribution only if control_plane.platform is "
            "static-pod or the cluster runs on Talos.",
        )
    platform.validate_upgrade_release(name, minor, is_implied=not product, subject=subject)
    target = _bundled_target(name, minor, patch, usage_error)
    is_first_build = build is None or int(build["number"] or 1) == 1
    build_version = None if is_first_build else EtcdVersion.parse(_LATER_BUILD_VERSIONS.get((minor, patch or 0), ""))
    return target if build_version is None else replace(target, patch=build_version.patch)


def _bundled_target(
    name: str, minor: int, patch: int | None, usage_error: Callable[[str, str], UsageError]
) -> UpgradeTarget:
    table = RELEASES_BY_DISTRIBUTION[name]
    if minor not in table:
        lookup_hint = (
            hint(
                "To find the etcd version, run:",
                ShellCommand("kubeadm config images list --kubernetes-version VERSION"),
            )
            if name == "Kubernetes"
            else f"The {name} release notes list the etcd version."
        )
        raise usage_error(
            f"unknown {name} version (known: 1.{min(table)} to 1.{max(table)})",
            hint("Specify the etcd version that the release includes, such as --to 3.7.", lookup_hint),
        )
    entries = table[minor]
    versions = [etcd for first_patch, etcd in entries if patch is None or first_patch <= patch]
    version = EtcdVersion.parse(versions[-1] if versions else entries[0][1])
    assert version is not None  # noqa: S101 - the release tables contain only valid versions
    release = f"{name} 1.{minor}{'' if patch is None else f'.{patch}'}"
    return UpgradeTarget(
        version.major_minor,
        version.patch,
        release,
        managed_settings=_KUBEADM_MANAGED_SETTINGS if name == "Kubernetes" else frozenset(),
        platform=get_platform(name.lower()).advice if table is K3S_RELEASES else None,
    )
