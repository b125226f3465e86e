name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  gate:
    strategy:
      fail-fast: false
      matrix:
        stage: [checks, quick, integration, e2e]
    uses: ./.github/workflows/on-debian.yml
    with:
      command: .ci/run ${{ matrix.stage }}

  # The gate runs in a container. This job installs a node as a user would, with sudo and systemd.
  ubuntu:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: ./tests/run
      - run: sudo deploy/install.sh --init
      - run: sudo swarmd --config /etc/swarm/swarmd.toml check
      - run: sudo swarmctl stack deploy -c examples/shop/compose.yaml shop
      - run: sudo systemctl restart swarmd
      - run: curl -fsS --retry 9 --retry-all-errors -X POST http://127.0.0.1:8091/order/1
      - run: sudo swarm-uninstall --force --purge
      - if: failure()
        run: sudo journalctl --no-pager -u swarmd

  # A Mac runs no node, so this job uses only commands that need no cluster.
  macos:
    runs-on: macos-15
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: pipx install .
      - run: swarmctl compose -f examples/shop/compose.yaml config
      # Each group's help imports its commands.
      - run: for group in compose stack service node volume backup cluster; do swarmctl $group --help; done
      - run: swarmctl -H unix:///tmp/missing.sock node ls 2>&1 | grep "Cannot connect to swarmd"
