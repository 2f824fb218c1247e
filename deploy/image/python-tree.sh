#!/bin/sh
# Lays the command and the libraries it needs into TREE, a virtual environment: sh python-tree.sh TREE
#
#   1. the wheel is built from this checkout, with the build backend that build.lock names
#   2. requirements.lock is installed, wheels only, every one checked against its hash
#   3. what is never loaded is left out (left-out.txt), 110 MB of 275
#   4. byte code is made now, because nothing can be written at run time; its validity does not hang on file times
#
# The environment has no pip of its own and keeps the metadata of every package, for an SBOM. PYTHON names the interpreter.
set -eu
[ $# -eq 1 ] || { echo "usage: sh python-tree.sh TREE" >&2; exit 2; }
here=$(cd "$(dirname "$0")" && pwd)
tree=$1
[ ! -e "$tree" ] || { echo "python-tree.sh: $tree already exists; remove it, or specify another directory" >&2; exit 1; }

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
"${PYTHON:-python3}" -m venv "$scratch/build"
pip() { "$scratch/build/bin/python" -m pip --quiet --disable-pip-version-check --no-input "$@"; }

pip install --require-hashes --only-binary :all: --requirement "$here/build.lock"
pip wheel --no-deps --no-build-isolation --wheel-dir "$scratch/wheel" "$here/../.."

"${PYTHON:-python3}" -m venv --without-pip "$tree"
pip --python "$tree/bin/python" install --no-compile --require-hashes --only-binary :all: --requirement "$here/requirements.lock"
# By name rather than by file: otherwise the metadata would remember this scratch directory.
pip --python "$tree/bin/python" install --no-compile --no-deps --no-index --find-links "$scratch/wheel" etcd-dr

site=$("$tree/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
grep '^[^#]' "$here/left-out.txt" | while read -r part; do
  (cd "$site" && rm -rf -- $part)
done
for service in "$site"/botocore/data/*/; do
  case $(basename "$service") in
    s3 | sts | sso | sso-oidc | signin) ;; # the store, and the ways to credentials
    *) rm -r "$service" ;;
  esac
done
find "$site" -type d -name tests -prune -exec rm -r {} +
find "$site" \( -name '*.pyi' -o -name '*.pyx' -o -name '*.pxd' -o -name '*.h' -o -name '*.a' \) -delete
# Some libraries come with their symbols for debuggers. Those of numpy were changed after they were linked: strip breaks such.
if command -v strip >/dev/null 2>&1; then
  find "$site" -name 'numpy*' -prune -o -name '*.so' -exec strip --strip-unneeded {} +
else
  echo "python-tree.sh: strip is not installed (binutils), so 20 MB of debug symbols are kept" >&2
fi
# -f: pip has loaded some of it already, and what Python keeps by itself names this place and hangs on file times.
"$tree/bin/python" -m compileall -q -f -j 0 --invalidation-mode unchecked-hash -s "$tree" "$tree/lib"
