# syntax=docker/dockerfile:1
# The etcd-dr image, including the etcd binaries for drills and restores. See docs/how-to/build-the-image.md.
#
#   docker buildx build -f deploy/Dockerfile --platform linux/amd64,linux/arm64 --sbom=true -t REGISTRY/etcd-dr:0.1.0 .
#
# BASE must provide Python 3.11 or newer. It is used to install the libraries and, by default, to run them. A different
# RUNTIME image must have the same Python at the same path, but does not need a shell.
#
# For a reproducible build, pin all images by digest (image:tag@sha256:…). The checksums of the libraries and of etcd's
# sources are always verified. Without internet access, use images that set PIP_INDEX_URL and GOPROXY to your mirrors.
ARG BASE=docker.io/library/python:3.13-slim-bookworm
ARG RUNTIME=${BASE}
ARG GO_IMAGE=docker.io/library/golang:1.26-bookworm
ARG ETCD_3_4_IMAGE=docker.io/library/debian:bookworm-slim

# Cross-compile etcd 3.5 and newer from the sources that are pinned in deploy/image/etcd.
FROM --platform=${BUILDPLATFORM:-linux/amd64} ${GO_IMAGE} AS etcd
ARG TARGETARCH=amd64
ARG ETCD_MINORS="3.5 3.6 3.7"
COPY deploy/image/etcd-programs.sh /src/
COPY deploy/image/etcd /src/etcd
RUN GOARCH=${TARGETARCH} sh /src/etcd-programs.sh /opt/etcd ${ETCD_MINORS}

# etcd 3.4 is end-of-life and cannot be built from a published Go module, so use Debian's signed packages. This version
# restores with etcdctl, because etcdutl was added in 3.5.
FROM --platform=${BUILDPLATFORM:-linux/amd64} ${ETCD_3_4_IMAGE} AS etcd-3.4
ARG TARGETARCH=amd64
WORKDIR /packages
RUN dpkg --add-architecture ${TARGETARCH} \
 && apt-get update -q \
 && apt-get download -q etcd-server:${TARGETARCH} etcd-client:${TARGETARCH} \
 && for package in *.deb; do dpkg-deb --extract "${package}" /unpacked; done \
 && mkdir -p /opt/etcd/etcd-3.4 \
 && cp /unpacked/usr/bin/etcd /unpacked/usr/bin/etcdctl /opt/etcd/etcd-3.4/

FROM ${BASE} AS python
# strip removes 20 MB of debug symbols from the libraries. If it cannot be installed, the symbols remain.
RUN command -v strip >/dev/null || { apt-get update -q && apt-get install -qy --no-install-recommends binutils; } || true
COPY pyproject.toml README.md LICENSE /src/
COPY operator /src/operator
COPY docs /src/docs
COPY deploy/image/python-tree.sh deploy/image/install-locked.sh deploy/image/left-out.txt deploy/image/*.lock /src/deploy/image/
RUN sh /src/deploy/image/python-tree.sh /opt/etcd-dr

FROM ${RUNTIME}
ARG VERSION=0.1.0
ARG REVISION=unknown
ARG BASE
LABEL org.opencontainers.image.title="etcd-dr" \
      org.opencontainers.image.description="Scheduled and verified etcd snapshots, quorum monitoring, and disaster recovery" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}" \
      org.opencontainers.image.base.name="${BASE}"
COPY --from=etcd-3.4 /opt/etcd /opt/etcd
COPY --from=etcd /opt/etcd /opt/etcd
COPY --from=python /opt/etcd-dr /opt/etcd-dr
# The etcd binaries are on PATH, newest first. Each command selects the minor version that it needs.
ENV PATH=/opt/etcd-dr/bin:/usr/local/bin:/usr/bin:/bin:/opt/etcd/etcd-3.7:/opt/etcd/etcd-3.6:/opt/etcd/etcd-3.5:/opt/etcd/etcd-3.4 \
    HOME=/tmp \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1
USER 65532:65532
WORKDIR /tmp
EXPOSE 9379
ENTRYPOINT ["etcd-dr"]
CMD ["--help"]
