name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: The tag is the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: cross/test dependencies

  build:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # cross/build needs Debian 12 and rustup.
    container: rust:1.100-bookworm
    strategy:
      matrix:
        target: [aarch64, armv7, x86-64]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: cross/build ${{ matrix.target }}
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.target }}
          path: target/dist/${{ matrix.target }}
          if-no-files-found: error

  example:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: x86-64
          path: dist
      - name: A reading of the compose example reaches the centre
        working-directory: examples/compose
        run: |
          docker load --input ../../dist/*.oci.tar
          docker compose up --detach
          for _ in $(seq 60); do
            sleep 2
            docker compose exec -T centre sluice consume plant-7.mqtt -e | grep boiler && exit
          done
          docker compose logs
          exit 1

  draft:
    needs: example
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: dist
      - name: Collect the files and their checksums
        run: |
          mkdir release
          cp dist/*/sluice* release
          cat dist/*/SHA256SUMS >release/SHA256SUMS
          cd release
          sha256sum --check SHA256SUMS
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" release/* --draft --verify-tag \
            --title "Sluice ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md."
