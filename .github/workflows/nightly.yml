# Runs each check of .ci/release-checks on its own machine, so that none waits for the others.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      checks: ${{ steps.list.outputs.checks }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: .ci/release-checks --list | jq --raw-input --raw-output '"checks=\(split(" "))"' >>"$GITHUB_OUTPUT"

  check:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        check: ${{ fromJSON(needs.list.outputs.checks) }}
    runs-on: ubuntu-24.04
    # Every check compiles without a cache, and may have only two cores.
    timeout-minutes: 360
    # As in ci.yml. Podman's storage needs a volume, because it cannot use the container's overlay file system.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns host
      volumes:
        - /var/lib/containers
    steps:
      # The checks `upgrade` and `previous-release` build the previous release from the history.
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0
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
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy
      - run: .ci/run --install-only
      - run: .ci/release-checks ${{ matrix.check }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.check }}
          path: target/release-checks/*.log
