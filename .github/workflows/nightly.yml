name: nightly
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  windows:
    runs-on: windows-2025
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: python -m pip install -c pins.txt '.[test]'
      - run: pytest -n auto --dist loadfile
      - run: pytest -m "not needs" -n auto --dist loadfile tests/windows
  tiers:
    strategy:
      fail-fast: false
      matrix:
        tier: [release, explore]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # some tests read earlier releases from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: sudo env "PATH=$PATH" bash ".ci/$TIER"
        env:
          TIER: ${{ matrix.tier }}
