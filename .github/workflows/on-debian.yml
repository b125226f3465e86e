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
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - uses: mamba-org/setup-micromamba@4b9113af4fba0e9e1124b252dd6497a419e7396d # v1
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: ${{ inputs.command }}
