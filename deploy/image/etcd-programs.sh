#!/bin/sh
# Builds the etcd binaries into DIRECTORY/etcd-<minor>: sh etcd-programs.sh DIRECTORY MINOR...
#
# Each minor version has a Go module under etcd/ that pins the release and the checksums of all sources. Set GOARCH to
# cross-compile. The build is reproducible with the same Go version.
#
# etcd, etcdctl and etcdutl share most of their code, so they are linked into one multi-call binary of half the total
# size. The only change to etcd's sources is that their main functions are renamed.
set -eu
[ $# -ge 2 ] || { echo "usage: sh etcd-programs.sh DIRECTORY MINOR..." >&2; exit 2; }
mkdir -p "$1"
programs=$(cd "$1" && pwd)
modules=$(cd "$(dirname "$0")/etcd" && pwd)
shift
export CGO_ENABLED=0 GOFLAGS='-mod=readonly -trimpath -buildvcs=false' GOTOOLCHAIN=local
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

cat >"$scratch/main.go" <<'END'
package main

import (
	"os"
	"path/filepath"
	"strings"
)

func main() {
	switch name := filepath.Base(os.Args[0]); {
	case strings.HasPrefix(name, "etcdctl"):
		etcdctlMain()
	case strings.HasPrefix(name, "etcdutl"):
		etcdutlMain()
	default:
		serverMain()
	}
}
END

for minor in "$@"; do
  [ -f "$modules/$minor/go.sum" ] || { echo "etcd-programs.sh: no pinned release of etcd $minor in $modules" >&2; exit 1; }
  source=$scratch/$minor
  mkdir "$source"
  cp "$modules/$minor"/go.* "$scratch/main.go" "$source"
  for module in server etcdctl etcdutl; do
    go mod download -C "$source" "go.etcd.io/etcd/$module/v3"
    original=$(go list -C "$source" -m -f '{{.Dir}}' "go.etcd.io/etcd/$module/v3")
    for file in "$original"/*.go; do
      case $file in *_test.go) continue ;; esac
      sed "s/^func main()/func ${module}Main()/" "$file" >"$source/$module-${file##*/}"
    done
  done
  go build -C "$source" -ldflags '-s -w' -o "$programs/etcd-$minor/etcd" .
  for name in etcdctl etcdutl; do ln -s etcd "$programs/etcd-$minor/$name"; done
done
