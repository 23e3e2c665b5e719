name: change
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: change-${{ github.ref }}
  cancel-in-progress: true
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # the rolling upgrade reads the previous release from the history
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      # Root installs the programs that the tests need, and creates network namespaces.
      - run: sudo env "PATH=$PATH" bash .ci/run
