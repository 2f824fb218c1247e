#!/bin/sh
# Pins an etcd release for the image: sh pin-etcd.sh 3.6.16
# Go verifies the downloads against the public checksum database.
set -eu
[ $# -eq 1 ] || { echo "usage: sh pin-etcd.sh MAJOR.MINOR.PATCH" >&2; exit 2; }
module=$(dirname "$0")/etcd/${1%.*}
mkdir -p "$module"
cd "$module"
rm -f go.mod go.sum
go mod init "etcd-dr.invalid/etcd-${1%.*}"
go mod edit -go=1.24 # `go get` raises this version if a dependency requires it.
for program in server etcdctl etcdutl; do set -- "$@" "go.etcd.io/etcd/$program/v3@v$1"; done
shift
go get "$@"
# Record the checksums of exactly the sources that each architecture needs.
for architecture in amd64 arm64; do
  GOOS=linux GOARCH=$architecture go list -deps go.etcd.io/etcd/server/v3 go.etcd.io/etcd/etcdctl/v3 go.etcd.io/etcd/etcdutl/v3 >/dev/null
done
