# Builds the files of a release and keeps them as artifacts. It publishes nothing: see CONTRIBUTING.md.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, option: "" }
          - { runner: ubuntu-24.04-arm, option: --compiled-only }
          - { runner: macos-15, option: --compiled-only }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: bash .ci/wheels ${OPTION:+"$OPTION"}
        env:
          OPTION: ${{ matrix.option }}
      - uses: actions/upload-artifact@v6
        with:
          name: dist-${{ matrix.runner }}
          path: dist
          if-no-files-found: error
