# Builds all artifacts of a tagged version, pushes the image, and attaches the files to a new release. CONTRIBUTING.md lists the settings that this needs.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  # The build takes hours, so a missing setting must fail first.
  settings:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    env:
      IMAGE: ${{ vars.IMAGE }}
      REGISTRY_USERNAME: ${{ secrets.REGISTRY_USERNAME }}
      REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
    steps:
      - name: Log in to the image registry
        run: |
          for name in IMAGE REGISTRY_USERNAME REGISTRY_PASSWORD; do
            [ -n "${!name}" ] || { echo "$name is not set; see the section Release in CONTRIBUTING.md" >&2 && exit 1; }
          done
          docker login --username "$REGISTRY_USERNAME" --password-stdin "${IMAGE%%/*}" <<<"$REGISTRY_PASSWORD"

  artifacts:
    needs: settings
    runs-on: ${{ vars.RELEASE_RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 360
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v7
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
      - uses: docker/setup-qemu-action@v4
        with:
          platforms: arm64
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - run: packages/release.sh
      - run: compat-tests/bindings.sh target/x86_64-unknown-linux-gnu/dist/dohle
      - uses: actions/upload-artifact@v7
        with:
          name: dohle-${{ github.ref_name }}
          path: target/artifacts
          if-no-files-found: error
          compression-level: 0

  # This job runs no code of the repository or of its dependencies, because it has the credentials.
  publish:
    needs: artifacts
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: dohle-${{ github.ref_name }}
      - run: sha256sum --check SHA256SUMS
      - name: Push the image
        env:
          IMAGE: ${{ vars.IMAGE }}
          REGISTRY_USERNAME: ${{ secrets.REGISTRY_USERNAME }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
          GH_TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login --username "$REGISTRY_USERNAME" --password-stdin "${IMAGE%%/*}" <<<"$REGISTRY_PASSWORD"
          for architecture in amd64 arm64; do
            docker load --input "dohle-$version-image-$architecture.tar.gz"
            docker tag "dohle:$version-$architecture" "$IMAGE:$version-$architecture"
            docker push "$IMAGE:$version-$architecture"
          done
          tags=(--tag "$IMAGE:$version")
          newest=$(gh api --paginate "repos/$GITHUB_REPOSITORY/tags" --jq '.[].name' | sed -n '/^v[0-9.]*$/p' | sort --version-sort | tail -n 1)
          [[ $GITHUB_REF_NAME != "$newest" ]] || tags+=(--tag "$IMAGE:latest")
          docker buildx imagetools create "${tags[@]}" "$IMAGE:$version-amd64" "$IMAGE:$version-arm64"
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          IMAGE: ${{ vars.IMAGE }}
        run: |
          version=${GITHUB_REF_NAME#v}
          options=(--verify-tag --title "dohle $version" --notes "The container image is \`$IMAGE:$version\`. Before you upgrade, read CHANGELOG.md.")
          [[ $version != *-* ]] || options+=(--prerelease)
          gh release create "$GITHUB_REF_NAME" "${options[@]}" ./*
