"""POSIX shell scripts that inspect static pods, move their manifests and stop their containers.

In the argument lists, PARENT_DIR is the parent of MANIFESTS_DIR. RECOVERY_DIR is `PARENT_DIR/etcd-dr-<recovery id>`.
"""

from __future__ import annotations

from etcd_dr.adapters.nodes.script_files import load_script
from etcd_dr.adapters.nodes.scripts import (
    EXIT_NOT_FOUND,
    EXIT_STILL_RUNNING,
    FILTER_LOG,
    FIND_PROCESS_FUNCTION,
    JOURNAL,
)

# Defines a function that prints the path of a manifest in the newest recovery directory that contains it.
_MOVED_AWAY = """\
moved_away() {
  ls -dt -- "$beside"/etcd-dr-*/ 2>/dev/null | while read -r kept; do
    for name in "$kept$1" "$kept$1.original"; do
      if [ -f "$name" ]; then printf '%s\\n' "$name"; exit 0; fi
    done
  done
}
"""
# Prints an `at:FILE` section with the path and contents of each manifest, even if a recovery has moved it.
_FIND_MANIFESTS = f"""\
{_MOVED_AWAY}for file in "$@"; do
  where=$manifests/$file
  if [ ! -f "$where" ]; then where=$(moved_away "$file"); fi
  if [ -n "$where" ]; then section "at:$file"; printf '%s\\n' "$where"; cat -- "$where"; fi
done
"""
FIND_MANIFESTS = f"manifests=$1 beside=$2\nshift 2\n{_FIND_MANIFESTS}"
"""A script that locates and prints manifests. Arguments: MANIFESTS_DIR PARENT_DIR FILE..."""

FIND_MISPLACED_MANIFESTS = load_script(__file__, "misplaced_manifests")
INSTALLATION = load_script(__file__, "installation")
KUBEADM_CREDENTIALS = load_script(__file__, "kubeadm_credentials")
MOVE_FILES = load_script(__file__, "move_files")
RENEW_CERTIFICATE = load_script(__file__, "renew_certificate")

# Moves the given manifests to the recovery directory. It first records whether each manifest was in place, and never
# overwrites that record. Prints the recorded `yes` or `no` for each file.
_MOVE_AWAY = """\
if [ ! -d "$kept" ]; then mkdir -p -- "$kept"; fi
is_moved= is_noted=
for file in "$@"; do
  if [ -e "$kept/$file.ran" ]; then continue; fi
  if [ -e "$manifests/$file" ]; then echo yes; else echo no; fi > "$kept/$file.ran.part"
  is_noted=1
done
if [ -n "$is_noted" ]; then
  settle "$kept"/*.ran.part
  for file in "$@"; do
    if [ ! -e "$kept/$file.ran" ]; then mv -- "$kept/$file.ran.part" "$kept/$file.ran"; fi
  done
fi
for file in "$@"; do
  if [ ! -e "$manifests/$file" ]; then continue; fi
  older=1
  if [ -e "$kept/$file" ]; then
    while [ -e "$kept/$file.older-$older" ]; do older=$((older + 1)); done
    mv -- "$kept/$file" "$kept/$file.older-$older"
  fi
  mv -- "$manifests/$file" "$kept/$file"
  is_moved=1
done
if [ -n "$is_moved" ]; then settle "$manifests" "$kept"; fi
for file in "$@"; do cat -- "$kept/$file.ran"; done
"""

# Moves all but the first SKIP_COUNT files to the recovery directory. Prints a `ran` section for the moved files, and
# the output of `FIND_MANIFESTS` for all files.
# Arguments: MANIFESTS_DIR PARENT_DIR RECOVERY_DIR SKIP_COUNT FILE...
MOVE_AWAY = f"""\
move_away() {{
shift "$only_found"
{_MOVE_AWAY}}}
manifests=$1 beside=$2 kept=$3 only_found=$4
shift 4
section ran
set -eu
move_away "$@"
set +eu
{_FIND_MANIFESTS}"""

# Moves the manifests that other recoveries have moved away to this recovery's directory. Those of etcd's clients count
# as previously active. That of etcd does not, because an abort must not start etcd on data that may have been moved.
# Arguments: MANIFESTS_DIR PARENT_DIR RECOVERY_DIR ETCD_FILE FILE...
TAKE_OVER = f"""\
manifests=$1 beside=$2 own=$3 etcd=$4
shift 3
{_MOVED_AWAY}for file in "$@"; do
  if [ -z "$file" ] || [ -e "$manifests/$file" ] || [ -e "$own/$file" ]; then continue; fi
  other=$(moved_away "$file") || true
  if [ "${{other##*/}}" != "$file" ]; then continue; fi
  mkdir -p -- "$own"
  if [ "$file" != "$etcd" ]; then
    echo yes > "$own/$file.ran.part"
    settle "$own/$file.ran.part"
    mv -- "$own/$file.ran.part" "$own/$file.ran"
  fi
  mv -- "$other" "$own/$file"
  settle "$own" "${{other%/*}}"
done
"""

# Moves manifests back, and prints any that are in neither directory. Arguments: MANIFESTS_DIR RECOVERY_DIR FILE...
MOVE_BACK = f"""\
manifests=$1 kept=$2 is_absent=
shift 2
for file in "$@"; do
  if [ -e "$manifests/$file" ]; then continue; fi
  if [ -e "$kept/$file" ]; then mv -- "$kept/$file" "$manifests/$file"; else printf '%s\\n' "$file"; is_absent=1; fi
done
settle "$manifests" "$kept"
if [ -n "$is_absent" ]; then exit {EXIT_NOT_FOUND}; fi
"""

# Prints the manifests that were in place before the recovery. Arguments: RECOVERY_DIR FILE...
LIST_PREVIOUSLY_ACTIVE = """\
kept=$1
shift
for file in "$@"; do
  if [ -e "$kept/$file.ran" ] && [ "$(cat -- "$kept/$file.ran")" = yes ]; then printf '%s\\n' "$file"; fi
done
"""

# Backs up a manifest in the recovery directory, then replaces it with JOIN_FILE from the same directory.
# Arguments: MANIFESTS_DIR FILE RECOVERY_DIR JOIN_FILE.
INSTALL_JOIN_MANIFEST = """\
if [ ! -e "$3/$2.original" ]; then
  cp -p -- "$3/$2" "$3/$2.original.part"
  mv -- "$3/$2.original.part" "$3/$2.original"
fi
mv -f -- "$3/$4" "$3/$2"
settle "$3"
"""

RESTORE_ORIGINAL_MANIFEST = """\
if [ ! -e "$3/$2.original" ]; then exit 0; fi
if [ -e "$1/$2" ]; then mv -f -- "$3/$2.original" "$1/$2"; else mv -f -- "$3/$2.original" "$3/$2"; fi
settle "$1" "$3"
"""

# crictl writes its own warnings to the same stream as the container's standard error.
_WITHOUT_WARNINGS = "/^time=.* level=warning msg=.* connect using default endpoints/d"

# Defines functions that print a container's log. Arguments: CONTAINER LINE_COUNT FILE_COUNT. Each container start
# creates a log file, and the newest FILE_COUNT files are read. Callers try the files first, because the container
# runtime may hang.
_READ_LOGS = f"""\
log_of_files() {{
  ls -t /var/log/pods/kube-system_"$1"-*/"$1"/*.log 2>/dev/null | head -n "$3" | sed '1!G;h;$!d' | \
while read -r file; do
    tail -n "$2"0 -- "$file"
  done | {FILTER_LOG}
}}
log_of_runtime() {{
  if ! command -v crictl >/dev/null 2>&1; then return 0; fi
  id=$(bounded crictl ps -a -q --name "^$1\\$" --label io.kubernetes.pod.namespace=kube-system 2>/dev/null | head -n 1)
  if [ -n "$id" ]; then bounded crictl logs --timestamps --tail "$2"0 "$id" 2>&1 | \
sed '{_WITHOUT_WARNINGS}' | {FILTER_LOG}; fi
}}
"""

_LOG = """\
said=$(log_of_files "$@")
if [ -n "$said" ]; then printf '%s\\n' "$said"; else log_of_runtime "$@"; fi
"""
LOG = f'{_READ_LOGS}set -- "$1" "$2" 1\n{_LOG}'
"""A script that prints the tail of a container's newest log. Arguments: CONTAINER LINE_COUNT."""
ETCD_LOG = f'{_READ_LOGS}set -- "$1" "$2" 2\n{_LOG}'
"""Like `LOG`, but includes the previous container's log, which may show why etcd exited."""

# Kubespray's kubelet reads the first file, although kubeadm also writes the second.
STATIC_POD_PATH = """\
section staticPodPath
sed -n 's/^staticPodPath: *//p' /etc/kubernetes/kubelet-config.yaml /var/lib/kubelet/config.yaml 2>/dev/null | head -n 1
"""

# Prints the node's static pod manifests. The given files are also searched for in recovery directories.
# Arguments: MANIFESTS_DIR PARENT_DIR FILE...
INSPECT = f"""\
manifests=$1 beside=$2
section manifests
if [ -d "$1" ]; then echo directory; fi
for file in "$1"/*; do
  if [ -f "$file" ]; then
    section "manifest:${{file##*/}}"
    head -c 65536 -- "$file"
  fi
done
section fences
for kept in "$2"/etcd-dr-*/; do
  for file in "$kept"*.yaml; do
    if [ -f "$file" ] && [ ! -e "$1/${{file##*/}}" ]; then printf '%s\\n' "$file"; fi
  done
done
{STATIC_POD_PATH}shift 2
{_FIND_MANIFESTS}"""

# Prints kubelet and container runtime diagnostics for `doctor`. Arguments: ETCD_CONTAINER LINE_COUNT KUBELET_UNIT.
INSPECT_RUNTIME = f"""\
{_READ_LOGS}{JOURNAL}section log; log_of_files "$1" "$2" 2
asked kubelet systemctl show -p LoadState,ActiveState,Result,NRestarts -- "$3"
for unit in containerd.service crio.service cri-docker.service; do
  asked "runtime:$unit" systemctl show -p LoadState,ActiveState -- "$unit"
done
{load_script(__file__, "api_server_errors")}section kubelet_log; journal "$3" "$2"
if command -v crictl >/dev/null 2>&1; then
  asked containers crictl ps -a -o json
  section crictl_log; log_of_runtime "$1" "$2"
fi
"""

_RESTART_WATCH_SECONDS = 1
"""How long to watch for a restart after stopping a container gracefully."""

# Stops containers whose manifests were moved away.
# Arguments: KUBELET_WAIT_SECONDS GRACE_SECONDS, then NAME PROGRAM FLAG for each container. FLAG may be empty.
# On timeout, prints `NAME PID CONTAINER_ID` for each running container, with `-` for unknown values.
#
# The kubelet does not stop any pod until it has reached an API server since it started (pkg/kubelet/kubelet.go,
# deletePod), and kube-apiserver drains connections for 30 s. The script therefore stops any container that is still
# running after KUBELET_WAIT_SECONDS. A kubelet that has not yet noticed the missing manifest restarts the container, so
# the script briefly watches for a restart. It skips that wait if GRACE_SECONDS is 0, because such containers are
# checked again whenever etcd is stopped.
#
# Several pods may use the same container name. A container is selected only if its ID appears in the cgroup of the
# process, or if it is the only match.
STOP_CONTAINERS_AND_WAIT = (
    FIND_PROCESS_FUNCTION
    + f"""\
named_by_cgroup() {{
  if [ -z "$1" ] || ! groups=$(cat "/proc/$1/cgroup" 2>/dev/null); then return 0; fi
  for id in $2; do
    case $groups in *"$id"*) printf '%s\\n' "$id"; return ;; esac
  done
}}
the_only() {{
  if [ $# -eq 1 ]; then printf '%s\\n' "$1"; fi
}}
containers_of() {{
  if command -v crictl >/dev/null 2>&1; then
    crictl ps -q --name "^($1)\\$" --label io.kubernetes.pod.namespace=kube-system || true
  fi
}}
count_unexplained() {{
  unexplained=0
  for id in $any; do unexplained=$((unexplained + 1)); done
  while [ $# -gt 0 ] && [ "$unexplained" -gt 0 ]; do
    if [ -n "$(named_by_cgroup "$(find_process "$2" "$3" | head -n 1)" "$any")" ]; \
then unexplained=$((unexplained - 1)); fi
    shift 3
  done
}}
still_running() {{
  any=$(containers_of "$names")
  count_unexplained "$@"  # usually every container matches a process, which avoids one crictl call per name
  while [ $# -gt 0 ]; do
    process=$(find_process "$2" "$3" | head -n 1) listed=
    container=$(named_by_cgroup "$process" "$any")
    if [ "$unexplained" -gt 0 ] && [ -z "$container" ] && {{ [ -z "$process" ] || [ -n "$is_late" ]; }}; then
      listed=$(containers_of "$1")
      if [ -n "$process" ] || [ -z "$3" ]; then container=$(the_only $listed); fi
    fi
    if [ -n "$process$listed" ]; then printf '%s %s %s\\n' "$1" "${{process:--}}" "${{container:--}}"; fi
    shift 3
  done
}}
kubelet_wait=$1 grace=$2 is_late= calm_from= names= place=0
if [ "$kubelet_wait" = 0 ]; then is_late=1; fi
shift 2
for word in "$@"; do
  if [ $((place % 3)) = 0 ]; then names=${{names:+$names|}}$word; fi
  place=$((place + 1))
done
seconds_left
begun=$left
while :; do
  running=$(still_running "$@")
  seconds_left
  if [ -z "$running" ]; then
    if [ -z "$calm_from" ] || [ $((calm_from - left)) -ge {_RESTART_WATCH_SECONDS} ]; then exit 0; fi
  else
    if [ "$left" -le 0 ]; then printf '%s\\n' "$running"; exit {EXIT_STILL_RUNNING}; fi
    containers=$(printf '%s\\n' "$running" | while read -r _ _ id; do if [ "$id" != - ]; then echo "$id"; fi; done)
    if [ -n "$is_late" ] && [ -n "$containers" ] && [ "$left" -ge "$grace" ]; then
      seconds=$((grace + 10))
      for id in $containers; do bounded crictl stop --timeout "$grace" "$id" > /dev/null & done
      wait
      seconds_left
      if [ "$grace" != 0 ]; then calm_from=$left; fi
    fi
    if [ $((begun - left)) -ge "$kubelet_wait" ]; then is_late=1; fi
  fi
  pause 0.1
done
"""
)

# Stops the named containers once. The kubelet then restarts them.
STOP_CONTAINERS = """\
if ! command -v crictl >/dev/null 2>&1; then exit 0; fi
for name in "$@"; do
  found=$(bounded crictl ps -q --name "^$name\\$" --label io.kubernetes.pod.namespace=kube-system 2>/dev/null) || true
  if [ -n "$found" ]; then bounded crictl stop --timeout 1 $found >/dev/null || true; fi
done
"""
