# Runs one command of the tests on Debian. The runners have Ubuntu, where the labs of packages and applications skip.
name: debian
on:
  workflow_call:
    inputs:
      name: { type: string, required: true }
      command: { type: string, required: true }
permissions:
  contents: read
jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      # The labs of upgrades build earlier releases from the history.
      - uses: actions/checkout@v4
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - run: .ci/on-debian sh -ec "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with: { name: "logs-${{ inputs.name }}", path: target/test-logs }
