name: Toolchains
description: The languages of the tests, which are newer than those of Debian 12

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v7
      with:
        python-version: "3.15"
    - uses: actions/setup-java@v6
      with:
        distribution: temurin
        java-version: "25"
    - uses: actions/setup-node@v7
      with:
        node-version: "26"
    - uses: actions/setup-go@v7
      with:
        go-version-file: tests/clients/go/go.mod
