# For a tag: the files of that version, as a draft release. Started by hand, it only makes and tries them.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
env:
  TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
jobs:
  check:
    uses: ./.github/workflows/check.yml
  gate:
    uses: ./.github/workflows/debian.yml
    with: { name: gate, command: scripts/test --gate }
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    # A program needs the C library of its build or a newer one, and the files are tried on Debian 12.
    container: rust:1-bookworm
    env:
      # The checkout belongs to another user than the container's, and the program asks git for its commit.
      GIT_CONFIG_COUNT: "1"
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - run: scripts/build dist
      - uses: actions/upload-artifact@v4
        with: { name: "program-${{ matrix.runner }}", path: target/dist/dunlin }
  linux:
    needs: build
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, flags: "" }
          - { runner: ubuntu-24.04-arm, flags: --no-manual }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - uses: actions/download-artifact@v4
        with: { name: "program-${{ matrix.runner }}", path: target/program }
      # The trials need root.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" scripts/release --tag "$TAG" --out target/files ${{ matrix.flags }} target/program/dunlin
      - uses: actions/upload-artifact@v4
        with: { name: "files-${{ matrix.runner }}", path: target/files }
  client:
    strategy:
      matrix:
        runner: [macos-15, macos-15-intel, windows-2025]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    # A client that does not build or run is left out of the release.
    continue-on-error: true
    defaults:
      run: { shell: bash }
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - uses: actions/setup-python@v5
        with: { python-version: "3.12" }
      - run: python scripts/release --client --tag "$TAG" --out target/files
      - uses: actions/upload-artifact@v4
        with: { name: "files-${{ matrix.runner }}", path: target/files }
  publish:
    if: github.ref_type == 'tag'
    needs: [check, gate, linux, client]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - uses: actions/download-artifact@v4
        with: { pattern: files-*, path: target/files }
      - run: scripts/publish "$TAG" target/files/*
        env:
          GH_TOKEN: ${{ github.token }}
