# The scripts in .ci install Debian's packages, and GitHub's machines run Ubuntu.
name: Run a script on Debian

on:
  workflow_call:
    inputs:
      command:
        required: true
        type: string

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: debian:12
      options: --privileged --init --cgroupns=host
      # The tests' containers need a real file system for their overlays.
      volumes: [/tmp, /var/tmp]
    steps:
      - run: apt-get update && apt-get install -y bzip2 ca-certificates git python3 python3-venv
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # The test of upgrades builds the last release.
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: ${{ inputs.command }}
