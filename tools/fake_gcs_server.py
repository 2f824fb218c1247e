"""Builds fake-gcs-server, an emulator of Google Cloud Storage, from its Go module."""

from __future__ import annotations

import os
from pathlib import Path

from .install_directory import InstallDirectory
from .process import run

_MODULE = "github.com/fsouza/fake-gcs-server"
_VERSION = "v1.56.1"
SOURCE = f"go-fake-gcs-server-{_VERSION}"
# These flags shorten the build. They omit the Google client's xDS and metrics packages, which the server does not use,
# and disable optimization and debug information.
_BUILD_FLAGS = ("-trimpath", "-tags=disable_grpc_modules", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w")


def fetch(install_dir: InstallDirectory) -> Path:
    with install_dir.staging_directory() as scratch:
        environ = {**os.environ, "GOBIN": str(scratch.resolve()), "CGO_ENABLED": "0"}
        run("go", "install", *_BUILD_FLAGS, f"{_MODULE}@{_VERSION}", cwd=scratch, env=environ, timeout_seconds=1800)
        return install_dir.put_program(SOURCE, scratch / "fake-gcs-server")
