# shellcheck shell=sh
# Runs one static pod on a blank machine with a standalone kubelet, and waits for its socket. Requires socket_relay.sh.
# The kubelet is a transient unit, so systemd removes the pod and its files even if etcd-dr is killed.
# Standard input is an archive with pod.json, kubelet.yaml, cleanup.sh, the list `directories` and the tree `files`.
# Exits with 12 and a program's name if it is missing, or with 10 and the reason if the pod does not start.
# Arguments: DIRECTORY NAME SOCKET CRI_ENDPOINT KUBELET_FLAG...

trial=$1
name=$2
socket=$3
export CONTAINER_RUNTIME_ENDPOINT="$4"
shift 4

if ! command -v crictl > /dev/null 2>&1; then
  echo crictl
  exit 12
fi
# A kubelet stops all pods that it does not know.
pods=$(crictl pods --quiet --state ready)
if [ -n "$pods" ]; then
  echo "the machine already runs other pods"
  exit 10
fi

mkdir -p -- "$trial"
cd -- "$trial" || exit
tar -x -p -m -f -
mkdir -p files shared
chmod 777 shared

make_directory() {
  if [ -z "$1" ] || [ -e "$1" ]; then return; fi
  make_directory "${1%/*}"
  printf '%s\n' "$1" >> created
  mkdir -m 755 -- "$1"
}

: >> created
case $socket in /*) if [ ! -e "$socket" ]; then printf '%s\n' "$socket" >> created; fi ;; esac
while read -r directory; do make_directory "$directory"; done < directories
find files -type f | while read -r file; do
  path=${file#files}
  if [ -e "$path" ]; then continue; fi
  make_directory "${path%/*}"
  printf '%s\n' "$path" >> created
  cp -p -- "$file" "$path"
done

# The cluster's own setting is in an encrypted ConfigMap. Newer runtimes report their driver to the kubelet themselves.
driver=systemd
if crictl info | grep -qi '"SystemdCgroup"' && ! crictl info | grep -qi '"SystemdCgroup": true'; then driver=cgroupfs; fi

systemd-run --quiet --collect --unit="$name" --property=RuntimeMaxSec=900 \
  --setenv="PATH=$PATH" --setenv="CONTAINER_RUNTIME_ENDPOINT=$CONTAINER_RUNTIME_ENDPOINT" \
  --property="ExecStopPost=/bin/sh $trial/cleanup.sh $trial $name" \
  "$(command -v kubelet)" --config="$trial/kubelet.yaml" --root-dir="$trial/kubelet" --cert-dir="$trial/pki" \
  --cgroup-driver="$driver" --container-runtime-endpoint="$CONTAINER_RUNTIME_ENDPOINT" "$@"
cd /
invocation=$(systemctl show --property=InvocationID --value "$name")

kubelet_log() { journalctl --quiet --output=cat "_SYSTEMD_INVOCATION_ID=$invocation"; }

wait_seconds 240
left=240
while [ "$left" -gt 0 ] && systemctl is-active --quiet "$name"; do
  if relay "$socket" < /dev/null > /dev/null 2>&1; then exit 0; fi
  if kubelet_log | grep -qE 'ImagePullBackOff|ErrImageNeverPull|CrashLoopBackOff|hostPath type check failed'; then break; fi
  pause 1
  seconds_left
done
{
  echo "the pod did not create the socket"
  kubelet_log | grep -E 'Error syncing pod|hostPath type check failed|command failed|Failed to start' | sed 's/.* err=//'
  for id in $(crictl ps --all --quiet --latest --label "io.kubernetes.pod.namespace=$name"); do
    crictl logs --tail 1 "$id" 2>&1
  done
} | tail -n 1
exit 10
