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
    strategy:
      fail-fast: false
      matrix:
        subject:
          - cluster
          - core
          - data
          - deploy
          - docker
          - git
          - hosts
          - images
          - jobs
          - machines
          - manual
          - monitoring
          - newest
          - panel
          - plugins
          - pods
          - project
          - runtimes
          - security
          - sites
          - traffic
          - upgrade
    uses: ./.github/workflows/debian.yml
    with:
      name: ${{ matrix.subject }}
      command: |
        rustup target add aarch64-unknown-linux-gnu armv7-unknown-linux-gnueabihf
        scripts/test --all --no-skip ${{ matrix.subject }}
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - run: scripts/advisories
