name: ci

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      # A newer clippy has new lints, which would fail pull requests that did not cause them.
      - name: Install the oldest supported Rust
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"
      - name: Prepare the runner
        run: |
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet
          sudo modprobe br_netfilter
          sudo apt-get update -q
          sudo apt-get install -y -q debian-archive-keyring
      # As root, because the tests of pods, mounts and networks need it.
      - name: Run .ci/run
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" "ENGENHO_JOBS=$(nproc)" .ci/run

  # The crates with `unsafe`, system calls or stored formats.
  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup update stable
      - run: >-
          cargo test --locked --lib -p foundation -p revoada-core -p revoada-log -p engenho-store -p engenho-runtime
          -p engenho-mounts -p engenho-content -p engenho-nft -p engenho-cni -p engenho-blockdev -p engenho-replica-store
        env:
          CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER: sudo --preserve-env
