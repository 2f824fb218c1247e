"""Builds current etcd minors, age and Kubernetes' programs from their Go modules, where Go is installed.

- A minor is built at its newest release, asked of the module proxy this machine's Go is set up with.
- etcd's modules carry `replace` lines, with which `go install module@version` refuses to work; a scratch module that
  requires the three of them at one version builds the same programs.
- An etcd is built once for all clones: it stays in their shared cache, and each place has a link to it.
- Go's own caches are used as the machine has them; only the programs are kept.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

from .place import NotServed, Place, run, say

ETCD_MINORS = ("3.6", "3.7")
_SERVER = "go.etcd.io/etcd/server/v3"
_CTL = "go.etcd.io/etcd/etcdctl/v3"
_UTL = "go.etcd.io/etcd/etcdutl/v3"
_AGE = "filippo.io/age"
_KUBERNETES = "k8s.io/kubernetes"
_BUILD_SECONDS = 1800
_KUBERNETES_SECONDS = 3600


def is_installed() -> bool:
    return shutil.which("go") is not None


def fetch_etcd(place: Place, minor: str, *, cache: Place) -> Path:
    """Bring etcd, etcdctl and etcdutl of the newest release of a minor such as `3.6` into the place.

    One to three minutes where no clone has built that release yet. Without a module proxy, the newest that one has.
    """
    with cache.held(), cache.partial() as scratch:
        built = cache.given_by(minor)
        try:
            version = newest_release(_SERVER, minor, cwd=scratch)
        except NotServed:
            if built is None:
                raise
        else:
            if built is None or built.name != f"etcd-{version.removeprefix('v')}":
                say(f"building etcd {version} (1 to 3 minutes; the result is cached for all clones)")
                built = _build_etcd(cache, minor, version=version, scratch=scratch)
    return place.link_directory(f"go-{minor}", built)


def _build_etcd(cache: Place, minor: str, *, version: str, scratch: Path) -> Path:
    _scratch_module(scratch, *(f"{module}@{version}" for module in (_SERVER, _CTL, _UTL)))
    # The last path element names the program, and `server` would be a poor name for etcd.
    _build(scratch, "-o", "etcd", _SERVER)
    _build(scratch, "-o", "etcdctl", _CTL)
    _build(scratch, "-o", "etcdutl", _UTL)
    return cache.put_etcd(minor, scratch=scratch, find=lambda name: scratch / name)


def build_age(place: Place) -> list[Path]:
    """Build the stock age programs."""
    with place.partial() as scratch:
        _scratch_module(scratch, f"{_AGE}@latest")
        entries = []
        for name in ("age", "age-keygen"):
            _build(scratch, "-o", name, f"{_AGE}/cmd/{name}")
            entries.append(place.put_program(f"go-{name}", scratch / name))
        return entries


def require_kubernetes(scratch: Path, minor: str) -> str:
    """Make `scratch` a module that builds the newest release of a minor such as `1.34`, and return its version.

    Kubernetes' own module carries `replace` lines to directories inside itself, which work for the main module only. So
    this one has the same requirements, and the published modules of the same release in their place.
    """
    run("go", "mod", "init", "tools.invalid/scratch", cwd=scratch)
    version = newest_release(_KUBERNETES, minor, cwd=scratch)
    module = source_of(scratch, _KUBERNETES, version)
    staged = f"v0{version.removeprefix('v1')}"  # k8s.io/api v0.37.2 belongs to Kubernetes v1.37.2
    lines = []
    for line in (module / "go.mod").read_text().splitlines():
        if line.startswith("module "):
            lines.append("module tools.invalid/scratch")
        elif "=> ./staging/src/" in line:
            name, _, directory = line.partition(" => ")
            lines.append(f"{name} => {directory.removeprefix('./staging/src/')} {staged}")
        elif not line.startswith("godebug"):
            lines.append(line)
    (scratch / "go.mod").write_text("\n".join([*lines, f"require {_KUBERNETES} {version}", ""]))
    shutil.copyfile(module / "go.sum", scratch / "go.sum")
    return version


def build_kubernetes(scratch: Path, program: str, *, version: str) -> Path:
    """Build one of Kubernetes' programs in a module that `require_kubernetes` made."""
    major, minor, _ = version.removeprefix("v").split(".")
    said = {"gitVersion": version, "gitMajor": major, "gitMinor": minor}
    packages = ("k8s.io/component-base/version", "k8s.io/client-go/pkg/version")
    stamps = [f"-X {package}.{name}={value}" for package in packages for name, value in said.items()]
    build_without_c(
        scratch, f"{_KUBERNETES}/cmd/{program}", to=scratch / program, linked=" ".join(["-s", "-w", *stamps])
    )
    return scratch / program


def build_without_c(module: Path, package: str, *, to: Path, linked: str = "-s -w") -> None:
    """Build a program that runs wherever it is put; `linked` is what the linker is told."""
    environ = {**os.environ, "CGO_ENABLED": "0", "GOFLAGS": "-mod=mod -buildvcs=false"}
    build = ("go", "build", "-trimpath", "-ldflags", linked, "-o", to, package)
    run(*build, cwd=module, env=environ, seconds=_KUBERNETES_SECONDS)


def source_of(scratch: Path, module: str, version: str) -> Path:
    """Return where Go keeps the source of a module, fetching it first if need be."""
    where = ("go", "list", "-mod=mod", "-m", "-f", "{{.Dir}}", f"{module}@{version}")
    listed = run(*where, cwd=scratch).strip()
    if not listed:
        run("go", "mod", "download", f"{module}@{version}", cwd=scratch, seconds=600)
        listed = run(*where, cwd=scratch).strip()
    return Path(listed)


def newest_release(module: str, minor: str, *, cwd: Path) -> str:
    """Return the highest `vMINOR.patch` of a module, pre-releases left out."""
    known = run("go", "list", "-m", "-versions", module, cwd=cwd, seconds=120).split()
    patches = [int(match[1]) for version in known if (match := re.fullmatch(rf"v{re.escape(minor)}\.(\d+)", version))]
    if not patches:
        raise NotServed(f"the Go module proxy has no release of {module} {minor}")
    return f"v{minor}.{max(patches)}"


def _scratch_module(scratch: Path, *requirements: str) -> None:
    run("go", "mod", "init", "tools.invalid/scratch", cwd=scratch)
    run("go", "get", *requirements, cwd=scratch, seconds=_BUILD_SECONDS)


def _build(scratch: Path, *arguments: str) -> None:
    run("go", "build", "-trimpath", *arguments, cwd=scratch, seconds=_BUILD_SECONDS)
