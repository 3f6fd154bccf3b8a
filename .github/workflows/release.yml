name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag is the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Check that the build image is pinned
        run: |
          [[ $BUILD_IMAGE =~ @sha256:[0-9a-f]{64}$ ]] ||
            { echo "::error::Set the variable BUILD_IMAGE to NAME@sha256:DIGEST; see docs/contributing/RELEASING.md"; exit 1; }
        env:
          BUILD_IMAGE: ${{ vars.BUILD_IMAGE }}

  build:
    needs: check
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container: ${{ vars.BUILD_IMAGE }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the pinned Rust
        shell: bash
        run: |
          version=$(cat packaging/rust-version)
          curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal --default-toolchain "$version"
          echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
          echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"
          # The build embeds the commit, and the checkout's folder belongs to another user.
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: cargo xtask dist
        env:
          ENGENHO_BUILD_IMAGE: ${{ vars.BUILD_IMAGE }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/packages/

  merge:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: builds
      - name: Merge the architectures
        run: |
          RUSTUP_TOOLCHAIN=$(cat packaging/rust-version)
          export RUSTUP_TOOLCHAIN
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          cargo xtask dist merge builds/* --out release
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: release/

  # This job compiles nothing, so no crate's build script runs on the machine that sees the key.
  publish:
    needs: merge
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - name: Sign the manifest
        run: |
          sha256sum --check SHA256SUMS
          if [ -z "$RELEASE_KEY" ]; then
            echo "::warning::The secret RELEASE_KEY is not set, so this release is unsigned"
            echo "NOTES=This release is UNSIGNED. install.sh and clusters with a release key refuse it." >>"$GITHUB_ENV"
          else
            openssl pkeyutl -sign -rawin -inkey <(printenv RELEASE_KEY) -in MANIFEST -out MANIFEST.sig
            [ "$(wc -c <MANIFEST.sig)" -eq 64 ] || { echo "::error::RELEASE_KEY is not an Ed25519 key"; exit 1; }
            fingerprint=$(printenv RELEASE_KEY | openssl pkey -pubout -outform DER | sha256sum)
            echo "NOTES=Signed with the key sha256:${fingerprint%% *}." >>"$GITHUB_ENV"
          fi
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --notes "$NOTES" ./*
        env:
          GH_TOKEN: ${{ github.token }}
