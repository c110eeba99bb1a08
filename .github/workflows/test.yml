name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  quick:
    name: Python ${{ matrix.python }} on ${{ matrix.os }}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
        python: ["3.11", "3.15"] # the oldest and newest in pyproject.toml
        include:
          - { os: ubuntu-latest, python: "3.12" }
          - { os: ubuntu-latest, python: "3.13" }
          - { os: ubuntu-latest, python: "3.14" }
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # some tests read earlier releases from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
          allow-prereleases: true
          cache: pip
      - if: runner.os == 'Linux'
        run: make demo test PYTHON=python ARGS=--with-heavy
      - if: runner.os != 'Linux'
        shell: bash
        run: |
          python -m pip install -c constraints.txt '.[gateway]' -r tools/platforms/requirements.txt
          python -m tools.platforms native

  static:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-latest
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        target: [verify, docs]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: make ${{ matrix.target }} PYTHON=python

  long:
    name: Long suite, quarter ${{ matrix.shard }}
    runs-on: ubuntu-latest
    timeout-minutes: 90
    env:
      PYTHONUNBUFFERED: "1"
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests run earlier releases
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: "26"
      - name: Test the TypeScript library on that Node too
        run: echo "NODES=$(command -v node)" >>"$GITHUB_ENV"
      - uses: actions/setup-node@v5
        with:
          node-version: "20"
      - run: npm install --prefix clients/typescript
      - uses: actions/setup-go@v6
        with:
          go-version-file: clients/go/go.mod
          cache: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      # The runner has Chrome, Helm and PostgreSQL. Tests that need root or MariaDB are skipped.
      - run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends nginx prometheus strace
      - run: make test-long PYTHON=python SHARD=${{ matrix.shard }}
