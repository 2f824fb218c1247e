"""POSIX shell scripts that run on nodes. They require only sh, coreutils and tar, or their BusyBox equivalents.

- An unreadable path is never treated as missing.
- Changes are committed by a final rename, so an interrupted script takes effect either completely or not at all.
- If flock(1) is available, scripts that use the same directory are serialized. They wait at most 20 s for the lock,
  because a script orphaned by a killed command may block on its input until TCP times out.

The data scripts take DATA_DIR, WAL_DIR and RECOVERY_ID as their first arguments, and use these variables:

- `d` is the data directory with symlinks resolved. It is not moved, because it may also contain etcd's --config-file or
  certificates.
- `member` is `$d/member`. It contains everything that etcd writes, and it is the directory that gets renamed.
- `aside` (`$kept$tail`) is the destination for the old data. Normally, `kept` is `$d.etcd-dr-<recovery id>` and `tail`
  is `/member`. If `d` is a separate file system, `kept` is `$member.etcd-dr-<recovery id>` and `tail` is empty.
- `partial` receives new data, and is the prefix of every path that is ever deleted. Each attempt has its own directory,
  which is renamed before deletion, so an orphaned script either fails or stages complete data.
- `fetched` holds the source database and the checksums of its blocks. It is kept between attempts.
- `staged` is the verified data directory, which only has to be renamed.
- `w` is the WAL directory if it is outside `member`, and empty otherwise. `w_aside`, `w_partial` and `w_staged`
  correspond to `aside`, `partial` and `staged`.
- `mark` is a marker file in the member and WAL directories that this recovery installed. etcd ignores unknown files in
  `member` and `*.tmp` files in the WAL directory (etcdmain/etcd.go, identifyDataDirOrDie; wal/util.go, checkWalNames).
"""

from __future__ import annotations

from etcd_dr.adapters.fetcher import SNAPSHOT_FILE_NAME

EXIT_CONFLICT = 10
EXIT_ALREADY_EXISTS = 11
EXIT_NOT_FOUND = 12
EXIT_STILL_RUNNING = 13
EXIT_INTERRUPTED = 14

FILTER_LOG = """grep -v 'rejected connection' | tail -n "$2\""""
"""A shell pipeline that removes "rejected connection" messages from a log and prints the last $2 lines.

After certificates expire, these messages are so frequent that they hide other errors.
"""

JOURNAL = r"""
journal() {
  bounded journalctl -u "$1" -n "$2" --quiet --all --no-pager -o short-iso 2>/dev/null |
    sed 's/^\([^ ]*T[^ ]*\) [^ ]* [^ ]*: /\1 /'
}
"""
"""Defines the shell function `journal UNIT LINE_COUNT`, which prints the log of a systemd unit.

Each line starts with a full timestamp, because the program's own timestamps may lack a year or time zone.
"""

PREAMBLE = """\
set -eu
LC_ALL=C
PATH=${PATH:-/usr/bin:/bin}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export LC_ALL PATH
umask 077
pause() { sleep "${1:-0.25}" 2>/dev/null || sleep 1; }
settle() { sync -- "$@" 2>/dev/null || sync; }
seconds_left() { read -r now _ < /proc/uptime; left=$((end - ${now%.*})); }
bounded() { if command -v timeout >/dev/null 2>&1; then timeout "${seconds:-10}" "$@"; else "$@"; fi; }
wait_seconds() { end=0; seconds_left; end=$(($1 - left)); }
"""
"""Shell options and helper functions that are prepended to every script.

Use `bounded` to apply a timeout to commands that may hang, such as container runtime calls. A polling script sets its
timeout with `wait_seconds N`, and calls `seconds_left` to store the remaining time in the variable `left`. These two
functions read the clock instead of counting loop iterations, because iterations take longer on some nodes than on
others.
"""

_DATA_PREAMBLE = """\
resolved() { readlink -f -- "$1" 2>/dev/null || printf '%s\\n' "$1"; }
is_mount() {
  while read -r _ _ _ _ point _; do
    if [ "$point" = "$1" ]; then return 0; fi
  done < /proc/self/mountinfo
  return 1
}
is_disk() {
  if is_mount "$1"; then return 0; fi
  [ -e "$1" ] && [ "$(stat -c %d -- "$1")" != "$(stat -c %d -- "$1/..")" ]  # detects a btrfs subvolume
}
mkdir_like() {
  if [ -e "$1" ]; then return 0; fi
  mkdir -p -- "$1.partial"
  chown -- "$(stat -c %u:%g -- "$2")" "$1.partial"
  chmod -- "$(stat -c %a -- "$2")" "$1.partial"
  chcon --reference="$2" -- "$1.partial" 2>/dev/null || true
  mv -- "$1.partial" "$1"
}
d=$(resolved "$1") id=$3 suffix=etcd-dr-$3
member=$d/member mark=etcd-dr-recovery.tmp
kept=$d.$suffix tail=/member partial=$d.$suffix.partial
if is_disk "$d"; then
  kept=$member.$suffix tail= partial=$d/.$suffix.partial
fi
aside=$kept$tail fetched=$partial-fetched staged=$partial-staged
w=$2 w_aside= w_partial= w_staged=
if [ -n "$w" ]; then
  w=$(resolved "$w")
  case $w/ in "$member"/*) w= ;; esac
fi
if [ -n "$w" ]; then
  w_aside=$w.$suffix w_partial=$w.$suffix.partial w_staged=$w.$suffix.partial-staged
fi
is_ours() { [ -f "$1/$mark" ] && [ "$(cat -- "$1/$mark")" = "$id" ]; }
clear_partials() {
  for old in "$partial"* ${w_partial:+"$w_partial"*}; do
    if [ -e "$old" ] && [ "$old" != "${1:-}" ]; then
      case $old in *-gone) ;; *) if mv -- "$old" "$old-gone" 2>/dev/null; then old=$old-gone; fi ;; esac
      rm -rf -- "$old"
    fi
  done
}
if command -v flock >/dev/null 2>&1 && [ -d "${d%/*}/" ]; then
  exec 9< "${d%/*}/"
  flock -w 20 9 || true
fi
# A recovery started by an older release renamed the entire directory. Move everything except the member data back.
if [ -n "$tail" ] && [ -d "$kept" ]; then
  mkdir_like "$d" "$kept"
  case $w in "$d"/*)
    if [ -e "$kept${w#"$d"}" ]; then mv -- "$kept${w#"$d"}" "$kept${w_aside#"$d"}"; fi ;;
  esac
  for other in "$kept"/* "$kept"/.[!.]*; do
    if [ "$other" != "$aside" ] && [ -e "$other" ] && [ ! -e "$d/${other##*/}" ]; then mv -- "$other" "$d/"; fi
  done
fi
"""

# Moves the member's data aside and prints its new location.
#
# If a recovery resumes without its copy of a survivor's data, it temporarily restores the old data to read it again.
# This script then reinstates the data that the recovery had installed, so that etcd does not start on an empty
# directory.
SET_ASIDE = (
    _DATA_PREAMBLE
    + """\
if [ -e "$aside" ]; then printf '%s\\n' "$kept"; exit 0; fi
if is_ours "$member"; then exit 0; fi
come_back() {
  if [ ! -e "$1" ] && is_ours "$2"; then mv -- "$2" "$1"; fi
}
if [ -n "$w" ] && [ -e "$w" ] && [ ! -e "$w_aside" ] && ! is_ours "$w"; then
  mv -- "$w" "$w_aside"
  come_back "$w" "$w_aside-abandoned"
fi
if [ -e "$member" ] || { [ -n "$tail" ] && [ -e "$d" ]; }; then
  if [ -n "$tail" ]; then mkdir_like "$kept" "$d"; fi  # records that the data directory existed
  if [ -e "$member" ]; then mv -- "$member" "$aside"; fi
  come_back "$member" "$kept-abandoned$tail"
  settle "$d" "$(dirname -- "$aside")" "$(dirname -- "$kept")"
  printf '%s\\n' "$kept"
elif [ -n "$w" ] && [ -e "$w_aside" ]; then
  printf '%s\\n' "$w_aside"
fi
"""
)

# Deletes the data of earlier attempts. Prints `fetched`, the free disk space, and either `whole` or the number of bytes
# of version $4 of the source database that have arrived. Prints nothing if the new data is installed.
PREPARE_STAGING = (
    _DATA_PREAMBLE
    + f"""\
if is_ours "$member"; then exit 0; fi
clear_partials "$fetched"
mkdir -p -- "$fetched"
printf '%s\\n' "$fetched" "$(stat -f -c '%a %S' -- "$fetched")"
if [ -f "$fetched/{SNAPSHOT_FILE_NAME}" ]; then echo whole; else stat -c %s -- "$fetched/part-${{4:-}}" 2>/dev/null || echo 0; fi
"""
)

PARTIAL_SOURCE_SIZES = 'stat -c %s -- "$1"/part-* 2>/dev/null || true\n'

# Prints the first of its arguments that is a working compression program.
FIND_DECOMPRESSOR = """\
for program in "$@"; do
  if [ "$(echo ok | "$program" -c | "$program" -dc)" = ok ]; then printf '%s\\n' "$program"; break; fi
done 2>/dev/null
"""

# Continues the upload of the source database. Arguments: FETCHED VERSION BLOCK_BYTES FIRST_BLOCK TOTAL_BYTES
# DECOMPRESSOR (empty for uncompressed input). An orphan of an earlier attempt does no harm, because it writes the same
# bytes to the same positions. Not every sh has `pipefail`, so the decompressor's status leaves through descriptor 3.
UPLOAD_SOURCE = f"""\
cd -- "$1"
for other in part-*; do if [ "$other" != "part-$2" ]; then rm -f -- "$other"; fi; done
save() {{
  if ! said=$(dd of="part-$2" bs="$3" seek="$4" conv=notrunc 2>&1); then printf '%s\\n' "$said" | head -n 1 >&2; exit 1; fi
}}
if [ -z "$6" ]; then
  save "$@"
else
  status=$({{ {{ "$6" -dc || echo "$?" >&3; }} | save "$@"; }} 3>&1)
  if [ -n "$status" ]; then echo "cannot unpack the upload: $6 exited with status $status" >&2; exit 1; fi
fi
if [ "$(stat -c %s -- "part-$2")" != "$5" ]; then exit {EXIT_INTERRUPTED}; fi
mv -- "part-$2" {SNAPSHOT_FILE_NAME}
"""

# Prints the disk usage of each staged directory in KiB, as du(1) does.
MEASURE_STAGED = (
    _DATA_PREAMBLE
    + """\
for path in "$partial"*; do
  if [ -e "$path" ]; then du -sk -- "$path" 2>/dev/null || true; fi
done
"""
)

DISCARD_STAGED = _DATA_PREAMBLE + "clear_partials\n"

_SET_UP_STAGING = """\
owner=$4 mode=$5
partial=$partial-$6
if [ -n "$w" ]; then w_partial=$w_partial-$6; fi
trap 'rm -rf -- "$partial" ${w_partial:+"$w_partial"}' EXIT
"""

# Gives the new data the owner, mode and SELinux label of the old data, and writes it to disk.
_STAGE = """\
if is_ours "$member"; then exit 0; fi
old_member=$member old_w=$w
if [ -e "$aside" ]; then old_member=$aside; fi
if [ -e "$w_aside" ]; then old_w=$w_aside; fi
for old in "$old_member" "$old_w"; do
  if [ -n "$old" ] && [ -e "$old" ]; then
    mode=$(stat -c %a -- "$old")
    case $old in "$old_member") old=$d ;; esac
    owner=$(stat -c %u:%g -- "$old")
    break
  fi
done
if [ -z "$owner" ] && [ -e "$d" ]; then owner=$(stat -c %u:%g -- "$d"); fi
printf '%s\\n' "$id" > "$partial/member/$mark"
chmod -- "$mode" "$partial/member"
if [ -n "$w" ]; then
  mkdir -p -- "$(dirname -- "$w")"
  mv -- "$partial/member/wal" "$w_partial"
  printf '%s\\n' "$id" > "$w_partial/$mark"
fi
for new in "$partial" "$w_partial"; do
  if [ -z "$new" ]; then continue; fi
  case $new in "$partial") old=$old_member like=$d ;; *) old=$old_w like=$old_w ;; esac
  if [ -e "$old" ]; then chcon -R --reference="$like" -- "$new" 2>/dev/null || true; fi
  if [ -n "$owner" ]; then chown -R -- "$owner" "$new"; fi
  chmod -- "$mode" "$new"
  set -- "$new"
  for file in "$new"/* "$new"/member/* "$new"/member/snap/* "$new"/member/wal/*; do
    if [ -e "$file" ]; then set -- "$@" "$file"; fi
  done
  settle "$@"
done
rm -rf -- "$fetched" "$staged" ${w_staged:+"$w_staged"}
if [ -n "$w" ]; then mv -- "$w_partial" "$w_staged"; fi
mv -- "$partial" "$staged"
"""

# Renames the staged data into place. restorecon(8) is used only if there was no label to copy, because policies often
# have no rule for the directory.
PLACE_STAGED = (
    _DATA_PREAMBLE
    + f"""\
if is_ours "$member"; then clear_partials; exit 0; fi
in_the_way() {{ printf '%s\\n' "$1"; exit {EXIT_CONFLICT}; }}
if [ -e "$member" ]; then in_the_way "$member"; fi
if [ -n "$w" ] && [ -e "$w" ] && ! is_ours "$w"; then
  for name in "$w"/*; do if [ -e "$name" ]; then in_the_way "$name"; fi; done
fi
if ! is_ours "$staged/member" || [ ! -f "$staged/member/snap/db" ]; then exit {EXIT_NOT_FOUND}; fi
if [ -n "$w" ] && is_ours "$w_staged"; then
  if is_ours "$w"; then rm -rf -- "$w"; fi
  if [ -e "$w" ]; then rmdir -- "$w"; fi
  mv -- "$w_staged" "$w"
  settle "$(dirname -- "$w")"
fi
if [ -n "$w" ] && ! is_ours "$w"; then exit {EXIT_NOT_FOUND}; fi
if [ ! -e "$aside" ]; then rmdir -- "$d" 2>/dev/null || true; fi  # an empty directory may have the wrong owner
if [ -e "$d" ]; then mv -- "$staged/member" "$member"; else mv -- "$staged" "$d"; fi
settle "$d" "$(dirname -- "$d")"
clear_partials
if [ ! -e "$aside" ] && [ ! -e "$w_aside" ]; then restorecon -R -- "$d" >/dev/null 2>&1 || true; fi
"""
)

DIGESTS_FILE = "etcd-dr-digests"
"""The last file in a streamed archive. It lists the digests of the data files in sha256sum(1) format."""
SIZES_FILE = "etcd-dr-sizes"
"""The name of the archive entry that lists the original sizes of files sent without trailing zeros.

Each line has the form `SIZE NAME`.
"""
CHUNK_PREFIX = "etcd-dr-piece-"
"""The name prefix of archive entries that contain changed database blocks.

The prefix is followed by the number of the first block in the entry.
"""

# Unpacks an archive from standard input, verifies it and stages it. If $7 (database size) and $8 (block size) are
# set, the archive contains changed blocks to apply to the source database instead of a complete database.
#
# OpenSSL uses the CPU's SHA instructions, which makes it four times as fast as the sha256sum of Debian 12. If it is
# missing or reports other digests, sha256sum decides.
RECEIVE = (
    _DATA_PREAMBLE
    + _SET_UP_STAGING
    + f"""\
mkdir -- "$partial"
tar -x -f - -C "$partial"
cd -- "$partial"
if [ ! -s {DIGESTS_FILE} ]; then echo "the data transfer ended prematurely" >&2; exit 1; fi
if [ -n "${{7:-}}" ]; then
  mv -- "$fetched/{SNAPSHOT_FILE_NAME}" member/snap/db
  rm -rf -- "$fetched"
  dd if=/dev/null of=member/snap/db bs=1 seek="$7" 2>/dev/null
  for piece in {CHUNK_PREFIX}*; do
    if [ -f "$piece" ]; then dd if="$piece" of=member/snap/db bs="$8" seek="${{piece##*-}}" conv=notrunc; fi
  done
  find . -name '{CHUNK_PREFIX}*' -exec rm -- {{}} +
fi
digests=$({{ sed 's/^[^ ]*  //' {DIGESTS_FILE} | xargs openssl dgst -sha256 -r | sed 's/ [*]/  /'; }} 2>/dev/null)
if [ "$digests" != "$(cat {DIGESTS_FILE})" ]; then sha256sum -c {DIGESTS_FILE} > /dev/null; fi
while read -r size name; do dd if=/dev/null of="$name" bs=1 seek="$size" 2>/dev/null; done < {SIZES_FILE}
rm -f -- {DIGESTS_FILE} {SIZES_FILE}
cd /
"""
    + _STAGE
)

# Stages the local directory $7, using hard links if it is on the same file system. This is safe because the source is
# deleted without being changed.
COPY_LOCAL = (
    _DATA_PREAMBLE
    + _SET_UP_STAGING
    + """\
source=$7
copy() { rm -rf -- "$partial"; cp -a "$@" -- "$source" "$partial"; }
cp -al -- "$source" "$partial" 2>/dev/null || copy --reflink=auto 2>/dev/null || copy
"""
    + _STAGE
)

# Prints its result last. If etcd-dr was killed, printing ends the script with SIGPIPE.
REVERT_DATA = (
    _DATA_PREAMBLE
    + """\
abandon() {
  to=$2-abandoned number=1
  while [ -e "$to$3" ]; do number=$((number + 1)); to=$2-abandoned-$number; done
  if [ -n "$3" ]; then mkdir_like "$to" "$d"; fi
  mv -- "$1" "$to$3"
  changed=1
}
put_back() {
  if [ -e "$2$3" ]; then
    if [ -e "$1" ]; then abandon "$1" "$2" "$3"; fi
    mv -- "$2$3" "$1"
    changed=1
  elif is_ours "$1"; then
    abandon "$1" "$2" "$3"
  fi
}
changed= is_new=
if [ -n "$tail" ] && [ ! -d "$kept" ] && is_ours "$member"; then is_new=1; fi
if [ -n "$w" ]; then put_back "$w" "$w_aside" ""; fi
put_back "$member" "$kept" "$tail"
if [ -n "$is_new" ]; then rmdir -- "$d" 2>/dev/null || true; fi
if [ -n "$tail" ] && [ -d "$kept" ]; then rmdir -- "$kept" 2>/dev/null || true; fi
clear_partials
settle "$(dirname -- "$kept")"
if [ -n "$changed" ]; then echo 1; fi
"""
)

# Writes a tar archive whose paths are relative to /, so that extracting it there restores the original layout. It skips
# 0.tmp and 1.tmp, which are 64 MB of zeros that etcd preallocates for the next WAL file. `find` does the filtering
# because some BusyBox builds, including Debian's, lack `tar --exclude`.
EXPORT = f"""\
d=$(readlink -f -- "$1")
if [ ! -d "$d" ]; then exit {EXIT_NOT_FOUND}; fi
set -- "$d" "$2"
w=$2
if [ -n "$w" ]; then w=$(readlink -f -- "$w"); case $w/ in "$d"/*) w= ;; esac; fi
cd /
if [ -n "$w" ]; then set -- "${{d#/}}" "${{w#/}}"; else set -- "${{d#/}}"; fi
names=$(find "$@" \\( -name '*.etcd-dr-*' -o -path '*/[01].tmp' \\) -prune -o -print)
set -f
IFS='
'
tar -c -f - --no-recursion -- $names
"""

# Lists the directories that SET_ASIDE has moved, without the files that EXPORT skips. Each one starts with the lines
# `from PATH` and `to ORIGINAL_PATH`. Its entries follow as `MODE_IN_HEX UID GID MTIME SIZE ./RELATIVE_PATH`.
LIST_OLD_DATA = (
    _DATA_PREAMBLE
    + """\
list() {
  if [ ! -d "$1" ]; then return 0; fi
  printf 'from %s\\nto %s\\n' "$1" "$2"
  cd -- "$1"
  names=$(find . -path '*/[01].tmp' -prune -o -print)
  stat -L -c '%f %u %g %Y %s %n' -- $names
}
set -f
IFS='
'
list "$aside" "$member"
if [ -n "$w" ]; then list "$w_aside" "$w"; fi
"""
)

READ_FILE = f"""\
if [ ! -e "$1" ]; then exit {EXIT_NOT_FOUND}; fi
cat -- "$1"
"""

DIGEST = 'sha256sum -- "$1"\n'

READ_PART = 'dd if="$1" bs=1024 skip="$2" count="$3" 2>/dev/null\n'

READ_HEAD = f"""\
if [ ! -e "$1" ]; then exit {EXIT_NOT_FOUND}; fi
head -c "$2" -- "$1"
"""

# `receive FILE SIZE` saves standard input. A killed client or a lost connection looks like the normal end of the input,
# so only the size shows whether the file is complete.
_RECEIVE_FUNCTION = """\
receive() {
  cat > "$1"
  if [ "$(stat -c %s -- "$1")" != "$2" ]; then rm -f -- "$1"; echo "the transfer of $1 was interrupted" >&2; exit 1; fi
}"""

# Creates a file atomically. Unlike a rename, a hard link never overwrites an existing file.
PUT_FILE = f"""\
{_RECEIVE_FUNCTION}
if [ -e "$1" ] || [ -L "$1" ]; then cat > /dev/null; exit {EXIT_ALREADY_EXISTS}; fi
mkdir -p -- "$(dirname -- "$1")"
part=$1.etcd-dr-part.$$
trap 'rm -f -- "$part"' EXIT
trap 'exit 1' HUP INT TERM
receive "$part" "$3"
chmod -- "$2" "$part"
settle "$part"
ln -- "$part" "$1" 2>/dev/null || exit {EXIT_ALREADY_EXISTS}
"""

# Replaces a file atomically after linking the original to a backup name. Fails if the current file matches neither the
# backup nor the new contents, because someone else has then modified it.
REPLACE_FILE = f"""\
{_RECEIVE_FUNCTION}
same() {{ [ "$(sha256sum < "$1")" = "$(sha256sum < "$2")" ]; }}
aside=$1.etcd-dr-$3 part=$1.etcd-dr-part.$$
trap 'rm -f -- "$part"' EXIT
trap 'exit 1' HUP INT TERM
mkdir -p -- "$(dirname -- "$1")"
receive "$part" "$4"
mode=$2
if [ -e "$1" ]; then
  if same "$part" "$1"; then exit {EXIT_ALREADY_EXISTS}; fi
  if [ ! -e "$aside" ]; then
    ln -- "$1" "$aside" 2>/dev/null || {{ cp -p -- "$1" "$aside.part"; mv -- "$aside.part" "$aside"; }}
  elif ! same "$aside" "$1"; then
    echo "$1 was modified after this recovery saved a copy of the original" >&2
    exit 1
  fi
  mode=$(stat -L -c %a -- "$1")
  chown -- "$(stat -L -c %u:%g -- "$1")" "$part"
  chcon --reference="$1" -- "$part" 2>/dev/null || true
fi
chmod -- "$mode" "$part"
settle "$part"
mv -f -- "$part" "$1"
settle "$(dirname -- "$1")"
"""

REVERT_FILE = f"""\
aside=$1.etcd-dr-$2
if [ ! -e "$aside" ]; then exit {EXIT_NOT_FOUND}; fi
if [ -e "$1" ]; then
  to=$aside-abandoned number=1
  while [ -e "$to" ]; do number=$((number + 1)); to=$aside-abandoned-$number; done
  mv -- "$1" "$to"
fi
mv -- "$aside" "$1"
settle "$(dirname -- "$1")"
"""

# Overwrites a file atomically without a backup. Use this only for files that etcd-dr owns.
WRITE_FILE = f"""\
{_RECEIVE_FUNCTION}
mkdir -p -- "$(dirname -- "$1")"
receive "$1.etcd-dr-part" "$3"
chmod -- "$2" "$1.etcd-dr-part"
settle "$1.etcd-dr-part"
mv -f -- "$1.etcd-dr-part" "$1"
settle "$(dirname -- "$1")"
"""


FIND_PROCESS_FUNCTION = """\
# Print the IDs of the processes that run program $1. If $2 (NAME=VALUE) is set, they must also have that flag.
# Zombies have no command line, so they never match. The 15-byte name in comm is compared first, because running tr
# for every process takes about a second on a busy node.
find_process() {
  short=$(printf %.15s "$1") flag=${2%%=*} value=${2#*=}
  for entry in /proc/[0-9]*; do
    if ! read -r name < "$entry/comm"; then continue; fi
    if [ "$name" != "$short" ]; then continue; fi
    line=$(tr '\\000' '\\n' 2>/dev/null < "$entry/cmdline") || continue
    program=${line%%
*}
    if [ "${program##*/}" != "$1" ]; then continue; fi
    if [ -n "$2" ]; then
      case "
$line
" in
        *"
--$2
"*|*"
--$flag
$value
"*|*"
-$2
"*|*"
-$flag
$value
"*) ;;
        *) continue ;;
      esac
    fi
    printf '%s\\n' "${entry#/proc/}"
  done 2>/dev/null
}
"""

# Prints the user ID of each process, or `-` if it is not running. Arguments: pairs of PROGRAM and FLAG (may be empty).
FIND_PROCESSES = (
    FIND_PROCESS_FUNCTION
    + """\
while [ $# -gt 0 ]; do
  found=$(find_process "$1" "$2" | head -n 1)
  if [ -n "$found" ]; then found=$(stat -c %u -- "/proc/$found" 2>/dev/null || true); fi
  printf '%s\\n' "${found:--}"
  shift 2
done
"""
)

# Waits until a matching process exists. Arguments: PROGRAM FLAG (may be empty).
WAIT_FOR_PROCESS = (
    FIND_PROCESS_FUNCTION
    + f"""\
while [ -z "$(find_process "$1" "$2")" ]; do
  seconds_left
  if [ "$left" -le 0 ]; then exit {EXIT_NOT_FOUND}; fi
  pause 0.1
done
"""
)

CONTROL_UNIT = 'systemctl "$1" -- "$2"\n'
SHOW_UNIT_STATE = 'systemctl show -p LoadState,ActiveState -- "$1" 2>/dev/null || true\n'

# Restarts the unit $1 unless it is inactive. If the script times out, systemd continues the restart.
RESTART_UNIT = f"""\
case $(systemctl show -p ActiveState --value -- "$1" 2>/dev/null) in inactive|'') exit {EXIT_NOT_FOUND} ;; esac
seconds_left
seconds=$((left > 0 ? left : 1))
bounded systemctl restart -- "$1" || case $? in 124|143) exit {EXIT_STILL_RUNNING} ;; *) exit 1 ;; esac
"""
