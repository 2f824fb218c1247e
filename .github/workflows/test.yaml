# These jobs call the same make targets as a local run (see tests/README.md).
#
# GitHub's hosted runners use cgroup v2, so they skip the tests on kubeadm nodes and report that in the test summary.
# To include those tests, set the repository variable TEST_RUNNER to the label of a runner with cgroup v1.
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
  test:
    name: Python ${{ matrix.python }}
    runs-on: ${{ vars.TEST_RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.13"]
    # The make targets download programs from Debian, and the tests create namespaces as root.
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --privileged --init
    env:
      PYTHON: python${{ matrix.python }}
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
