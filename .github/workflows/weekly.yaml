# The steps of .ci/release and .ci/weekly, each in a job of its own: together they exceed the time limit of a job.
name: weekly
on:
  schedule:
    - cron: 17 2 * * 6
  workflow_dispatch:
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      commands: ${{ steps.list.outputs.commands }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: .github/weekly-commands.sh >>"$GITHUB_OUTPUT"
  step:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(needs.list.outputs.commands) }}
    uses: ./.github/workflows/check.yaml
    with:
      command: ${{ matrix.command }}
