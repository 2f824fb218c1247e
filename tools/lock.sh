#!/bin/sh
# Updates the lock files: sh lock.sh LOCK [--upgrade]
# If uv is not on PATH, it is installed in a temporary environment.
set -eu
lock=$1; shift
scratch=
trap '[ -z "$scratch" ] || rm -rf "$scratch"' EXIT
if ! uv --version >/dev/null 2>&1; then
  . "$(dirname "$0")/python.sh"
  scratch=$(mktemp -d)
  "$python" -m venv "$scratch"
  "$scratch/bin/python" -m pip install --quiet uv
  PATH=$scratch/bin:$PATH
fi
# --universal creates one lock file for all platforms and for Python 3.11 and newer. Index URLs are omitted.
resolve() { uv pip compile --python-version 3.11 --universal --generate-hashes --no-emit-index-url --no-header --quiet "$@"; }
resolve pyproject.toml --all-extras --group test --output-file "$lock" "$@"
# The image uses the same versions as the tests, with separate lock files for runtime and build dependencies.
image=deploy/image
resolve pyproject.toml --all-extras --constraints "$lock" --no-annotate --output-file $image/requirements.lock --upgrade
# hatchling needs `editables` for the editable install of `make demo`.
{ echo editables; python3 -c 'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["build-system"]["requires"], sep="\n")'; } |
  resolve - --constraints "$lock" --no-annotate --output-file $image/build.lock --upgrade
# Only the chart tests need this package, and it is installed outside .venv.
resolve - --constraints "$lock" --no-annotate --output-file tools/kubernetes-validate.lock --upgrade <<END
kubernetes-validate>=1.37
END
echo "make: $lock, $image/requirements.lock and $image/build.lock were updated. Run make test to install the new versions." >&2
