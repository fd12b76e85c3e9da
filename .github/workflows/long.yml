name: Long suite

on:
  schedule:
    - cron: "0 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

env:
  # All parts test one binary with one seed.
  TEST_SEED: ${{ github.run_number }}000000

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: cargo build --locked --profile optimised -p sluice
      - uses: actions/upload-artifact@v7
        with:
          name: binary
          path: target/optimised/sluice

  part:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes:
        - /dev:/dev
    strategy:
      fail-fast: false
      matrix:
        part: [1, 2, 3, 4]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The upgrade tests build older releases.
          fetch-depth: 0
      - uses: actions/download-artifact@v8
        with:
          name: binary
          path: target/tested
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/toolchains
      - run: rustup component add clippy && chmod +x target/tested/sluice
      - run: SLUICE="$PWD/target/tested/sluice" ./tests/run long --part ${{ matrix.part }}/4
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: part-${{ matrix.part }}
          path: target/long-suite

  report:
    needs: part
    if: always()
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: part-*
          path: target/parts
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/toolchains
      - run: ./tests/run long --report target/parts/*/*/results.jsonl
