"""`make release`: lay everything that users of a release install into `dist/`. docs/development/releasing.md

- Only what is committed, and only if package, chart and image carry the same version.
- All or nothing: `dist` gets its files at once, when everything is made, and what is in it already is never replaced.
- The same commit makes the same bytes: each date is the commit's (SOURCE_DATE_EPOCH).
- Nothing is published from here: `dist/publish.sh` has the commands, with every name filled in, for a person.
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

from etcd_dr.adapters.signatures import SshSignature, from_armor

from .bill_of_materials import write_bill
from .chart_renderings import render
from .container_image import ARCHITECTURE
from .place import NotServed, run, say

_PROJECT = Path(__file__).resolve().parents[1]
SUMS = "SHA256SUMS"
PUBLISHING = "publish.sh"
_SIGNER = "releases@etcd-dr"
_VERSIONS = {
    "the package": ("operator/etcd_dr/__init__.py", r'^__version__ = "(.+)"$'),
    "the chart": ("charts/etcd-dr/Chart.yaml", r"^version: (.+)$"),
    "the chart's appVersion": ("charts/etcd-dr/Chart.yaml", r'^appVersion: "(.+)"$'),
    "the image": ("deploy/Dockerfile", r"^ARG VERSION=(.+)$"),
}
_TO_FILL_IN = {
    "10.0.0.1": "CHANGE-ME-1",
    "10.0.0.2": "CHANGE-ME-2",
    "10.0.0.3": "CHANGE-ME-3",
    "company-backups": "CHANGE-ME",
    "eu-central-1": "CHANGE-ME",
    "age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2": "CHANGE-ME",
}
"""What the example names, and no cluster has."""
_MANIFEST = """\
# {name} for a kubeadm cluster. It saves a verified, encrypted snapshot to S3 every hour and monitors etcd.
#
# Replace each CHANGE-ME below:
# - The access key and secret key of the store.
# - The addresses of the control-plane nodes, one line per node.
# - The bucket and its region. For a store other than AWS, also add `endpoint: https://...`.
# - The recipient (public key) that `etcd-dr keygen` prints. Keep the private key outside the cluster.
#
# Then run:
#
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
_PUBLISHING = """\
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
    """What is released. `registry` is where the image and the chart are going to be, such as ghcr.io/etcd-dr."""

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


Part = Callable[[Release, Path], object]
"""Makes some of the files in a directory."""


def read_release(project: Path, *, registry: str) -> Release:
    """Return what a checkout would release. Raises NotServed where it is not committed, or its versions differ."""
    found = {what: _version(project / file, pattern) for what, (file, pattern) in _VERSIONS.items()}
    if len(set(found.values())) > 1:
        raise NotServed(f"the versions differ: {', '.join(f'{what} has {version}' for what, version in found.items())}")
    version = next(iter(found.values()))
    if changed := run("git", "status", "--porcelain", cwd=project).splitlines():
        listed = ", ".join(line[3:] for line in changed[:5])
        raise NotServed(
            f"the working tree has uncommitted changes ({listed}). Commit them, or run `git stash --include-untracked`."
        )
    commit, committed_at = run("git", "log", "-1", "--format=%H %ct", cwd=project).split()
    tagged = run(
        "git", "for-each-ref", "--format=%(objectname) %(*objectname)", f"refs/tags/v{version}", cwd=project
    ).split()
    if tagged and tagged[-1] != commit:
        raise NotServed(
            f"version {version} is already released: tag v{version} points to {tagged[-1][:12]}. Increase the "
            "version, or check out that tag."
        )
    return Release(version, commit, int(committed_at), registry.strip("/"))


def _version(file: Path, pattern: str) -> str:
    found = re.search(pattern, file.read_text(encoding="utf-8"), re.MULTILINE)
    return found[1] if found else "none"


def lay_out(release: Release, dist: Path, *, scratch: Path, parts: Sequence[Part]) -> Path:
    """Make all parts, with their sums and `publish.sh`, and give them to `dist` at once.

    Raises NotServed where `dist` holds anything, and where a part cannot be made; `dist` is left as it was.
    """
    _need_empty(dist)
    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir(parents=True)
    for part in parts:
        part(release, scratch)
    files = sorted(scratch.iterdir())
    (scratch / SUMS).write_text("".join(f"{_digest(file)}  {file.name}\n" for file in files))
    host = release.registry.partition("/")[0]
    image_files = [file.name for file in files if "-image-" in file.name]
    filled_in = _PUBLISHING.format(
        release=release, host=host, image_file=" ".join(image_files), files=" ".join(file.name for file in files)
    )
    (scratch / PUBLISHING).write_text(filled_in)
    _need_empty(dist)
    if dist.exists():
        dist.rmdir()
    return scratch.rename(dist)


def _need_empty(dist: Path) -> None:
    if dist.exists() and (there := sorted(path.name for path in dist.iterdir())):
        raise NotServed(f"{dist} is not empty (it contains {there[0]}). Move the files, or run `rm -r {dist}`.")


def _digest(file: Path) -> str:
    with file.open("rb") as opened:
        return hashlib.file_digest(opened, "sha256").hexdigest()


def make_packages(release: Release, directory: Path) -> None:
    """Build the wheel and the source distribution."""
    hatchling = (sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-t", "sdist", "-d", directory)
    run(*hatchling, cwd=_PROJECT, env=release.environment)


def make_chart(release: Release, directory: Path) -> Path:
    """Pack the chart with values for the published image, and return the package."""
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


def _replace(file: Path, texts: Mapping[str, str]) -> None:
    body = file.read_text(encoding="utf-8")
    for old, new in texts.items():
        if body.count(old) != 1:
            raise NotServed(
                f"expected exactly one occurrence of {old.strip()!r} in {file.name}, found {body.count(old)}"
            )
        body = body.replace(old, new)
    file.write_text(body, encoding="utf-8")


def _helm() -> Path:
    return Path(os.environ.get("ETCD_DR_TOOLS_DIR") or _PROJECT / ".tools") / "bin" / "helm"


def make_manifest(release: Release, directory: Path) -> None:
    """Write the one file that a cluster of kubeadm needs, with the packed chart's image; what must be filled in comes first."""
    example = _PROJECT / "deploy" / "examples" / "kubeadm-host-certificates.yaml"
    rendered = render(_helm(), directory / f"{release.name}.tgz", values=example, namespace="kube-system")
    for known, asked in _TO_FILL_IN.items():
        if known not in rendered:
            raise NotServed(f"{example.name} no longer contains {known}")
        rendered = rendered.replace(known, asked)
    documents = rendered.removeprefix("---\n").split("\n---\n")
    documents.sort(key=lambda each: "\nkind: ConfigMap\n" not in each)
    text = _MANIFEST.format(name=release.name) + "\n---\n".join(each.strip("\n") for each in documents) + "\n"
    (directory / f"{release.name}-kubeadm.yaml").write_text(text, encoding="utf-8")


def make_archive(release: Release, directory: Path) -> None:
    """Make the archive that runs without anything else."""
    _tool(release, "archive", directory)


def make_image(release: Release, directory: Path) -> None:
    """Make the image as a file, of what the archive holds."""
    _tool(release, "image_archive", directory, "--registry", release.registry)


def make_bill(release: Release, directory: Path) -> None:
    """Write what the archive is made of."""
    archive = directory / f"{release.name}-linux-{ARCHITECTURE}.tar.zst"
    target = directory / f"{release.name}.cdx.json"
    write_bill(archive, target, version=release.version, commit=release.commit, committed_at=release.committed_at)


PARTS = (make_packages, make_chart, make_manifest, make_archive, make_image, make_bill)


def _tool(release: Release, name: str, *arguments: str | Path) -> None:
    began = time.monotonic()
    done = subprocess.run(
        [sys.executable, "-m", f"tools.{name}", *arguments], cwd=_PROJECT, env=release.environment, check=False
    )
    if done.returncode != 0:
        raise NotServed(f"python -m tools.{name} exited with status {done.returncode}")
    say(f"{name}: {time.monotonic() - began:.0f} s")


def sign(dist: Path, key: Path) -> str:
    """Sign the sums, and so every file, and return the signer's line for `allowed_signers`. Raises NotServed.

    ssh-keygen may ask for a passphrase or for a touch.
    """
    command: list[str | Path] = ["ssh-keygen", "-Y", "sign", "-n", "file", "-f", key, SUMS]
    if subprocess.run(command, cwd=dist, check=False).returncode != 0:
        raise NotServed(
            f"the release in {dist} was built, but signing failed. To retry, run:\n  cd {dist} && "
            f"{shlex.join(map(str, command))}"
        )
    signature = SshSignature.parse(from_armor((dist / f"{SUMS}.sig").read_bytes()))
    return f"{_SIGNER} {signature.key_text}"


def main() -> None:
    arguments = argparse.ArgumentParser(prog="make release", description="Build the release artifacts in dist/.")
    arguments.add_argument(
        "--registry", default="ghcr.io/etcd-dr", help="the registry to which the image and the chart will be pushed"
    )
    arguments.add_argument(
        "--sign-key", type=lambda path: Path(path).expanduser().absolute(), help="the SSH key that signs the checksums"
    )
    asked = arguments.parse_args()
    dist = _PROJECT / "dist"
    try:
        if asked.sign_key is not None:
            run("ssh-keygen", "-l", "-f", asked.sign_key)  # found out now, and not when everything is made
        release = read_release(_PROJECT, registry=asked.registry)
        lay_out(release, dist, scratch=_PROJECT / "build" / "release", parts=PARTS)
        signer = sign(dist, asked.sign_key) if asked.sign_key is not None else None
    except NotServed as reason:
        sys.exit(f"make release: {reason}")
    say(f"built {release.name} from commit {release.commit[:12]} in dist/:")
    for file in sorted(dist.iterdir()):
        say(f"  {file.stat().st_size / 1e6:6.1f} MB  {file.name}")
    if signer is None:
        say(
            "the release is not signed. Before you publish it, run:\n  ssh-keygen -Y sign -n file -f "
            "~/.ssh/id_ed25519 dist/SHA256SUMS"
        )
    say(f"to verify the release, users add `{signer or f'{_SIGNER} YOUR-PUBLIC-KEY'}` to allowed_signers and run:")
    say(f"  ssh-keygen -Y verify -f allowed_signers -I {_SIGNER} -n file -s {SUMS}.sig < {SUMS}")
    say("to publish the release, log in to the registry and to GitHub, then run:\n  sh dist/publish.sh")


if __name__ == "__main__":
    main()
