# The long tests, and new advisories against dependencies.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      # The tests of upgrades build the former release from the history.
      - uses: actions/checkout@v4
        with: { fetch-depth: 0, persist-credentials: false }
      # The labs need root.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" scripts/test --all
      - uses: actions/upload-artifact@v4
        if: failure()
        with: { name: test-logs, path: target/test-logs }
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - run: scripts/advisories
