# Runs the gate. CONTRIBUTING.md describes its steps.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    # GitHub sets CI, so the gate calls .ci/setup, which installs Debian packages and needs root.
    container:
      image: rust:1.100-bookworm
      # Reaps the orphans of the processes that tests kill.
      options: --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The API check builds the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      # The checkout belongs to the runner's user, not to the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/conformance/go.mod
          cache-dependency-path: tests/conformance/go.sum
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: rustup component add clippy rustfmt
      - run: .ci/run

  # The gate's scripts need Linux, so this runs the README's commands.
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    env:
      RUSTUP_TOOLCHAIN: "1.100"
      # Debug information would not fit on the runner's disk.
      CARGO_PROFILE_DEV_DEBUG: "0"
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: echo put color blue | cargo run --locked -- demo
      - run: cargo test --workspace --locked --no-fail-fast --features slow-tests
