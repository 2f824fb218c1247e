#!/bin/sh
# Installs etcd-dr and its dependencies into a new virtual environment: sh python-tree.sh TREE
#
#   1. Build the wheel from this checkout, with the build backend in build.lock.
#   2. Install the wheels in requirements.lock and verify their hashes.
#   3. Remove unused files (see left-out.txt), which saves about 110 MB.
#   4. Compile bytecode that does not depend on timestamps, because the filesystem is read-only at runtime.
#
# The environment has no pip, but keeps all package metadata for the SBOM. Set PYTHON to select the interpreter.
set -eu
[ $# -eq 1 ] || { echo "usage: sh python-tree.sh TREE" >&2; exit 2; }
script_dir=$(cd "$(dirname "$0")" && pwd)
tree=$1
[ ! -e "$tree" ] || { echo "python-tree.sh: $tree already exists; remove it, or specify another directory" >&2; exit 1; }

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
"${PYTHON:-python3}" -m venv "$scratch/build"
pip() { "$scratch/build/bin/python" -m pip --quiet --disable-pip-version-check --no-input "$@"; }
install_locked() { sh "$script_dir/install-locked.sh" "$scratch/build/bin/python" "$@" --quiet; }

install_locked --requirement "$script_dir/build.lock"
pip wheel --no-deps --no-build-isolation --wheel-dir "$scratch/wheel" "$script_dir/../.."

"${PYTHON:-python3}" -m venv --without-pip "$tree"
install_locked --python "$tree/bin/python" --no-compile --requirement "$script_dir/requirements.lock"
# Install by name, because installing by path would record the temporary directory in the metadata.
pip --python "$tree/bin/python" install --no-compile --no-deps --no-index --find-links "$scratch/wheel" etcd-dr

site=$("$tree/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
grep '^[^#]' "$script_dir/left-out.txt" | while read -r pattern; do
  (cd "$site" && rm -rf -- $pattern)
done
for service in "$site"/botocore/data/*/; do
  case $(basename "$service") in
    s3 | sts | sso | sso-oidc | signin) ;; # S3 and the credential providers
    *) rm -r "$service" ;;
  esac
done
find "$site" -type d -name tests -prune -exec rm -r {} +
find "$site" \( -name '*.pyi' -o -name '*.pyx' -o -name '*.pxd' -o -name '*.h' -o -name '*.a' \) -delete
# Remove debug symbols. Skip the packages whose libraries were patched after linking, because strip can break them.
if command -v strip >/dev/null 2>&1; then
  find "$site" \( -name 'numpy*' -o -name 'google_crc32c*' \) -prune -o -name '*.so' -exec strip --strip-unneeded {} +
else
  echo "python-tree.sh: strip is not installed (binutils), so 20 MB of debug symbols are kept" >&2
fi
# -f replaces the bytecode from pip's imports, which contains the build path and depends on timestamps.
"$tree/bin/python" -m compileall -q -f -j 0 --invalidation-mode unchecked-hash -s "$tree" "$tree/lib"
