# Builds all artifacts of a tagged version, and stores them with the run. Nothing is published.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  artifacts:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    env:
      RUSTUP_TOOLCHAIN: "1.95"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: |
          . packages/toolchain.sh
          expected=v$(workspace_version)
          [ "$GITHUB_REF_NAME" = "$expected" ] || { echo "the tag is $GITHUB_REF_NAME, but Cargo.toml has $expected" >&2 && exit 1; }
      - name: Install the toolchains
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile default --component llvm-tools --target aarch64-unknown-linux-gnu
          sudo apt-get update
          sudo apt-get install --yes gcc-aarch64-linux-gnu libc6-dev-arm64-cross
      - uses: docker/setup-qemu-action@v3
        with:
          platforms: arm64
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          cache: false
      - run: packages/release.sh
      - run: compat-tests/bindings.sh target/x86_64-unknown-linux-gnu/dist/dohle
      - uses: actions/upload-artifact@v4
        with:
          name: dohle-${{ github.ref_name }}
          path: target/artifacts
          if-no-files-found: error
          compression-level: 0
