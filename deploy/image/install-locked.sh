#!/bin/sh
# Installs exactly the wheels of a lock file: sh install-locked.sh PIP-PYTHON [--python PYTHON] PIP-INSTALL-OPTION...
#
# Every locked installation uses this script, so that none of them changes when a new version is published.
# - A lock file is complete, so pip must not resolve dependencies. pip 23.2 would treat a dependency with an extra, such
#   as PyJWT[crypto], as unpinned, and select its newest version.
# - A source distribution would be built with the newest versions of its build dependencies.
set -eu
pip_python=$1
shift
target_python=
if [ "$1" = --python ]; then
  target_python=$2
  shift 2
fi
exec "$pip_python" -m pip --disable-pip-version-check --no-input ${target_python:+--python "$target_python"} \
  install --require-hashes --no-deps --only-binary :all: "$@"
