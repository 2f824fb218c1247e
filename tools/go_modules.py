"""Build etcd, Helm, crictl, cert-manager and the Kubernetes programs from their Go modules.

The builds use the host's Go module proxy and caches, and Go verifies each module against its checksum database. etcd is
built once in a shared cache and is linked into the tools directory of each repository clone.

`go install module@version` rejects etcd's modules because they contain `replace` directives. The programs are therefore
built from a temporary module that requires the etcd server, etcdctl and etcdutl modules at the same version.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

from .install_directory import InstallDirectory, shared_cache
from .process import ToolError, log, run

_SERVER = "go.etcd.io/etcd/server/v3"
_CTL = "go.etcd.io/etcd/etcdctl/v3"
_UTL = "go.etcd.io/etcd/etcdutl/v3"
_HELM = "helm.sh/helm/v4"
_CRICTL = "sigs.k8s.io/cri-tools"
_CERT_MANAGER = "github.com/cert-manager/cert-manager"
_KUBERNETES = "k8s.io/kubernetes"
_BUILD_TIMEOUT_SECONDS = 3600


def fetch_etcd(install_dir: InstallDirectory, version: str) -> Path:
    """Install an etcd release such as 3.5.33, and build it first if it is not in the cache."""
    cache = InstallDirectory(shared_cache(os.environ) / "etcd")
    with cache.lock():
        built = cache.installed_from(version) or _build_etcd(cache, version)
    return install_dir.link_directory(f"go-{version}", built)


def _build_etcd(cache: InstallDirectory, version: str) -> Path:
    with cache.staging_directory() as scratch:
        _init_module(scratch)
        log(f"building etcd {version} with Go (1 to 3 minutes; the result is cached for all clones)")
        _require(scratch, *(f"{module}@v{version}" for module in (_SERVER, _CTL, _UTL)))
        for name, module in (("etcd", _SERVER), ("etcdctl", _CTL), ("etcdutl", _UTL)):
            build_static(scratch, module, to=scratch / name)
        return cache.put_etcd(version, scratch)


def build_helm(directory: Path, *, version: str) -> None:
    _init_module(directory)
    log(f"building Helm {version} with Go (about 5 minutes)")
    _require(directory, f"{_HELM}@v{version}")
    ldflags = f"-s -w -X {_HELM}/internal/version.version=v{version}"
    build_static(directory, f"{_HELM}/cmd/helm", to=directory / "helm", ldflags=ldflags)


def build_crictl(directory: Path, *, version: str) -> None:
    _init_module(directory)
    log(f"building crictl {version} with Go (3 to 5 minutes)")
    source = directory / "source"
    shutil.copytree(_fetch_source(directory, _CRICTL, f"v{version}"), source, copy_function=shutil.copyfile)
    run("chmod", "-R", "u+w", source)
    ldflags = f"-s -w -X {_CRICTL}/pkg/version.Version={version}"
    build_static(source, "./cmd/crictl", to=directory / "crictl", ldflags=ldflags)


def build_cert_manager(scratch: Path, *, main: Path, version: str, to: Path) -> None:
    """Build the Go file `main` with cert-manager's module, and put the program and the module's CRDs in `to`."""
    _init_module(scratch)
    log(f"building cert-manager {version} with Go (2 to 5 minutes; the result is cached for all clones)")
    _require(scratch, f"{_CERT_MANAGER}@v{version}")
    shutil.copyfile(main, scratch / "main.go")
    build_static(scratch, ".", to=to / "cert-manager")
    (to / "crds").mkdir()
    for definition in (_fetch_source(scratch, _CERT_MANAGER, f"v{version}") / "deploy/crds").glob("*.yaml"):
        shutil.copyfile(definition, to / "crds" / definition.name)


def init_kubernetes_module(scratch: Path, minor: str) -> str:
    """Create a Go module in `scratch` for building Kubernetes, and return the selected Kubernetes version.

    The latest patch release of `minor` is selected. The Kubernetes module refers to its staging directories with
    `replace` directives, which Go applies only in the main module. The new module therefore copies the requirements,
    and replaces each staging directory with the published module of the same release.
    """
    _init_module(scratch)
    version = _newest_release(_KUBERNETES, minor, cwd=scratch)
    module = _fetch_source(scratch, _KUBERNETES, version)
    staging_version = f"v0{version.removeprefix('v1')}"  # k8s.io/api v0.37.2 belongs to Kubernetes v1.37.2
    lines = []
    for line in (module / "go.mod").read_text().splitlines():
        if line.startswith("module "):
            lines.append("module tools.invalid/scratch")
        elif "=> ./staging/src/" in line:
            name, _, directory = line.partition(" => ")
            lines.append(f"{name} => {directory.removeprefix('./staging/src/')} {staging_version}")
        elif not line.startswith("godebug"):
            lines.append(line)
    (scratch / "go.mod").write_text("\n".join([*lines, f"require {_KUBERNETES} {version}", ""]))
    shutil.copyfile(module / "go.sum", scratch / "go.sum")
    return version


def build_kubernetes(scratch: Path, program: str, *, version: str) -> Path:
    """Build a Kubernetes program in a module that `init_kubernetes_module` created."""
    major, minor, _ = version.removeprefix("v").split(".")
    version_info = {"gitVersion": version, "gitMajor": major, "gitMinor": minor}
    packages = ("k8s.io/component-base/version", "k8s.io/client-go/pkg/version")
    version_flags = [f"-X {package}.{name}={value}" for package in packages for name, value in version_info.items()]
    build_static(
        scratch, f"{_KUBERNETES}/cmd/{program}", to=scratch / program, ldflags=" ".join(["-s", "-w", *version_flags])
    )
    return scratch / program


def build_static(module: Path, package: str, *, to: Path, ldflags: str = "-s -w") -> None:
    environ = {**os.environ, "CGO_ENABLED": "0", "GOFLAGS": "-mod=mod -buildvcs=false"}
    build = ("go", "build", "-trimpath", "-ldflags", ldflags, "-o", to, package)
    run(*build, cwd=module, env=environ, timeout_seconds=_BUILD_TIMEOUT_SECONDS)


def _fetch_source(scratch: Path, module: str, version: str) -> Path:
    command = ("go", "list", "-mod=mod", "-m", "-f", "{{.Dir}}", f"{module}@{version}")
    directory = run(*command, cwd=scratch).strip()
    if not directory:
        run("go", "mod", "download", f"{module}@{version}", cwd=scratch, timeout_seconds=600)
        directory = run(*command, cwd=scratch).strip()
    return Path(directory)


def _newest_release(module: str, minor: str, *, cwd: Path) -> str:
    versions = run("go", "list", "-m", "-versions", module, cwd=cwd, timeout_seconds=120).split()
    patches = [
        int(match[1]) for version in versions if (match := re.fullmatch(rf"v{re.escape(minor)}\.(\d+)", version))
    ]
    if not patches:
        raise ToolError(f"the Go module proxy has no release of {module} {minor}")
    return f"v{minor}.{max(patches)}"


def _init_module(scratch: Path) -> None:
    run("go", "mod", "init", "tools.invalid/scratch", cwd=scratch)


def _require(scratch: Path, *requirements: str) -> None:
    run("go", "get", *requirements, cwd=scratch, timeout_seconds=_BUILD_TIMEOUT_SECONDS)
