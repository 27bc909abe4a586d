# Packages for a tag: for x86-64 and 64-bit ARM, with glibc and with musl; and the client for macOS and Windows.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
  packages: write
jobs:
  package:
    strategy:
      fail-fast: false
      matrix:
        include:
          # The oldest Debian and Ubuntu that get updates have this C library or a newer one.
          - { runner: ubuntu-22.04, target: x86_64-unknown-linux-gnu, kinds: deb tar }
          - { runner: ubuntu-22.04-arm, target: aarch64-unknown-linux-gnu, kinds: deb tar }
          # Linked statically: runs on every distribution, and needs no library in the image.
          - { runner: ubuntu-22.04, target: x86_64-unknown-linux-musl, kinds: tar image }
          - { runner: ubuntu-22.04-arm, target: aarch64-unknown-linux-musl, kinds: tar image }
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - name: Install what the target needs
        run: |
          rustup target add ${{ matrix.target }}
          sudo apt-get update -qq
          sudo apt-get install -y -qq musl-tools cmake clang
      - name: Build
        run: cargo build --profile dist --locked --package dunlin --target ${{ matrix.target }}
        env:
          AWS_LC_SYS_SMALL: "1"
      - name: Package
        run: |
          binary=target/${{ matrix.target }}/dist/dunlin
          scripts/package --binary "$binary" --out packages --version "${GITHUB_REF_NAME#v}" ${{ matrix.kinds }}
      - name: Try the package in a clean Debian
        if: endsWith(matrix.target, '-gnu')
        run: sudo env "PATH=$PATH" "HOME=$HOME" scripts/packaging/test "target/${{ matrix.target }}/dist/dunlin"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: packages/*
  client:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: macos-15, target: aarch64-apple-darwin, name: aarch64-macos }
          - { runner: macos-15-intel, target: x86_64-apple-darwin, name: x86_64-macos }
          - { runner: windows-2025, target: x86_64-pc-windows-msvc, name: x86_64-windows, suffix: .exe }
    runs-on: ${{ matrix.runner }}
    defaults:
      run: { shell: bash }
    steps:
      # The program contains shell scripts, which must keep their line ends.
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: { python-version: "3.12" }
      - name: Build
        run: cargo build --profile dist --locked --package dunlin --no-default-features --target ${{ matrix.target }}
      - name: Try the program
        run: target/${{ matrix.target }}/dist/dunlin context ls
      - name: Package
        run: |
          name="dunlin-client-${GITHUB_REF_NAME#v}-${{ matrix.name }}"
          mkdir packages "$name"
          cp target/${{ matrix.target }}/dist/dunlin${{ matrix.suffix }} LICENSE "$name"
          python -X utf8 scripts/packaging/notices.py ${{ matrix.target }} >"$name/THIRD-PARTY-NOTICES"
          tar czf "packages/$name.tar.gz" "$name"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: packages/*
  release:
    needs: [package, client]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: { path: packages, merge-multiple: true }
      - name: Publish the files with their checksums
        run: |
          cd packages
          sha256sum -- * >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes -- *
        env:
          GH_TOKEN: ${{ github.token }}
      - name: Publish the image for both processors
        run: |
          name="ghcr.io/${GITHUB_REPOSITORY,,}" version="${GITHUB_REF_NAME#v}"
          echo "$GH_TOKEN" | docker login ghcr.io -u "$GITHUB_ACTOR" --password-stdin
          for machine in x86_64 aarch64; do
            docker load --input "packages/dunlin-$version-$machine.image.tar"
            docker tag "dunlin:$version" "$name:$version-$machine"
            docker push "$name:$version-$machine"
          done
          docker buildx imagetools create --tag "$name:$version" --tag "$name:latest" \
            "$name:$version-x86_64" "$name:$version-aarch64"
        env:
          GH_TOKEN: ${{ github.token }}
