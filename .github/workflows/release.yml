name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # A binary needs the glibc that it was built with. This image has 2.28, and gets updates until 2029.
    container: almalinux:8
    timeout-minutes: 180
    steps:
      - name: Install the build tools
        shell: bash
        run: |
          dnf install -y epel-release
          dnf install -y dpkg gcc git-core gzip python3.12 tar
          ln -s /usr/bin/python3.12 /usr/local/bin/python3
          curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal
          echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
          # The build embeds the commit, and the checkout's folder belongs to another user.
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo xtask dist
      - name: Check that the tag is the version
        run: ls target/packages/engenho_"${GITHUB_REF_NAME#v}"_*.deb
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/packages/engenho*

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: sha256sum engenho* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag engenho* SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
