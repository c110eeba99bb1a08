# Builds the files of a release and keeps them as artifacts. It publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 60 # 15 installations
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the check installs from a git URL
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          # Every version in pyproject.toml. The last one becomes `python`.
          python-version: |
            3.15
            3.14
            3.13
            3.12
            3.11
          allow-prereleases: true
      - name: Build the wheel and the sdist, and install each
        run: make dist-check PYTHON=python
      - name: Check that the tag names this version
        run: test -f "dist/folkmoot-${GITHUB_REF_NAME#v}-py3-none-any.whl"
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: dist/
          if-no-files-found: error

  image:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build the image and run it
        run: |
          docker build --tag "folkmoot:$GITHUB_REF_NAME" .
          docker run --rm "folkmoot:$GITHUB_REF_NAME" --version
          docker save --output image.tar "folkmoot:$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v6
        with:
          name: image
          path: image.tar
          if-no-files-found: error

  docs:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: make docs PYTHON=python
      - uses: actions/upload-artifact@v6
        with:
          name: docs
          path: site/
          if-no-files-found: error

  clients:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: "20"
      - run: npm install --prefix clients/typescript
      - name: Pack both libraries
        run: |
          mkdir dist
          npm pack ./clients/typescript --pack-destination dist
          git archive --prefix=folkmoot-go/ --output dist/folkmoot-go.tar.gz HEAD:clients/go
      - uses: actions/upload-artifact@v6
        with:
          name: clients
          path: dist/
          if-no-files-found: error
