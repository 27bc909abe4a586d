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
    uses: ./.github/workflows/debian.yml
    with: { name: check, command: .ci/run --no-skip }
