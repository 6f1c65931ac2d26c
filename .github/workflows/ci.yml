# This workflow has been checked with actionlint, but it has not run on GitHub yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  linux:
    runs-on: ubuntu-latest
    # .ci/run takes about half an hour, and a shared runner can be twice as slow.
    timeout-minutes: 75
    # .ci/run installs Debian's packages as root, some tests mount a file system, and one needs Debian 12's libraries.
    container:
      image: node:26-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade tests build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run

  other-systems:
    strategy:
      fail-fast: false
      matrix:
        include:
          # No names select the quick suite.
          - os: macos-latest
            tests: ""
          # Many other tests need a POSIX shell, signals, named pipes or file modes.
          - os: windows-latest
            tests: test/raft test/kv test/node/local/suite.test.ts test/integration/store/kv-suite.test.ts
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - name: Replace the system's bash 3.2 and LibreSSL, which the tests were not written for
        if: runner.os == 'macOS'
        run: |
          brew install bash openssl@3
          echo "$(brew --prefix bash)/bin" >>"$GITHUB_PATH"
          echo "$(brew --prefix openssl@3)/bin" >>"$GITHUB_PATH"
      - run: npm ci
      - run: node scripts/test.mjs ${{ matrix.tests }}
