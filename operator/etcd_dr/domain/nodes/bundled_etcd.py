"""The etcd version that each release of Kubernetes, Talos, k3s and RKE2 includes.

The versions come from these files at the release tags:

- Kubernetes: cmd/kubeadm/app/constants/constants.go (SupportedEtcdVersion).
- Talos: pkg/machinery/constants (DefaultEtcdVersion).
- RKE2, which uses the same etcd as k3s: scripts/version.sh.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from etcd_dr.domain.etcd_version import EtcdVersion

# Each table maps a distribution's minor version to (first patch release, etcd version) pairs, in ascending order.
KUBEADM_RELEASES: Mapping[int, Sequence[tuple[int, str]]] = {
    30: ((0, "3.5.12"), (14, "3.5.15")),
    31: ((0, "3.5.15"), (14, "3.5.24")),
    32: ((0, "3.5.16"), (10, "3.5.24")),
    33: ((0, "3.5.21"), (6, "3.5.24")),
    34: ((0, "3.6.4"), (2, "3.6.5")),
    35: ((0, "3.6.6"),),
    36: ((0, "3.6.8"),),
    37: ((0, "3.7.0"),),
    38: ((0, "3.7.3"),),  # as of v1.38.0-rc.0
}
TALOS_RELEASES: Mapping[int, Sequence[tuple[int, str]]] = {
    8: ((0, "3.5.16"), (4, "3.5.17")),
    9: ((0, "3.5.17"), (3, "3.5.18"), (5, "3.5.19"), (6, "3.5.21")),
    10: ((0, "3.5.21"), (9, "3.5.26")),
    11: ((0, "3.6.4"), (3, "3.6.5")),
    12: ((0, "3.6.7"), (5, "3.6.8"), (7, "3.6.9"), (8, "3.6.11"), (12, "3.6.14")),
    13: ((0, "3.6.9"), (1, "3.6.11"), (4, "3.6.12"), (10, "3.6.14")),
    14: ((0, "3.7.1"), (3, "3.7.2"), (5, "3.7.3"), (7, "3.7.4"), (9, "3.7.5")),
    15: ((0, "3.7.5"),),
}
K3S_RELEASES: Mapping[int, Sequence[tuple[int, str]]] = {
    27: ((0, "3.5.7"), (5, "3.5.9"), (15, "3.5.13")),
    28: ((0, "3.5.9"), (11, "3.5.13")),
    29: ((0, "3.5.9"), (6, "3.5.13"), (11, "3.5.16"), (14, "3.5.18"), (15, "3.5.19")),
    30: ((0, "3.5.9"), (2, "3.5.13"), (7, "3.5.16"), (10, "3.5.18"), (11, "3.5.19"), (12, "3.5.21")),
    31: ((0, "3.5.13"), (3, "3.5.16"), (6, "3.5.18"), (7, "3.5.19"), (8, "3.5.21")),
    32: ((0, "3.5.16"), (2, "3.5.18"), (3, "3.5.19"), (4, "3.5.21"), (11, "3.5.25"), (12, "3.5.26")),
    33: ((0, "3.5.21"), (7, "3.5.25"), (8, "3.5.26"), (11, "3.6.7"), (13, "3.6.12")),
    34: ((0, "3.6.4"), (2, "3.6.5"), (3, "3.6.6"), (4, "3.6.7"), (9, "3.6.12"), (10, "3.6.14")),
    35: ((0, "3.6.6"), (1, "3.6.7"), (6, "3.6.12"), (7, "3.6.14")),
    36: ((0, "3.6.7"), (2, "3.6.12"), (3, "3.6.14")),
}
RELEASES_BY_DISTRIBUTION = {
    "Kubernetes": KUBEADM_RELEASES,
    "Talos": TALOS_RELEASES,
    "k3s": K3S_RELEASES,
    "RKE2": K3S_RELEASES,
}


def release_rows() -> Iterator[tuple[str, str]]:
    for name, table in (("Kubernetes", KUBEADM_RELEASES), ("Talos", TALOS_RELEASES), ("k3s, RKE2", K3S_RELEASES)):
        for minor, entries in table.items():
            (_, first), *later = entries
            yield (
                f"{name} 1.{minor}",
                "; ".join([first, *(f"{etcd} since 1.{minor}.{patch}" for patch, etcd in later)]),
            )


def format_releases_with(etcd: EtcdVersion, distribution: str) -> str:
    """Format the distribution's releases that bundle the given etcd version or a later patch release.

    Example: `1.32.12 and later patches, 1.33.8 to 1.33.10`.
    """
    ranges = []
    for minor, entries in RELEASES_BY_DISTRIBUTION[distribution].items():
        patches = [
            patch
            for patch, text in entries
            if (bundled := EtcdVersion.parse(text)) and bundled >= etcd and bundled.major_minor == etcd.major_minor
        ]
        if patches:
            next_patch = next((patch for patch, _ in entries if patch > patches[-1]), None)
            range_end = "and later patches" if next_patch is None else f"to 1.{minor}.{next_patch - 1}"
            ranges.append(f"1.{minor}.{patches[0]} {range_end}")
    return ", ".join(ranges)
