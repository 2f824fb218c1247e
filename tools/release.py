"""Build all release artifacts in `dist/` (`make release`). See docs/development/releasing.md.

- The working tree must be clean, and the package, chart and image must have the same version.
- `dist` is populated atomically after all artifacts are built. Existing files are never replaced.
- The build is reproducible, because all timestamps are set to the commit time (SOURCE_DATE_EPOCH).
- Nothing is published. A maintainer runs the generated `dist/publish.sh`.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from etcd_dr.adapters.sshsig import SshSignature, from_armor

from .bill_of_materials import write_sbom
from .chart_renderings import render
from .container_image import ARCHITECTURE
from .process import ToolError, log, run

_PROJECT = Path(__file__).resolve().parents[1]
CHECKSUMS_FILE = "SHA256SUMS"
PUBLISH_SCRIPT = "publish.sh"
_SIGNER = "releases@etcd-dr"
_VERSIONS = {
    "the package": ("operator/etcd_dr/__init__.py", r'^__version__ = "(.+)"$'),
    "the chart": ("charts/etcd-dr/Chart.yaml", r"^version: (.+)$"),
    "the chart's appVersion": ("charts/etcd-dr/Chart.yaml", r'^appVersion: "(.+)"$'),
    "the image": ("deploy/Dockerfile", r"^ARG VERSION=(.+)$"),
}
_PLACEHOLDERS = {
    "company-backups": "CHANGE-ME",
    "eu-central-1": "CHANGE-ME",
    "age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2": "CHANGE-ME",
}
"""Example values that are replaced with placeholders in the released manifest."""
_MANIFEST = """\
# {name} for a kubeadm cluster. It saves a verified, encrypted and signed snapshot to S3 every hour, records the changes
# in between, and monitors etcd. It deletes the snapshots that `retention` below does not keep.
# The pod runs as root and can read /etc/kubernetes on its node, so that each snapshot includes the cluster's CA keys.
#
# Replace each CHANGE-ME below:
# - The access key and secret key of the store.
# - The bucket and its region. For a store other than AWS, also add `endpoint: https://...`.
# - The recipient (public key) that this command prints. Keep etcd-dr.key outside the cluster.
#     etcd-dr config keygen --to etcd-dr.key --operator-key signing.key
#
# Then run:
#
#   kubectl -n kube-system create secret generic etcd-dr-signing --from-file=signing.key
#   kubectl apply --server-side -f {name}-kubeadm.yaml
#   kubectl -n kube-system logs deployment/etcd-dr
#
# For Talos, an external etcd, two replicas or alerts, use the Helm chart ({name}.tgz).
---
apiVersion: v1
kind: Secret
metadata:
  name: etcd-dr-store
  namespace: kube-system
stringData:
  access-key: CHANGE-ME
  secret-key: CHANGE-ME
---
"""
_PUBLISH_TEMPLATE = """\
#!/bin/sh
# Publishes {release.name}, built from commit {release.commit}:
# the image, the chart, and the GitHub release with all files. Log in first:
#
#   skopeo login {host}; helm registry login {host}; gh auth login
#
# If the script fails, fix the cause and run it again. Pushing the same files twice is safe.
set -eu
cd "$(dirname "$0")"
sha256sum --check --quiet SHA256SUMS
skopeo copy oci-archive:{image_file} docker://{release.image}
helm push {release.name}.tgz oci://{release.registry}/charts
gh release create v{release.version} --target {release.commit} --title {release.name} \\
  --notes 'See CHANGELOG.md for the changes, and docs/how-to/verify-a-release.md for how to verify these files.' \\
  SHA256SUMS* {files}
"""


@dataclass(frozen=True, slots=True)
class Release:
    """A release's version, commit and target registry (such as registry.invalid/etcd-dr)."""

    version: str
    commit: str
    committed_at: int
    registry: str

    @property
    def name(self) -> str:
        return f"etcd-dr-{self.version}"

    @property
    def image(self) -> str:
        return f"{self.registry}/etcd-dr:{self.version}"

    @property
    def environment(self) -> dict[str, str]:
        return {**os.environ, "SOURCE_DATE_EPOCH": str(self.committed_at), "TZ": "UTC"}


BuildStep = Callable[[Release, Path], object]


def read_release(project: Path, *, registry: str) -> Release:
    """Return the release that would be built from a checkout.

    Raises ToolError if the checkout has uncommitted changes or inconsistent versions, or if the version's tag points to
    another commit.
    """
    versions = {component: _read_version(project / file, pattern) for component, (file, pattern) in _VERSIONS.items()}
    if len(set(versions.values())) > 1:
        raise ToolError(
            f"the versions differ: {', '.join(f'{component} has {version}' for component, version in versions.items())}"
        )
    version = next(iter(versions.values()))
    if changed := run("git", "status", "--porcelain", cwd=project).splitlines():
        paths = ", ".join(line[3:] for line in changed[:5])
        raise ToolError(
            f"the working tree has uncommitted changes ({paths}). Commit them, or run `git stash --include-untracked`."
        )
    commit, committed_at = run("git", "log", "-1", "--format=%H %ct", cwd=project).split()
    tagged = run(
        "git", "for-each-ref", "--format=%(objectname) %(*objectname)", f"refs/tags/v{version}", cwd=project
    ).split()
    if tagged and tagged[-1] != commit:
        raise ToolError(
            f"version {version} is already released: tag v{version} points to {tagged[-1][:12]}. Increase the "
            "version, or check out that tag."
        )
    return Release(version, commit, int(committed_at), registry.strip("/"))


def _read_version(file: Path, pattern: str) -> str:
    match = re.search(pattern, file.read_text(encoding="utf-8"), re.MULTILINE)
    return match[1] if match else "none"


def build_release(release: Release, dist: Path, *, scratch: Path, steps: Sequence[BuildStep]) -> Path:
    """Build the artifacts and move them to `dist`, which must be empty."""
    _require_empty(dist)
    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir(parents=True)
    for step in steps:
        step(release, scratch)
    files = sorted(scratch.iterdir())
    (scratch / CHECKSUMS_FILE).write_text("".join(f"{_digest(file)}  {file.name}\n" for file in files))
    host = release.registry.partition("/")[0]
    image_files = [file.name for file in files if "-image-" in file.name]
    script = _PUBLISH_TEMPLATE.format(
        release=release, host=host, image_file=" ".join(image_files), files=" ".join(file.name for file in files)
    )
    (scratch / PUBLISH_SCRIPT).write_text(script)
    _require_empty(dist)
    if dist.exists():
        dist.rmdir()
    return scratch.rename(dist)


def _require_empty(dist: Path) -> None:
    if dist.exists() and (entries := sorted(path.name for path in dist.iterdir())):
        raise ToolError(f"{dist} is not empty (it contains {entries[0]}). Move the files, or run `rm -r {dist}`.")


def _digest(file: Path) -> str:
    with file.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()


def make_packages(release: Release, directory: Path) -> None:
    hatchling = (sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-t", "sdist", "-d", directory)
    run(*hatchling, cwd=_PROJECT, env=release.environment)


def make_chart(release: Release, directory: Path) -> Path:
    copy = directory / ".chart" / "etcd-dr"
    shutil.copytree(_PROJECT / "charts" / "etcd-dr", copy)
    registry, _, path = f"{release.registry}/etcd-dr".partition("/")
    _replace(
        copy / "values.yaml",
        {'  registry: ""\n': f"  registry: {registry}\n", "  repository: etcd-dr\n": f"  repository: {path}\n"},
    )
    platforms = {"[linux/amd64, linux/arm64]": f"[linux/{ARCHITECTURE}]"}
    _replace(copy / "Chart.yaml", {f"image: etcd-dr:{release.version}\n": f"image: {release.image}\n", **platforms})
    run(_helm(), "package", copy, "--destination", directory, env={**release.environment, "HOME": str(copy.parent)})
    shutil.rmtree(copy.parent)
    return directory / f"{release.name}.tgz"


def _replace(file: Path, replacements: Mapping[str, str]) -> None:
    body = file.read_text(encoding="utf-8")
    for old, new in replacements.items():
        if body.count(old) != 1:
            raise ToolError(
                f"expected exactly one occurrence of {old.strip()!r} in {file.name}, found {body.count(old)}"
            )
        body = body.replace(old, new)
    file.write_text(body, encoding="utf-8")


def _helm() -> Path:
    return Path(os.environ.get("ETCD_DR_TOOLS_DIR") or _PROJECT / ".tools") / "bin" / "helm"


def make_manifest(release: Release, directory: Path) -> None:
    """Render the packaged chart as a single manifest file for kubeadm clusters.

    The YAML documents that users must edit are placed at the top of the file.
    """
    example = _PROJECT / "deploy" / "examples" / "kubeadm-recommended.yaml"
    rendered = render(_helm(), directory / f"{release.name}.tgz", values=example, namespace="kube-system")
    for example_value, placeholder in _PLACEHOLDERS.items():
        if example_value not in rendered:
            raise ToolError(f"{example.name} no longer contains {example_value}")
        rendered = rendered.replace(example_value, placeholder)
    documents = rendered.removeprefix("---\n").split("\n---\n")
    documents.sort(key=lambda document: "\nkind: ConfigMap\n" not in document)
    text = _MANIFEST.format(name=release.name) + "\n---\n".join(document.strip("\n") for document in documents) + "\n"
    (directory / f"{release.name}-kubeadm.yaml").write_text(text, encoding="utf-8")


def make_archive(release: Release, directory: Path) -> None:
    _run_tool(release, "archive", directory)


def make_image(release: Release, directory: Path) -> None:
    _run_tool(release, "image_archive", directory, "--registry", release.registry)


def make_sbom(release: Release, directory: Path) -> None:
    archive = directory / f"{release.name}-linux-{ARCHITECTURE}.tar.zst"
    target = directory / f"{release.name}.cdx.json"
    write_sbom(archive, target, version=release.version, commit=release.commit, committed_at=release.committed_at)


BUILD_STEPS = (make_packages, make_chart, make_manifest, make_archive, make_image, make_sbom)


def _run_tool(release: Release, name: str, *arguments: str | Path) -> None:
    started_at = time.monotonic()
    result = subprocess.run(
        [sys.executable, "-m", f"tools.{name}", *arguments], cwd=_PROJECT, env=release.environment, check=False
    )
    if result.returncode != 0:
        raise ToolError(f"python -m tools.{name} exited with status {result.returncode}")
    log(f"{name}: {time.monotonic() - started_at:.0f} s")


def sign(dist: Path, key: Path) -> str:
    """Sign the checksum file, and return the line that identifies the signer in an `allowed_signers` file.

    ssh-keygen may prompt for a passphrase or a security key. Raises ToolError if signing fails.
    """
    command: list[str | Path] = ["ssh-keygen", "-Y", "sign", "-n", "file", "-f", key, CHECKSUMS_FILE]
    if subprocess.run(command, cwd=dist, check=False).returncode != 0:
        raise ToolError(
            f"the release in {dist} was built, but signing failed. To retry, run:\n  cd {dist} && "
            f"{shlex.join(map(str, command))}"
        )
    signature = SshSignature.parse(from_armor((dist / f"{CHECKSUMS_FILE}.sig").read_bytes()))
    return f"{_SIGNER} {signature.key_text}"


def main() -> None:
    parser = argparse.ArgumentParser(prog="make release", description="Build the release artifacts in dist/.")
    parser.add_argument(
        "--registry",
        default="registry.invalid/etcd-dr",
        help="the registry to which the image and the chart will be pushed",
    )
    parser.add_argument(
        "--sign-key", type=lambda path: Path(path).expanduser().absolute(), help="the SSH key that signs the checksums"
    )
    options = parser.parse_args()
    dist = _PROJECT / "dist"
    try:
        if options.sign_key is not None:
            run("ssh-keygen", "-l", "-f", options.sign_key)  # Check the key before the slow build.
        release = read_release(_PROJECT, registry=options.registry)
        build_release(release, dist, scratch=_PROJECT / "build" / "release", steps=BUILD_STEPS)
        signer = sign(dist, options.sign_key) if options.sign_key is not None else None
    except ToolError as error:
        sys.exit(f"make release: {error}")
    log(f"built {release.name} from commit {release.commit[:12]} in dist/:")
    for file in sorted(dist.iterdir()):
        log(f"  {file.stat().st_size / 1e6:6.1f} MB  {file.name}")
    if signer is None:
        log(
            "the release is not signed. Before you publish it, run:\n  ssh-keygen -Y sign -n file -f "
            "~/.ssh/id_ed25519 dist/SHA256SUMS"
        )
    log(f"to verify the release, users add `{signer or f'{_SIGNER} YOUR-PUBLIC-KEY'}` to allowed_signers and run:")
    log(f"  ssh-keygen -Y verify -f allowed_signers -I {_SIGNER} -n file -s {CHECKSUMS_FILE}.sig < {CHECKSUMS_FILE}")
    log("to publish the release, log in to the registry and to GitHub, then run:\n  sh dist/publish.sh")


if __name__ == "__main__":
    main()
