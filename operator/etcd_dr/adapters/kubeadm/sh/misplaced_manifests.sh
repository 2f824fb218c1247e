# shellcheck shell=sh
# Prints a `candidate:PATH` section for each pod manifest that mentions one of the given pods.
#
# Restore guides move manifests to the parent directory, to a home directory or to /tmp. Files of other users are
# ignored, because the advice to move them into the manifests directory would run their contents as root.
# Arguments: MANIFESTS_DIR PARENT_DIR POD...

manifests_dir=$1
parent_dir=$2
shift 2
user_id=$(id -u)

for directory in "$manifests_dir" "$parent_dir" "$parent_dir"/* /root /root/* /home/* /home/*/* /tmp /tmp/* /var/tmp; do
  case $directory in "$parent_dir"/etcd-dr-*) continue ;; esac
  for file in "$directory"/*.y*ml* "$directory"/.*.y*ml*; do
    if [ ! -f "$file" ] || [ "$(stat -c %u -- "$file")" != "$user_id" ]; then continue; fi
    if ! grep -q '^kind: Pod' -- "$file"; then continue; fi
    for pod in "$@"; do
      if grep -qF -e "$pod" -- "$file"; then
        section "candidate:$file"
        head -c 65536 -- "$file"
        break
      fi
    done
  done
done 2> /dev/null
