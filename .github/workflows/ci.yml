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
