#!/bin/sh
# Creates or updates a virtual environment from a lock file: sh venv.sh DIRECTORY LOCK STAMP [BUILD-LOCK]
# Specify BUILD-LOCK if LOCK does not include the build backend.
set -eu
venv=$1
lock=$2
stamp=$3
build_lock=${4:-}
. "$(dirname "$0")/python.sh"

# Serialize concurrent runs with flock (from util-linux). The second run finds an up-to-date stamp and exits.
if [ "${ETCD_DR_VENV_LOCKED:-}" != 1 ] && command -v flock >/dev/null 2>&1; then
  mkdir -p "$venv"
  ETCD_DR_VENV_LOCKED=1 exec flock "$venv/.lock" sh "$0" "$@"
fi
[ -z "$(find "$stamp" -newer "$lock" -newer pyproject.toml 2>/dev/null)" ] || exit 0

if ! "$venv/bin/python" -m pip --version >/dev/null 2>&1; then
  if ! "$python" -c 'import venv, ensurepip' 2>/dev/null; then
    echo "make: $python cannot create a virtual environment: the venv or ensurepip module is missing." >&2
    echo "      Install the module first (Debian and Ubuntu: apt-get install python3-venv)." >&2
    exit 1
  fi
  echo "make: building $venv with $("$python" --version)" >&2
  "$python" -m venv "$venv"
fi
total=$(cat "$lock" ${build_lock:+"$build_lock"} | grep -c '^[A-Za-z0-9].*==')
echo "make: installing $total packages from $lock (about 1 minute on the first run)" >&2
# Condense pip's output into progress messages. A pipeline returns only the status of its last command, so pip's exit
# status is passed through the pipe as the final line.
{
  status=0
  PYTHONUNBUFFERED=1 sh "$(dirname "$0")/../deploy/image/install-locked.sh" "$venv/bin/python" --progress-bar off \
    --requirement "$lock" ${build_lock:+--requirement "$build_lock"} || status=$?
  echo "status $status"
} | {
  count=0
  while read -r word rest; do
    case $word in
      Collecting)
        count=$((count + 1))
        if [ $((count % 20)) -eq 0 ]; then echo "make: downloaded $count of $total packages" >&2; fi ;;
      Installing) echo "make: download complete, installing the packages" >&2 ;;
      status) exit "$rest" ;;
    esac
  done
}
"$venv/bin/python" -m pip install --quiet --disable-pip-version-check --no-deps --no-build-isolation --editable .
"$venv/bin/python" -m compileall -q -j 0 operator # Otherwise, every worker of the first test run compiles it.
touch "$stamp"
