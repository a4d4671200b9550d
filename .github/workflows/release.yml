# Builds the artifacts of a version tag, and drafts its release. docs/DEVELOPING.md describes the procedure.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

env:
  RELEASE_TAG: ${{ github.ref_name }}

jobs:
  manual:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version-file: clients/go/go.mod
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo install mdbook --version 0.5.2 --locked
      - run: deploy/manual.sh
      - uses: actions/upload-artifact@v4
        with:
          name: manual
          path: target/manual
          include-hidden-files: true
          if-no-files-found: error

  linux:
    needs: manual
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The binaries need a C library at least as new as the one here, and the image is based on Debian 12.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: .ci/setup release
      - uses: actions/download-artifact@v4
        with:
          name: manual
          path: target/manual
      - run: CONURE_MANUAL=target/manual deploy/release.sh archive deb
      - run: tests/deployment/archive.sh target/download/*-linux.tar.gz
      - uses: actions/upload-artifact@v4
        with:
          name: linux-${{ matrix.runner }}
          path: target/download/conuredb*
          if-no-files-found: error

  image:
    needs: linux
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: linux-${{ matrix.runner }}
          path: target/linux
      - run: CONURE_PROGRAMS=$(echo target/linux/*-linux.tar.gz) deploy/release.sh image
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.runner }}
          path: target/download/conuredb*
          if-no-files-found: error

  macos:
    needs: manual
    runs-on: macos-15
    timeout-minutes: 60
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: .ci/setup release
      - uses: actions/download-artifact@v4
        with:
          name: manual
          path: target/manual
      - run: CONURE_MANUAL=target/manual deploy/release.sh archive
      - run: tests/deployment/archive.sh target/download/*-macos.tar.gz
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: target/download/conuredb*
          if-no-files-found: error

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: deploy/release.sh charts wheel npm
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/download/conuredb*
          if-no-files-found: error

  publish:
    needs: [linux, image, macos, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: target/download
          pattern: "{linux-*,image-*,macos,packages}"
          merge-multiple: true
      - run: deploy/publish.sh "$RELEASE_TAG" target/download
        env:
          GH_TOKEN: ${{ github.token }}
