name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    # Both jobs allow for a first run, which has no cache and may have only two cores.
    timeout-minutes: 240
    # .ci/run expects root on Debian. The tests create namespaces and mount file systems.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # Debian's toolchains are too old.
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # The checkout belongs to the runner's user, not to the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 240
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # On macOS, 127.0.0.1 is the only loopback address, and some tests need a second one.
      - run: sudo ifconfig lo0 alias 127.0.0.2
      - name: Run the tests
        run: |
          ulimit -n 10240
          # The default lies behind a symbolic link, so a process would report other paths than a test passes to it.
          export TMPDIR=$RUNNER_TEMP
          cargo test --locked --no-fail-fast --package dohle-platform --package dohle-embedded --package dohle --lib --test broker
      - name: Build the wheel, the npm package and the jars
        run: |
          cargo build --locked --release
          packages/bindings.py target/release/dohle target/artifacts
          packages/java/build.sh target/release/dohle target/artifacts
      - name: Start a cluster from the wheel and from the npm package
        working-directory: ${{ runner.temp }}
        run: |
          python -m pip install --no-index "$GITHUB_WORKSPACE"/target/artifacts/*.whl
          python -c 'import dohle; dohle.Cluster(brokers=3).close()'
          npm install --offline --no-save "$GITHUB_WORKSPACE"/target/artifacts/*.tgz
          node -e 'require("dohle").startCluster({ brokers: 3 }).then((cluster) => cluster.close())'
