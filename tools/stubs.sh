#!/bin/sh
# Regenerates the committed gRPC stubs for all .proto files, with the generator that pyproject.toml pins.
# The pin is deliberately old, because the generator's version sets the minimum version of the protobuf runtime.
set -eu
. "$(dirname "$0")/python.sh"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
"$python" -m venv "$scratch"
generator=$("$python" -c 'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["dependency-groups"]["stubs"])')
# grpcio-tools 1.66 imports pkg_resources, which was removed from newer setuptools releases.
"$scratch/bin/python" -m pip install --quiet $generator 'setuptools<80'
protos=$(find operator -name '*.proto')
[ -n "$protos" ] || { echo 'make: no .proto files were found' >&2; exit 1; }
# The Talos client uses grpclib, because grpcio cannot connect to Talos (docs/decisions.md, 1). The others use grpcio.
PATH=$scratch/bin:$PATH "$scratch/bin/python" -m grpc_tools.protoc -I operator \
  --python_out=operator --pyi_out=operator --grpclib_python_out=operator $(find operator -name '*.proto' -path '*/talos/*')
"$scratch/bin/python" -m grpc_tools.protoc -I operator \
  --python_out=operator --pyi_out=operator $(find operator -name '*.proto' ! -path '*/talos/*')
# grpclib's generator also writes a file for each .proto that defines no service. Remove those files.
find operator -name '*_grpc.py' -path '*/talos/*' -exec grep -L '^class' {} + | while read -r empty; do rm "$empty"; done
# A package with a pool.py uses a private descriptor pool instead of the global pool. That module explains why.
for pool in $(find operator -name pool.py -path '*/proto/*'); do
  folder=$(dirname "$pool")
  package=$(echo "${folder#operator/}" | tr / .)
  sed -i "s/^from google.protobuf import descriptor_pool as/from $package import pool as/" "$folder"/*_pb2.py
done
echo "make: regenerated the stubs for" $protos >&2
