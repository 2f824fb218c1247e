# shellcheck shell=sh
# Lists or deletes what recoveries have left on a node. Links are never followed into such a path.
#
#   list DATA_DIR WAL_DIR [FILE]...               prints a block of NAME=VALUE lines for each path
#   remove DATA_DIR WAL_DIR [PATH VERSION]...     prints the obstacle instead if there is one, and deletes nothing
resolved() { readlink -f -- "$1" 2>/dev/null || printf '%s\n' "$1"; }
action=$1 d=$(resolved "$2") w=$3
shift 3
if [ -n "$w" ]; then w=$(resolved "$w"); fi

version() { find "$1" -xdev -exec stat -c '%i %s %Y' -- {} + | sort | sha256sum | cut -d ' ' -f 1; }

is_configured() {
  for used in "$d" "$d/member" "$d/member/snap" "$d/member/snap/db" "$d/member/wal" ${w:+"$w"}; do
    case $(resolved "$used")/ in "$1"/*) return 0 ;; esac
    # shellcheck disable=SC3013 # POSIX.1-2024 has -ef. It detects a bind mount.
    if [ -d "$used" ] && { [ "$used" -ef "$1" ] || [ "$used" -ef "$1/member" ]; }; then return 0; fi
  done
  # The settings of a second etcd, which may be stopped.
  [ -n "$(grep -rlsF -- "$1" /etc/kubernetes/manifests /etc/systemd/system /etc/default/etcd* /etc/sysconfig/etcd* \
    /etc/etcd* || true)" ]
}

# Files are compared by inode, because an etcd in a container sees them under other paths.
is_open() {
  for database in "$1/member/snap/db" "$1/snap/db" "$1"/*.wal; do
    if [ ! -f "$database" ]; then continue; fi
    device=$(stat -c %d -- "$database")
    lock=$(printf '%02x:%02x:%s' $((device >> 8 & 4095)) $((device & 255 | device >> 12 & 1048320)) \
      "$(stat -c %i -- "$database")")
    if grep -qsF -- " $lock " /proc/locks; then return 0; fi
    for process in /proc/[0-9]*; do
      if ! read -r name < "$process/comm" || [ "$name" != etcd ]; then continue; fi
      for descriptor in "$process"/fd/*; do
        # shellcheck disable=SC3013
        if [ "$descriptor" -ef "$database" ]; then return 0; fi
      done
    done 2>/dev/null
  done
  return 1
}

obstacle() {
  links=$(find "$1" -xdev -type l) || { echo "it cannot be read completely"; return; }
  if [ -n "$links" ]; then printf '%s is a symbolic link\n' "$(printf '%s\n' "$links" | head -n 1)"; return; fi
  while read -r _ _ _ _ point _; do
    case $point in *\\*) point=$(printf %b "$point") ;; esac
    case $point/ in "$1"/*) printf '%s is a mount point\n' "$point"; return ;; esac
  done < /proc/self/mountinfo
  if is_configured "$1"; then echo "an etcd is configured to use it"; return; fi
  if [ ! -d "$1" ]; then return; fi
  if is_open "$1"; then echo "a running process has it open"; return; fi
  case ${1##*/} in *.partial*) return ;; esac
  other=$(find "$1" -xdev ! -type d ! -name db ! -name 'db.tmp.*' ! -name 'tmp[0-9]*' ! -name '*.tmp' ! -name '*.wal' \
    ! -name '*.snap' ! -name '*.snap.db' ! -name '*.broken' | head -n 1)
  if [ -n "$other" ]; then printf '%s is not a file of etcd\n' "$other"; fi
}

is_blank() {
  if [ -d "$1" ]; then
    [ -z "$(find "$1" -xdev -type f -size +0 ! -name '*.tmp')" ]
  else
    [ -f "${1%.etcd-dr-*}" ] && [ "$(sha256sum < "$1")" = "$(sha256sum < "${1%.etcd-dr-*}")" ]
  fi
}

describe() {
  if [ ! -e "$2" ] && [ ! -L "$2" ]; then return; fi
  # A name with a newline is not one of ours.
  if [ "$(printf '%s' "$2" | wc -l)" != 0 ]; then return; fi
  if [ ! -L "$2" ] && [ "$1" = directory ] && [ ! -d "$2" ]; then return; fi
  if [ ! -L "$2" ] && [ "$1" = file ] && [ ! -f "$2" ]; then return; fi
  problem=$(obstacle "$2")
  printf 'path=%s\ntype=%s\nobstacle=%s\nversion=%s\n' "$2" "$1" "$problem" "$(version "$2")"
  printf 'kib=%s\n' "$(du -skx -- "$2" | cut -f 1)"
  printf 'modified=%s\n' "$(find "$2" -xdev -type f -exec stat -c %Y -- {} + | sort -n | tail -n 1)"
  if [ -z "$problem" ] && is_blank "$2"; then echo blank=1; fi
}

if [ "$action" = list ]; then
  # A pattern that cannot be expanded would look like the absence of old data.
  for parent in "${d%/*}/" "$d" ${w:+"${w%/*}/"}; do
    if [ -e "$parent" ]; then ls -- "$parent" > /dev/null; fi
  done
  for path in "$d".etcd-dr-* "$d"/member.etcd-dr-* "$d"/.etcd-dr-*.partial* ${w:+"$w".etcd-dr-*}; do
    describe directory "$path"
  done
  for file in "$@"; do
    for path in "$file".etcd-dr-*; do describe file "$path"; done
  done
  exit 0
fi

check() {
  while [ $# -gt 0 ]; do
    if [ -e "$1" ] || [ -L "$1" ]; then
      obstacle "$1"
      if [ "$(version "$1")" != "$2" ]; then echo "it has changed since it was checked"; fi
    fi
    shift 2
  done
}
problem=$(check "$@")
if [ -n "$problem" ]; then printf '%s\n' "$problem"; exit 0; fi
while [ $# -gt 0 ]; do
  path=$1
  shift 2
  # After the rename, an interrupted deletion does not look like damaged data.
  case ${path##*/} in
    *.partial*) ;;
    *) if [ -d "$path" ]; then mv -- "$path" "$path.partial-$$-gone"; path=$path.partial-$$-gone; fi ;;
  esac
  rm -rf -- "$path"
done
