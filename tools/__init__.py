"""Development tools that download test dependencies, generate files and build releases.

`python -m tools` downloads the third-party programs for the demo and the tests into `ETCD_DR_TOOLS_DIR`, or into
`.tools` in the project root. Nothing is installed system-wide.

    .tools/etcd-<version>/{etcd,etcdctl,etcdutl}     one directory per version, as reported by the binary
    .tools/bin/{age,age-keygen,zstd}                 to decode snapshots independently of etcd-dr
    .tools/bin/{sshd,busybox}, .tools/lib            an SSH server and the utilities of a minimal node
    .tools/envtest/kube-apiserver                    if ETCD_DR_TEST_ENVTEST_DIR is set (see tools/envtest.py)
    .tools/chromium-<suite>, .tools/bin/chromium     to test the status page if Chromium is not installed
    .tools/bin/minio                                 an S3 server with Object Lock and lifecycle rules (via micromamba)
    .tools/bin/coredns                               a DNS server that reads its records from etcd (via micromamba)
    .tools/azurite, .tools/bin/azurite-blob          an emulator of Azure Blob Storage (via npm)
    .tools/bin/fake-gcs-server                       an emulator of Google Cloud Storage (via Go)
    .tools/kubernetes-validate                       Kubernetes schemas for validating the chart's manifests

The download modules use only the standard library, so that they can run before any package is installed. Each source
has its own module. If a source is unavailable, the reason is printed and the other downloads continue.

`make demo` downloads one etcd version, and `make tools` adds the quick downloads. `make tools-all` adds the programs
that few tests need or that must be compiled. Slow builds are cached in `~/.cache/etcd-dr` for all clones.
"""
