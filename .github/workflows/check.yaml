# Runs a script of .ci as root in a Debian 12. The other workflows call this one.
name: check
on:
  workflow_call:
    inputs:
      command:
        description: The script and its steps, such as `.ci/release packages`
        type: string
        required: true
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-24.04
    container:
      image: rust:1-bookworm
      # The lab creates namespaces and cgroups, and the kernel loads modules for it.
      options: --privileged --init --cgroupns=host
      volumes:
        - /lib/modules:/lib/modules:ro
    env:
      COMMAND: ${{ inputs.command }}
      # The default of conda-forge's Go is a compiler of conda.
      CC: gcc
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests build the previous release from its commit.
          fetch-depth: 0
          persist-credentials: false
      # The checkout belongs to the user of the runner.
      - run: git config --system --add safe.directory '*'
      - run: scripts/conda-forge.sh /usr/local/bin go
      - run: $COMMAND
