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

  # A push or a pull request runs the merge gate. The weekly run and a manual run have one job for each suite.
  # That includes newest-dependencies, whose result depends on the day and which the gate therefore omits.
  select:
    name: Select the suites
    runs-on: ubuntu-24.04
    outputs:
      suites: ${{ steps.all.outputs.suites || '["gate"]' }}
      excluded: ${{ steps.all.outputs.excluded || '[]' }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: all
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        # The suites with nodes take most of the time, so they run on one Python version.
        run: |
          python3 - >> "$GITHUB_OUTPUT" <<'EOF'
          import json
          from tools.suites import read_suites

          suites = read_suites()
          print("suites=" + json.dumps(list(suites)))
          print("excluded=" + json.dumps([{"python": "3.13", "suite": name} for name in suites if suites[name].has_nodes]))
          EOF

  test:
    name: ${{ matrix.suite }} on Python ${{ matrix.python }}
    needs: select
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.13"]
        suite: ${{ fromJSON(needs.select.outputs.suites) }}
        exclude: ${{ fromJSON(needs.select.outputs.excluded) }}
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
        if: matrix.suite == 'gate' # A copy of the node image for each suite would exceed the cache's quota.
        with:
          path: /var/cache/tests/etcd-dr
          key: programs-${{ matrix.python }}-${{ hashFiles('tools/*.py', 'deploy/image/**') }}
      - name: Prepare the container
        run: |
          apt-get update
          apt-get install --yes iproute2 jq less mmdebstrap socat sudo
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - if: matrix.suite == 'gate'
        run: .ci/run
      - if: matrix.suite != 'gate'
        run: make test PYTEST_ARGS=--hypothesis-profile=thorough
        env:
          SUITE: ${{ matrix.suite }}
