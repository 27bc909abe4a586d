# What has to hold before a change lands.
name: check
on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
permissions:
  contents: read
concurrency:
  group: check-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      # One lab builds the former release from the history.
      - uses: actions/checkout@v4
        with: { fetch-depth: 0, persist-credentials: false }
      # The labs need root.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/run
