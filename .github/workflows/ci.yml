# This workflow passes actionlint, but it has never run on GitHub. It only calls what CONTRIBUTING.md describes.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0" # each week, with `make soak`

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Install the sandbox, and allow its user namespaces
        run: |
          sudo apt-get update
          sudo apt-get install --yes bubblewrap
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: make run
      - run: make test

  all:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 360 || 75 }}
    container:
      image: debian:12
      options: --privileged --init # the tests make namespaces, and killed processes must be reaped
    steps:
      - name: Install what the next steps need, and allow user namespaces
        run: |
          apt-get update
          apt-get install --yes bzip2 ca-certificates git procps
          sysctl kernel.apparmor_restrict_unprivileged_userns=0
          git config --system safe.directory '*'
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests build earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run
        if: github.event_name != 'schedule'
      - run: .ci/run soak
        if: github.event_name == 'schedule'
