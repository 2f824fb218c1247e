# shellcheck shell=sh
# Lists the databases and files near the data directory, and then those in the usual backup locations, newest first.
# Each line has the form `MTIME SIZE UID DEVICE INODE PATH`. No file is opened.
# Arguments: DATA_DIR (may be empty), then PATTERN or =PATH any number of times. A PATH counts as near.

visit() {
  visits=$((visits + 1))
  if [ "$visits" -gt 20000 ]; then return 0; fi
  case $1 in "$d/member") return 0 ;; esac
  # Skip staged data, etcd-dr's own files, etcd's releases, and the separate cluster for Kubernetes events.
  case ${1##*/} in *.partial* | etcd-dr* | etcd-v[0-9]* | *etcd-events*) return 0 ;; esac
  if [ -f "$1" ]; then
    printf '%s\000' "$1"
  elif [ -f "$1/snap/db" ]; then
    printf '%s\000' "$1/snap/db"
  elif [ -n "$2" ] && [ -d "$1" ]; then
    for entry in "$1"/*; do visit "$entry" "${2#.}"; done  # $2 has one dot for each remaining level
  fi
}

visit_near() {
  for path in "$@"; do
    case $path in =*) visit "${path#=}" .. ;; esac
  done
  if [ -z "$d" ]; then return 0; fi
  for path in "$d"/* "$d"/.[!.]* "$d"/member/snap/db?* "$d"/member/snap?*/db \
    "$d"[!0-9A-Za-z]* "$d"bak* "$d"back* "$d"old* "$d"orig* "${d%/*}"/*[!0-9A-Za-z]"${d##*/}"; do
    visit "$path" ..
  done
}

visit_locations() {
  for pattern in "$@"; do
    case $pattern in =*) continue ;; esac
    for path in $pattern; do visit "$path" ..; done
  done
}

list_newest() {
  xargs -0 -r stat -L -c '%Y %s %u %d %i %n' -- 2> /dev/null | sort -rn | head -n 1000
}

d=$1 visits=0
shift
for program in xargs sort; do
  if ! command -v "$program" > /dev/null; then echo "$program is not installed" >&2; exit 1; fi
done
printf 'now %s\n' "$(date +%s)"
printf 'current %s\n' "$(stat -L -c '%d %i' -- "$d/member/snap/db" 2> /dev/null)"
sed 's/^/lock /' /proc/locks 2> /dev/null
echo near
visit_near "$@" | list_newest
echo elsewhere
visit_locations "$@" | list_newest
