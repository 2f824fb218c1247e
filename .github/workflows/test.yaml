# These jobs call the same make targets as a local run (see tests/README.md).
name: Test

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # The README's two commands, as a new user runs them. Nothing is cached, so this job also tests the downloads.
  quick:
    name: Quick start on ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: make demo
      - run: make test

  test:
    name: Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.13"]
    # The node image is built from Debian packages, and the tests create namespaces and cgroups as root.
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --privileged --init
      # The nodes and their image use overlayfs, which cannot store its layers on the container's own overlayfs.
      volumes:
        - /tmp
        - /var/cache/tests
    env:
      PYTHON: python${{ matrix.python }}
      ETCD_DR_TEST_REQUIRE_NODES: "1"
      ETCD_DR_TEST_REQUIRE_TOOLS: "1"
      XDG_CACHE_HOME: /var/cache/tests
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: /var/cache/tests/etcd-dr
          key: programs-${{ matrix.python }}-${{ hashFiles('tools/*.py', 'deploy/image/**') }}
      - name: Prepare the container
        run: |
          apt-get update
          apt-get install --yes iproute2 jq less mmdebstrap sudo
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make demo
      - if: github.event_name == 'push' || github.event_name == 'pull_request'
        run: .ci/run
      - if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: make check test-all
