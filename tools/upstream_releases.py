"""Download programs from their makers, pinned by version and SHA-256.

The checksums of etcd, kubectl and crictl are from Kubespray (roles/kubespray_defaults/vars/main/checksums.yml in commit
46dbdd39 of kubernetes-sigs/kubespray). The checksums of Helm are from its release notes
(https://github.com/helm/helm/releases/tag/v4.2.0). Those of SeaweedFS are from public installation scripts that pin the
same release and agree with each other.
"""

from __future__ import annotations

import hashlib
import http.client
import platform
import shutil
import tarfile
import urllib.error
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from urllib.parse import urlsplit

from .install_directory import ETCD_PROGRAMS
from .process import ToolError

# This limits each wait for the server, not the entire download. A firewall that drops packets causes this much delay.
_TIMEOUT_SECONDS = 8.0
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


@dataclass(frozen=True, slots=True)
class Release:
    """A published .tar.gz archive or single binary. `sha256` has one checksum for each architecture."""

    programs: tuple[str, ...]
    version: str
    url_template: str
    sha256: Mapping[str, str]


ETCD = Release(
    ETCD_PROGRAMS,
    "3.5.33",
    "https://github.com/etcd-io/etcd/releases/download/v{version}/etcd-v{version}-linux-{architecture}.tar.gz",
    {
        "amd64": "5025b5b24d81a9616b6e284ccd439b9a3df055ef8fdcdc142af3ec8f6a3b3c95",
        "arm64": "0764c5c0acef155f4bfa0487791cc5776adef66315bf16ec0653883bfd463a90",
    },
)
ETCD_3_6 = Release(
    ETCD_PROGRAMS,
    "3.6.14",
    ETCD.url_template,
    {
        "amd64": "ffe840ff9295808e88cce2794a18a5ac87f12a5203c8314d0bf6aa119b41bac5",
        "arm64": "fa1b80565ee6fc2df1ae6f57a508b221f3ecc7d591c317c581cd8281b0842b3e",
    },
)
CRICTL = Release(
    ("crictl",),
    "1.34.0",
    "https://github.com/kubernetes-sigs/cri-tools/releases/download/v{version}/crictl-v{version}-linux-{architecture}.tar.gz",
    {
        "amd64": "a8ff2a3edb37a98daf3aba7c3b284fe0aa5bff24166d896ab9ef64c8913c9f51",
        "arm64": "c31d252e203df5f4cf37f314bd3092eb79087e791631c1e607087c74b6d0423f",
    },
)
SEAWEEDFS = Release(
    ("weed",),
    "4.48",
    "https://github.com/seaweedfs/seaweedfs/releases/download/{version}/linux_{architecture}.tar.gz",
    {
        "amd64": "4a7d108384d044d95212d1342cdda9533fa55842c1c9b41f606ca3c8a9561124",
        "arm64": "557e92c38c5c7d180748eb8e2b2b45e426f8e5282a4caca8e098a90d09f03a07",
    },
)
HELM = Release(
    ("helm",),
    "4.2.0",
    "https://get.helm.sh/helm-v{version}-linux-{architecture}.tar.gz",
    {
        "amd64": "97dbeb971be4ac4b27e3839976d9564c0fb35c6f3b1da89dd1e292d236af4096",
        "arm64": "1f8de130dfbd04de64978e7b852a7a547be1404956a366608276d2520b678670",
    },
)
KUBECTL = Release(
    ("kubectl",),
    "1.34.3",
    "https://dl.k8s.io/release/v{version}/bin/linux/{architecture}/kubectl",
    {
        "amd64": "ab60ca5f0fd60c1eb81b52909e67060e3ba0bd27e55a8ac147cbc2172ff14212",
        "arm64": "46913a7aa0327f6cc2e1cc2775d53c4a2af5e52f7fd8dacbfbfd098e757f19e9",
    },
)


def download(release: Release, directory: Path, *, timeout_seconds: float = _TIMEOUT_SECONDS) -> None:
    """Download the release for this machine, verify its checksum, and put its programs in `directory`."""
    architecture = _ARCHITECTURES.get(platform.machine())
    if architecture is None:
        raise ToolError(f"no release is pinned for the architecture {platform.machine()}")
    url = release.url_template.format(version=release.version, architecture=architecture)
    file = directory / "download"
    _save(url, file, timeout_seconds=timeout_seconds)
    with file.open("rb") as content:
        digest = hashlib.file_digest(content, "sha256").hexdigest()
    if digest != release.sha256[architecture]:
        raise ToolError(f"{url} has the SHA-256 {digest}, but {release.sha256[architecture]} was expected")
    if url.endswith(".tar.gz"):
        _extract_programs(file, release.programs, directory)
    else:
        file.rename(directory / release.programs[0])


def _save(url: str, file: Path, *, timeout_seconds: float) -> None:
    try:
        with urllib.request.urlopen(url, timeout=timeout_seconds) as response, file.open("wb") as target:
            shutil.copyfileobj(response, target)
    except (OSError, http.client.HTTPException) as error:
        cause = error.reason if type(error) is urllib.error.URLError else error
        raise ToolError(f"cannot download from {urlsplit(url).hostname}: {cause}") from error


def _extract_programs(file: Path, programs: tuple[str, ...], directory: Path) -> None:
    with tarfile.open(file) as archive:
        for member in archive:
            name = PurePosixPath(member.name).name
            if name in programs and (content := archive.extractfile(member)) is not None:
                with (directory / name).open("wb") as target:
                    shutil.copyfileobj(content, target)
    if missing := [name for name in programs if not (directory / name).exists()]:
        raise ToolError(f"the archive does not contain {', '.join(missing)}")
