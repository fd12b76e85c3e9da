name: Image

on:
  release:
    types: [published]

permissions:
  contents: read
  packages: write

jobs:
  push:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Join the release's archives
        run: |
          gh release download "$GITHUB_REF_NAME" --dir release --pattern '*.oci.tar' --pattern SHA256SUMS
          (cd release && sha256sum --check --ignore-missing SHA256SUMS)
          cross/oci_index.py index.tar release/*.oci.tar
      - name: Push the index to the repository's registry
        run: |
          skopeo login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          skopeo copy --all oci-archive:index.tar "docker://ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
