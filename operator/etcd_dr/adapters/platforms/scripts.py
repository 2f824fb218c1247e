"""The POSIX shell that runs on nodes: sh, coreutils and tar are enough, busybox's among them.

- What cannot be looked at is never taken for what does not exist.
- A rename is the last thing that happens, so a script that was cut off changed nothing or everything.
- Two scripts on one directory take turns where the node has flock(1); for twenty seconds only, because one whose
  command is gone may wait for its stream until TCP gives up.

Names in the data scripts:
    d          the data directory, links resolved. It stays, with what else lies in it: etcd's --config-file, certificates
    member     `d/member`, which is all that etcd writes, and what is renamed
    kept       `d` with `.etcd-dr-<recovery id>` after it, and `tail` is `/member`: where the old one goes. Where `d` is a
               disk of its own it stays on it: then that is the new name of `member` itself, and `tail` is empty
    aside      both together
    partial    where new data is streamed to before it is renamed; the only thing that is ever removed. Every attempt
               has one of its own, and one that is removed is renamed first: what a command that was killed left running
               on the node can then only fail, or finish with what it has whole
    fetched    a partial directory into which the node itself has fetched the snapshot; it outlasts an attempt
    w          the WAL directory where it lies apart from `member`, else empty; `w_aside` and `w_partial` likewise
    mark       a file in the member and WAL directories that this recovery placed: it tells them from others.
               etcd never looks into `member` for names it does not know, and skips `*.tmp` beside its WAL
               (etcdmain/etcd.go, identifyDataDirOrDie; wal/util.go, checkWalNames).
"""

from __future__ import annotations

from etcd_dr.adapters.fetcher import FETCHED

IN_THE_WAY = 10
IS_THERE = 11
IS_ABSENT = 12
STILL_RUNS = 13

OWN_LINES = """grep -v 'rejected connection' | tail -n "$2\""""
"""Cuts a log to $2 lines without what etcd says of others' certificates: that is dozens of lines a second when they
have expired, and leaves no room for its own reason."""

JOURNAL = r"""
journal() {
  bounded journalctl -u "$1" -n "$2" --quiet --all --no-pager -o short-iso 2>/dev/null |
    sed 's/^\([^ ]*T[^ ]*\) [^ ]* [^ ]*: /\1 /'
}
"""
"""`journal UNIT LINES` prints the end of its journal, and before each line when it came, as container runtimes do in
their files: programs' own times lack a year or a zone. The names of the machine and of the program are left out."""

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
# What may hang by itself, as a container runtime does, is run under `bounded`. A script that waits begins with `wait_seconds N`; `seconds_left` then sets `left`. How long a pause with all that is asked in
# between takes depends on the node, so pauses are not counted.

_PLACES = """\
resolved() { readlink -f -- "$1" 2>/dev/null || printf '%s\\n' "$1"; }
is_mount() {
  while read -r _ _ _ _ point _; do
    if [ "$point" = "$1" ]; then return 0; fi
  done < /proc/self/mountinfo
  return 1
}
is_disk() {
  if is_mount "$1"; then return 0; fi
  [ -e "$1" ] && [ "$(stat -c %d -- "$1")" != "$(stat -c %d -- "$1/..")" ]  # a subvolume of btrfs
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
aside=$kept$tail fetched=$partial-fetched
w=$2 w_aside= w_partial=
if [ -n "$w" ]; then
  w=$(resolved "$w")
  case $w/ in "$member"/*) w= ;; esac
fi
if [ -n "$w" ]; then
  w_aside=$w.$suffix w_partial=$w.$suffix.partial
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
# A recovery that an earlier release began renamed the whole directory. What is no member's goes back to where etcd looks for it.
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

# A survivor's old data is put back to be read again where a recovery goes on without its copy. Then what that recovery had
# placed comes back into its place, or etcd would be started on an empty directory.
SET_ASIDE = (
    _PLACES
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
  if [ -n "$tail" ]; then mkdir_like "$kept" "$d"; fi  # which tells that there was a directory
  if [ -e "$member" ]; then mv -- "$member" "$aside"; fi
  come_back "$member" "$kept-abandoned$tail"
  settle "$d" "$(dirname -- "$aside")" "$(dirname -- "$kept")"
  printf '%s\\n' "$kept"
elif [ -n "$w" ] && [ -e "$w_aside" ]; then
  printf '%s\\n' "$w_aside"
fi
"""
)

_MAKE_WAY = f"""\
if is_ours "$member"; then exit 0; fi
in_the_way() {{ printf '%s\\n' "$1"; exit {IN_THE_WAY}; }}
if [ -e "$member" ]; then in_the_way "$member"; fi
if [ -n "$w" ] && [ -e "$w" ] && ! is_ours "$w"; then
  for name in "$w"/*; do if [ -e "$name" ]; then in_the_way "$name"; fi; done
fi
"""

# Answers: nothing on standard output where the data is in place already; else the free bytes and the partial name.
PREPARE_PLACE = (
    _PLACES
    + _MAKE_WAY
    + """\
clear_partials
mkdir -p -- "$(dirname -- "$partial")"
printf '%s\\n' "$(stat -f -c '%a %S' -- "$(dirname -- "$partial")")"
printf '%s\\n' "$partial"
"""
)

# Answers as PREPARE_PLACE; else the name of `fetched`, and `whole` where an earlier attempt has filled it.
PREPARE_FETCH = (
    _PLACES
    + _MAKE_WAY
    + f"""\
clear_partials "$fetched"
mkdir -p -- "$fetched"
printf '%s\\n' "$fetched"
if [ -f "$fetched/{FETCHED}" ]; then echo whole; fi
"""
)

_OWN_PARTIAL = """\
owner=$4 mode=$5
partial=$partial-$6
if [ -n "$w" ]; then w_partial=$w_partial-$6; fi
trap 'rm -rf -- "$partial" ${w_partial:+"$w_partial"}' EXIT
"""

# SELinux' policies often have no rule for the directory, so restorecon(8) is for data that has no predecessor.
_COMMIT = """\
if is_ours "$member"; then exit 0; fi
for old in "$aside" "$w_aside"; do
  if [ -n "$old" ] && [ -e "$old" ]; then
    mode=$(stat -c %a -- "$old")
    case $old in "$aside") old=$d ;; esac
    owner=$(stat -c %u:%g -- "$old")
    break
  fi
done
if [ -z "$owner" ] && [ -e "$d" ]; then owner=$(stat -c %u:%g -- "$d"); fi
printf '%s\\n' "$id" > "$partial/member/$mark"
if [ -n "$w" ]; then
  mkdir -p -- "$(dirname -- "$w")"
  mv -- "$partial/member/wal" "$w_partial"
  printf '%s\\n' "$id" > "$w_partial/$mark"
fi
is_labelled=
for new in "$partial" "$w_partial"; do
  if [ -z "$new" ]; then continue; fi
  case $new in "$partial") old=$aside like=$d ;; *) old=$w_aside like=$w_aside ;; esac
  if [ -e "$old" ] && chcon -R --reference="$like" -- "$new" 2>/dev/null; then is_labelled=1; fi
  if [ -n "$owner" ]; then chown -R -- "$owner" "$new"; fi
  chmod -- "$mode" "$new"
  set -- "$new"
  for file in "$new"/* "$new"/member/* "$new"/member/snap/* "$new"/member/wal/*; do
    if [ -e "$file" ]; then set -- "$@" "$file"; fi
  done
  settle "$@"
done
if [ -n "$w" ]; then
  if [ -e "$w" ] && is_ours "$w"; then rm -rf -- "$w"; fi
  if [ -e "$w" ]; then rmdir -- "$w"; fi
  mv -- "$w_partial" "$w"
fi
if [ ! -e "$aside" ]; then rmdir -- "$d" 2>/dev/null || true; fi  # nobody knows who made an empty one
if [ -e "$d" ]; then
  chmod -- "$mode" "$partial/member"
  mv -- "$partial/member" "$member"
  rm -rf -- "$partial"
else
  mv -- "$partial" "$d"
fi
settle "$(dirname -- "$d")"
trap - EXIT
if [ -z "$is_labelled" ]; then restorecon -R -- "$d" >/dev/null 2>&1 || true; fi
"""

DIGESTS = "etcd-dr-digests"
"""The last member of a streamed archive: SHA-256 of every file before it, as sha256sum(1) checks them."""
SIZES = "etcd-dr-sizes"
"""Lines of size and name: files that end in zeros come without them, and are given their length there."""
PIECE = "etcd-dr-piece-"
"""With the number of a block behind it: bytes of the database from there on, which the fetched snapshot has not."""

# With $7 and $8, the sizes of the database and of a block, the archive has pieces in the place of the database.
RECEIVE = (
    _PLACES
    + _OWN_PARTIAL
    + f"""\
mkdir -- "$partial"
tar -x -f - -C "$partial"
cd -- "$partial"
if [ ! -f {DIGESTS} ]; then echo "the data transfer ended prematurely" >&2; exit 1; fi
if [ -n "${{7:-}}" ]; then
  mv -- "$fetched/{FETCHED}" member/snap/db
  rm -rf -- "$fetched"
  dd if=/dev/null of=member/snap/db bs=1 seek="$7" 2>/dev/null
  for piece in {PIECE}*; do
    if [ -f "$piece" ]; then dd if="$piece" of=member/snap/db bs="$8" seek="${{piece##*-}}" conv=notrunc; fi
  done
  find . -name '{PIECE}*' -exec rm -- {{}} +
fi
sha256sum -c {DIGESTS} > /dev/null
while read -r size name; do dd if=/dev/null of="$name" bs=1 seek="$size" 2>/dev/null; done < {SIZES}
rm -f -- {DIGESTS} {SIZES}
cd /
"""
    + _COMMIT
)

# On one file system nothing is copied: both names lead to the same files, and nothing builds on the source's once etcd
# has started on these.
COPY_HERE = (
    _PLACES
    + _OWN_PARTIAL
    + """\
copy() { rm -rf -- "$partial"; cp -a "$@" -- "$7" "$partial"; }
cp -al -- "$7" "$partial" 2>/dev/null || copy --reflink=auto 2>/dev/null || copy
"""
    + _COMMIT
)

PUT_BACK = (
    _PLACES
    + """\
abandon() {
  to=$2-abandoned number=1
  while [ -e "$to$3" ]; do number=$((number + 1)); to=$2-abandoned-$number; done
  if [ -n "$3" ]; then mkdir_like "$to" "$d"; fi
  mv -- "$1" "$to$3"
  echo 1
}
put_back() {
  if [ -e "$2$3" ]; then
    if [ -e "$1" ]; then abandon "$1" "$2" "$3"; fi
    mv -- "$2$3" "$1"
    echo 1
  elif is_ours "$1"; then
    abandon "$1" "$2" "$3"
  fi
}
is_new=
if [ -n "$tail" ] && [ ! -d "$kept" ] && is_ours "$member"; then is_new=1; fi
if [ -n "$w" ]; then put_back "$w" "$w_aside" ""; fi
put_back "$member" "$kept" "$tail"
if [ -n "$is_new" ]; then rmdir -- "$d" 2>/dev/null || true; fi
if [ -n "$tail" ] && [ -d "$kept" ]; then rmdir -- "$kept" 2>/dev/null || true; fi
clear_partials
settle "$(dirname -- "$kept")"
"""
)

# The names are paths from the root, so that unpacking at / puts everything where it was. etcd keeps the next file of its log
# ready, 64 MB of zeros under the name 0.tmp or 1.tmp. The tar of some busyboxes, Debian's for one, has no --exclude.
EXPORT = f"""\
d=$(readlink -f -- "$1")
if [ ! -d "$d" ]; then exit {IS_ABSENT}; fi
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

READ_WHOLE = f"""\
if [ ! -e "$1" ]; then exit {IS_ABSENT}; fi
cat -- "$1"
"""

DIGEST = 'sha256sum -- "$1"\n'

READ_PART = 'dd if="$1" bs=1024 skip="$2" count="$3" 2>/dev/null\n'

READ_HEAD = f"""\
if [ ! -e "$1" ]; then exit {IS_ABSENT}; fi
head -c "$2" -- "$1"
"""

# A link never replaces: the file appears whole, or the one that is there stays.
PUT_FILE = f"""\
if [ -e "$1" ] || [ -L "$1" ]; then cat > /dev/null; exit {IS_THERE}; fi
mkdir -p -- "$(dirname -- "$1")"
part=$1.etcd-dr-part.$$
trap 'rm -f -- "$part"' EXIT
trap 'exit 1' HUP INT TERM
cat > "$part"
chmod -- "$2" "$part"
settle "$part"
ln -- "$part" "$1" 2>/dev/null || exit {IS_THERE}
"""

# The old one has both names until the new one takes the first. One that is neither was written by somebody since.
REPLACE_FILE = f"""\
same() {{ [ "$(sha256sum < "$1")" = "$(sha256sum < "$2")" ]; }}
aside=$1.etcd-dr-$3 part=$1.etcd-dr-part.$$
trap 'rm -f -- "$part"' EXIT
trap 'exit 1' HUP INT TERM
mkdir -p -- "$(dirname -- "$1")"
cat > "$part"
mode=$2
if [ -e "$1" ]; then
  if same "$part" "$1"; then exit {IS_THERE}; fi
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

BRING_FILE_BACK = f"""\
aside=$1.etcd-dr-$2
if [ ! -e "$aside" ]; then exit {IS_ABSENT}; fi
if [ -e "$1" ]; then
  to=$aside-abandoned number=1
  while [ -e "$to" ]; do number=$((number + 1)); to=$aside-abandoned-$number; done
  mv -- "$1" "$to"
fi
mv -- "$aside" "$1"
settle "$(dirname -- "$1")"
"""

# For our own notes and copies: the file is replaced whole.
WRITE_FILE = """\
mkdir -p -- "$(dirname -- "$1")"
cat > "$1.etcd-dr-part"
chmod -- "$2" "$1.etcd-dr-part"
settle "$1.etcd-dr-part"
mv -f -- "$1.etcd-dr-part" "$1"
settle "$(dirname -- "$1")"
"""


FIND = """\
# Prints the processes whose program is called $1; with $2 (NAME=VALUE), only those that are started with that flag. A
# process that ended and was not waited for has no command line, so it does not count. Starting tr for every process of
# a busy node would take a second: the kernel's short name (15 bytes) is looked at first.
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

# For each program and its flag, or nothing: prints the uid that it runs as, or a dash where it does not run.
FIND_PROCESSES = (
    FIND
    + """\
while [ $# -gt 0 ]; do
  found=$(find_process "$1" "$2" | head -n 1)
  if [ -n "$found" ]; then found=$(stat -c %u -- "/proc/$found" 2>/dev/null || true); fi
  printf '%s\\n' "${found:--}"
  shift 2
done
"""
)

# $1 program, $2 a flag or nothing: waits until it is there.
AWAIT_THERE = (
    FIND
    + f"""\
while [ -z "$(find_process "$1" "$2")" ]; do
  seconds_left
  if [ "$left" -le 0 ]; then exit {IS_ABSENT}; fi
  pause 0.1
done
"""
)

# $1 a unit that is restarted where it is meant to run. systemd goes on with it when the time is over.
RESTART_UNIT = f"""\
case $(systemctl show -p ActiveState --value -- "$1" 2>/dev/null) in inactive|'') exit {IS_ABSENT} ;; esac
seconds_left
seconds=$((left > 0 ? left : 1))
bounded systemctl restart -- "$1" || case $? in 124|143) exit {STILL_RUNS} ;; *) exit 1 ;; esac
"""
