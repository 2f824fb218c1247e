# shellcheck shell=sh
# Starts etcd in a scratch directory, and stops it as soon as it serves clients. Prints `serving`, `undecided` or etcd's
# exit status, followed by the end of its log.
# Arguments: SCRATCH DIRECTORY OWNER PROGRAM FLAG...
# Standard input: one NAME=VALUE line for each variable, an empty line, and the contents of SCRATCH/config.

scratch=$1 directory=$2 owner=$3 program=$4
shift 4
pid=
clean_up() {
  if [ -n "$pid" ]; then kill -9 "$pid" 2> /dev/null || true; wait "$pid" 2> /dev/null || true; fi
  rm -rf -- "$scratch"
}
mkdir -- "$scratch"
trap clean_up EXIT
trap 'exit 1' HUP INT PIPE TERM

# etcd allocates two WAL files of 64 MB, which must not fill a disk that the running member uses.
space=$(stat -f -c '%a %S' -- "$scratch")
if [ $((${space% *} * ${space#* })) -lt 268435456 ]; then echo "${scratch%/*} has less than 256 MiB free" >&2; exit 1; fi

case $program in */*) ;; *) program=$(command -v "$program") ;; esac
set -- "$program" "$@"
while IFS= read -r variable && [ -n "$variable" ]; do set -- "$variable" "$@"; done
set -- env -i "PATH=$PATH" "$@"
cat > "$scratch/config"
if [ -n "$owner" ] && setpriv --help 2>&1 | grep -q -e --init-groups && id -u -- "${owner%:*}" > /dev/null 2>&1; then
  chown -R -- "$owner" "$scratch"
  set -- setpriv --reuid="${owner%:*}" --regid="$(stat -c %g -- "$scratch")" --init-groups "$@"
fi

cd -- "$directory" 2> /dev/null || cd /
: > "$scratch/log"
"$@" < /dev/null >> "$scratch/log" 2>&1 &
pid=$!
wait_seconds 15
result=serving
until grep -q -e 'serving client traffic' -e 'serving .*client requests on' "$scratch/log"; do
  if ! kill -0 "$pid" 2> /dev/null; then
    wait "$pid" && result=0 || result=$?
    pid=
    break
  fi
  seconds_left
  # shellcheck disable=SC2154
  if [ "$left" -le 0 ]; then result=undecided; break; fi
  pause 0.05
done
echo "$result"
tail -n 200 -- "$scratch/log"
