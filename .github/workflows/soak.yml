# This workflow has been checked with actionlint, but it has not run on GitHub yet.
name: Soak

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        # The parts that run the manual's environments are missing, because they need a Debian host with cgroups v1.
        script:
          - soak -- --minutes 60
          - release:check simulations store threads level
          - release:check bad-year jobs toolchains
    runs-on: ubuntu-latest
    # Four parts of the release check may take 20 minutes each, after the installation.
    timeout-minutes: 120
    container:
      image: node:26-trixie
      options: --init --privileged
    env:
      SPARK_HOME: /opt/spark/pyspark
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Install the programs that the tests need
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends btrfs-progs chromium default-jdk-headless iproute2 maven nftables prometheus python3-pip wine wine64
          python3 -m pip install -q --no-deps --no-compile --target /opt/spark pyspark==4.3.0
          micromamba create -q -y -p /opt/seaweedfs -c conda-forge seaweedfs=4.18
          ln -s /opt/seaweedfs/bin/weed /usr/local/bin/
      - run: npm ci
      - run: npm run ${{ matrix.script }}
