"""Atomic installation of third-party programs into a directory.

Files are prepared in a `.partial-*` directory and then renamed, so an incomplete download never appears under its final
name. A lock ensures that only one process installs at a time.

For each download source, such as a Debian suite, a stamp file records the installed path. Later runs read the stamp
file, so they need neither network access nor write access. To download everything again, delete the installation
directory.
"""

from __future__ import annotations

import contextlib
import fcntl
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from .process import log, run

ETCD_PROGRAMS = ("etcd", "etcdctl", "etcdutl")


def shared_cache(environ: Mapping[str, str]) -> Path:
    return Path(environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "etcd-dr"


class InstallDirectory:
    """A directory of downloaded or built programs that tracks where each program came from."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def installed_from(self, source: str) -> Path | None:
        stamp = self.root / ".stamps" / source
        if not stamp.is_file():
            return None
        entry = self.root / stamp.read_text().strip()
        return entry if entry.exists() else None

    @contextlib.contextmanager
    def lock(self) -> Iterator[None]:
        """Lock the directory exclusively, waiting if necessary, and remove the leftovers of interrupted runs."""
        self.root.mkdir(parents=True, exist_ok=True)
        with (self.root / ".lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                log(f"waiting for another process to finish installing into {self.root}")
                fcntl.flock(lock, fcntl.LOCK_EX)
            for stale in self.root.glob(".partial-*"):
                shutil.rmtree(stale, ignore_errors=True)
            yield

    @contextlib.contextmanager
    def staging_directory(self) -> Iterator[Path]:
        """Yield a temporary directory on the target filesystem, so files can be renamed into place."""
        with tempfile.TemporaryDirectory(prefix=".partial-", dir=self.root) as scratch:
            yield Path(scratch)

    def put_etcd(self, source: str, programs: Path) -> Path:
        """Move the etcd binaries from the directory `programs` to `etcd-<version>`, and return that directory.

        The version is read from the etcd binary, which also shows that it runs on this machine. etcdutl is optional,
        because it was added in etcd 3.5. An existing directory is not replaced.
        """
        with self.staging_directory() as scratch:
            directory = scratch / "etcd"
            directory.mkdir()
            for name in ETCD_PROGRAMS:
                if (programs / name).exists():
                    (programs / name).rename(directory / name).chmod(0o755)
            entry = self.root / f"etcd-{reported_version(directory / 'etcd')}"
            if not entry.exists():
                directory.rename(entry)
        self._write_stamp(source, entry)
        return entry

    def put_program(self, source: str, program: Path) -> Path:
        entry = self.root / "bin" / program.name
        entry.parent.mkdir(exist_ok=True)
        program.chmod(0o755)
        program.replace(entry)
        self._write_stamp(source, entry)
        return entry

    def put_directory(self, source: str, directory: Path) -> Path:
        entry = self.root / directory.name
        shutil.rmtree(entry, ignore_errors=True)
        directory.rename(entry)
        self._write_stamp(source, entry)
        return entry

    def link_directory(self, source: str, directory: Path) -> Path:
        entry = self.root / directory.name
        if not entry.exists():
            entry.unlink(missing_ok=True)  # Remove a dangling link to a deleted cache.
            entry.symlink_to(directory)
        self._write_stamp(source, entry)
        return entry

    def put_library(self, library: Path) -> Path:
        """Copy a shared library into `lib/`, replacing any existing version.

        If `library` is a symlink, its target is copied under the symlink's name.
        """
        entry = self.root / "lib" / library.name
        entry.parent.mkdir(exist_ok=True)
        partial = entry.with_name(f".{entry.name}.new")
        shutil.copyfile(library.resolve(), partial)
        partial.replace(entry)
        return entry

    def _write_stamp(self, source: str, entry: Path) -> None:
        stamp = self.root / ".stamps" / source
        stamp.parent.mkdir(exist_ok=True)
        stamp.write_text(f"{entry.relative_to(self.root)}\n")


def reported_version(etcd: Path) -> str:
    first_line = run(etcd, "--version", timeout_seconds=30).partition("\n")[0]
    return first_line.rpartition(" ")[2].strip()
