"""Implements the kubeadm operations of `KubeadmNode` for nodes that are accessed through a shell.

File contents travel in tar archives on standard input and output, so keys never appear in a command line.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Mapping, Sequence

from etcd_dr.adapters.kubeadm.file_archive import pack_files, unpack_files
from etcd_dr.adapters.nodes.inspection import parse_version_output
from etcd_dr.adapters.nodes.node import FencingServiceT, FencingShellNode
from etcd_dr.adapters.nodes.scripts import EXIT_CONFLICT, EXIT_NOT_FOUND
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.domain.kubeadm.reprovision_files import KUBEADM_MANIFESTS
from etcd_dr.domain.nodes.kms import DataKeys, KmsProvider, WrappedKey
from etcd_dr.domain.nodes.kubernetes_paths import KUBERNETES_DIRECTORY, MANIFESTS_DIRECTORY
from etcd_dr.domain.text import collapse_whitespace, escape_unprintable, format_size
from etcd_dr.errors import NodeFault
from etcd_dr.hints import hint
from etcd_dr.ports.kubeadm import EndpointProbe, MachineFile, PluginTrial

_STATE_DIRECTORY = "/var/lib/etcd-dr"
_MAX_READ_BYTES = 32 << 20
_ERROR_LINES = 12

# Arguments: MAX_BYTES PATH...
_READ_FILES = """\
limit=$1
shift
cd /
for path in "$@"; do
  shift
  if [ -e "$path" ]; then set -- "$@" "${path#/}"; fi
done
if [ $# -gt 0 ]; then tar -c -h -f - -- "$@" | head -c "$limit"; fi
"""

# Prints the manifests that recoveries have moved aside, oldest first. Arguments: KUBERNETES_DIRECTORY.
_LIST_MOVED_MANIFESTS = 'ls -tr -- "$1"/etcd-dr-*/*.yaml 2>/dev/null || true\n'

_FIND_EXISTING = """for path in "$@"; do if [ -e "$path" ]; then printf '%s\\n' "$path"; fi; done\n"""

_PRINT_VERSION = 'bounded "$1" --version 2>/dev/null || true\n'

_ENABLE_UNIT = 'systemctl enable -- "$1"\n'

# Arguments: HOST PORT.
_PROBE_ENDPOINT = """\
if command -v getent >/dev/null 2>&1; then
  echo "addresses $(bounded getent ahosts "$1" | cut -d ' ' -f 1 | tr '\\n' ' ')"
fi
if command -v bash >/dev/null 2>&1; then
  seconds=3
  if bounded bash -c ': < "/dev/tcp/$0/$1"' "$1" "$2" 2>/dev/null; then echo "open yes"; else echo "open no"; fi
fi
"""

# Enters the work directory $1, and waits for a kubeadm that an interrupted run has left behind.
_ENTER = """\
work=$1
shift
mkdir -p -- "$work/patches"
cd -- "$work"
exec 9> lock
if command -v flock >/dev/null 2>&1; then flock 9; fi
"""

_WRITE_WORK_FILES = f"{_ENTER}tar -x -m -f -\n"

_DELETE_WORK_FILES = f"""{_ENTER}rm -rf -- "$@"\n"""

_DELETE_WORK_DIRECTORY = """\
if [ -s "$1/errors" ]; then exit 0; fi
rm -rf -- "$1"
rmdir -- "${1%/*}" 2>/dev/null || true
"""

# kubeadm writes to files, because it would be killed by SIGPIPE if it wrote to a broken connection.
_RUN_KUBEADM = f"""\
{_ENTER}trap '' HUP
mkdir -p dry-run
: > output
: > errors
umask 022
export KUBEADM_INIT_DRYRUN_DIR="$work/dry-run"
status=0
kubeadm "$@" < /dev/null > output 2> errors || status=$?
if [ "$status" != 0 ]; then cat errors; exit {EXIT_CONFLICT}; fi
said=$(cat output)
rm -f output errors
printf '%s\\n' "$said"
"""

# Creates the files in the archive on standard input that the machine lacks, and prints their paths. `created` lists a
# file before it exists, so that `_MAKE_BLANK` finds it after any interruption.
# Arguments: WORK_DIR DATA_DIR DIRECTORY...
_INSTALL_FILES = f"""\
{_ENTER}if [ ! -d original ]; then
  printf '%s\\n' "$1" > data-dir
  rm -rf original.part
  mkdir original.part
  if [ -d {KUBERNETES_DIRECTORY} ]; then cp -a {KUBERNETES_DIRECTORY}/. original.part/; fi
  mv original.part original
fi
shift
for directory in "$@"; do (umask 022; mkdir -p -- "$directory"); done
trap 'rm -rf -- "$work/staged"' EXIT
rm -rf staged
mkdir staged
tar -x -p -m -f - -C staged
find staged -type f | while read -r file; do
  path=${{file#staged}}
  if [ -e "$path" ]; then continue; fi
  printf '%s\\n' "$path" >> created
  (umask 022; mkdir -p -- "${{path%/*}}")
  cp -p -- "$file" "${{path%/*}}/.etcd-dr-part"  # The kubelet ignores hidden files.
  settle "${{path%/*}}/.etcd-dr-part"
  mv -- "${{path%/*}}/.etcd-dr-part" "$path"
  printf '%s\\n' "$path"
done
systemctl enable --no-reload kubelet >/dev/null 2>&1 || true  # kubeadm starts the kubelet, but does not enable it.
"""

# `kubeadm reset` as a whole would delete etcd's data. Arguments: WORK_DIR RECOVERY_ID.
_MAKE_BLANK = f"""\
if [ ! -d "$1/original" ]; then exit {EXIT_NOT_FOUND}; fi
{_ENTER}unit=$(sed -n '/\\.service$/p' created 2>/dev/null) || true
if [ -f "$unit" ]; then
  systemctl disable --now -- "${{unit##*/}}"
  rm -f -- "$unit.d"/*etcd-dr*
fi
socket=$(sed -n 's/^  criSocket: //p' kubeadm.yaml)
pki=$(sed -n 's/^certificatesDir: //p' kubeadm.yaml)
kubeadm reset phase cleanup-node ${{socket:+"--cri-socket=$socket"}} ${{pki:+"--cert-dir=$pki"}} \\
  < /dev/null > output 2>&1 || {{ tail -n 5 output >&2; exit 1; }}
member=$(cat data-dir)/member
if [ -e "$member" ]; then mv -- "$member" "$member.etcd-dr-$1-abandoned"; fi
if [ -f created ]; then while read -r path; do rm -f -- "$path"; done < created; fi
if [ -n "$unit" ]; then
  systemctl daemon-reload
  systemctl reset-failed -- "${{unit##*/}}" 2>/dev/null || true
fi
rm -rf -- "{KUBERNETES_DIRECTORY}/etcd-dr-$1"
for entry in original/* original/.[!.]*; do
  if [ -e "$entry" ]; then cp -a -- "$entry" {KUBERNETES_DIRECTORY}/; fi
done
cd /
rm -rf -- "$work"
"""


class ShellKubeadmNode(FencingShellNode[FencingServiceT]):
    """A node that kubeadm can set up."""

    def read_files(self, paths: Collection[str], *, deadline: float) -> Mapping[str, MachineFile]:
        """Read all files in one round trip, and raise NodeFault if they exceed the size limit.

        `adapters/control_plane_files.py` reads one file at a time instead, because a backup must keep the files that
        fit its limits and record why each other file is missing.
        """
        archive = self._shell.run(_READ_FILES, str(_MAX_READ_BYTES), *paths, deadline=deadline).output
        if len(archive) >= _MAX_READ_BYTES:
            raise NodeFault(
                f"the files that the static pods need are larger than {format_size(_MAX_READ_BYTES)}",
                subject=self.name,
                next_step=f"Move any large files out of these paths: {', '.join(paths)}",
            )
        return unpack_files(archive) if archive else {}

    def read_static_pods(self, *, deadline: float) -> Mapping[str, MachineFile]:
        session = NodeSession.start(self._shell, deadline=deadline)
        moved = session.output(_LIST_MOVED_MANIFESTS, KUBERNETES_DIRECTORY).decode().splitlines()
        files = self.read_files([*moved, MANIFESTS_DIRECTORY], deadline=session.seconds_left)
        manifests = {
            f"{MANIFESTS_DIRECTORY}/{posixpath.basename(path)}": files[path] for path in moved if path in files
        }
        manifests = {path: file for path, file in manifests.items() if path in KUBEADM_MANIFESTS}
        return manifests | {path: file for path, file in files.items() if path not in moved}

    def find_existing(self, paths: Collection[str], *, deadline: float) -> frozenset[str]:
        output = self._shell.run(_FIND_EXISTING, *paths, deadline=deadline).output if paths else b""
        return frozenset(output.decode(errors="replace").splitlines())

    def read_etcd_version(self, program: str, *, deadline: float) -> str:
        return parse_version_output(self._shell.run(_PRINT_VERSION, program, deadline=deadline).output) or ""

    def enable_unit(self, name: str, *, deadline: float) -> None:
        NodeSession.start(self._shell, deadline=deadline).output(_ENABLE_UNIT, name)

    def probe_endpoint(self, host: str, port: int, *, deadline: float) -> EndpointProbe:
        output = self._shell.run(_PROBE_ENDPOINT, host, str(port), deadline=deadline).output.decode(errors="replace")
        results = {words[0]: words[1:] for words in map(str.split, output.splitlines()) if words}
        return EndpointProbe(
            addresses=tuple(dict.fromkeys(results["addresses"])) if "addresses" in results else None,
            accepts_connections=results["open"] == ["yes"] if "open" in results else None,
        )

    def query_kms_plugin(
        self, provider: KmsProvider, keys: Sequence[WrappedKey], *, trial: PluginTrial | None, deadline: float
    ) -> DataKeys:
        from etcd_dr.adapters.kubeadm.kms_plugin import query_plugin  # noqa: PLC0415 - it imports gRPC

        return query_plugin(NodeSession.start(self._shell, deadline=deadline), provider, keys, trial)

    def write_work_files(self, files: Mapping[str, bytes], *, recovery_id: str, deadline: float) -> str:
        session, work_dir = self._start(recovery_id, deadline)
        archive = pack_files({name: MachineFile(0o600, body) for name, body in files.items()})
        session.run(_WRITE_WORK_FILES, work_dir, feed=lambda write: write(archive))
        return work_dir

    def delete_work_files(self, names: Sequence[str], *, recovery_id: str, deadline: float) -> None:
        session, work_dir = self._start(recovery_id, deadline)
        session.run(_DELETE_WORK_FILES, work_dir, *names)

    def delete_work_directory(self, *, recovery_id: str, deadline: float) -> None:
        session, work_dir = self._start(recovery_id, deadline)
        session.run(_DELETE_WORK_DIRECTORY, work_dir)

    def run_kubeadm(self, *arguments: str, recovery_id: str, deadline: float) -> str:
        session, work_dir = self._start(recovery_id, deadline)
        result = session.run(_RUN_KUBEADM, work_dir, *arguments)
        output = result.output.decode(errors="replace")
        if result.status != EXIT_CONFLICT:
            return output
        command = " ".join(word for word in arguments if not word.startswith("-"))
        raise session.fault(
            f"kubeadm {command} failed: {_summarize_errors(output)}",
            next_step=hint(
                f"Fix the problem on the node. kubeadm's output is in {work_dir}/output and {work_dir}/errors."
            ),
            context={"said": "\n".join(output.splitlines()[-_ERROR_LINES:])},
        )

    def install_files(
        self,
        files: Mapping[str, MachineFile],
        *,
        directories: Sequence[str] = (),
        data_dir: str,
        recovery_id: str,
        deadline: float,
    ) -> tuple[str, ...]:
        session, work_dir = self._start(recovery_id, deadline)
        archive = pack_files(files)
        result = session.run(_INSTALL_FILES, work_dir, data_dir, *directories, feed=lambda write: write(archive))
        return tuple(sorted(result.output.decode().splitlines()))

    def make_blank(self, *, recovery_id: str, deadline: float) -> bool:
        session, work_dir = self._start(recovery_id, deadline)
        return session.run(_MAKE_BLANK, work_dir, recovery_id).status != EXIT_NOT_FOUND

    def _start(self, recovery_id: str, deadline: float) -> tuple[NodeSession, str]:
        session = NodeSession.start(self._shell, deadline=deadline, recovery_id=recovery_id)
        return session, f"{_STATE_DIRECTORY}/{recovery_id}"


def _summarize_errors(errors: str) -> str:
    """Return the failed preflight checks, or else kubeadm's last error."""
    lines = [line.strip() for line in errors.splitlines() if line.strip() and "--v=5" not in line]
    failed_checks = [line for line in lines if line.startswith("[ERROR ")]
    last_error = [line for line in lines if line.startswith("error")][-1:]
    return escape_unprintable(collapse_whitespace("; ".join(failed_checks or last_error or lines[-1:])))[:1000]
