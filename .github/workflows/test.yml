name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    name: ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60 # without the cache, Go first builds the Kubernetes API server
    strategy:
      fail-fast: false
      matrix:
        target: [lint, test, test-computing, test-packaging, test-realtime, test-timed]
    # The tests use the programs of Debian 12, and make network namespaces.
    container:
      image: python:3.15-bookworm
      options: --privileged --init --shm-size 1g
    env: # the checkout belongs to another user than the container's
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # tests upgrade from earlier commits
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/apiserver/go.mod
          cache: false
      - uses: actions/cache@v5
        with:
          path: ~/.cache/kubevip
          key: programs-${{ hashFiles('tests/apiserver/**', 'tools/apiserver', 'tools/armhf', '.python-version', '.ci/run') }}
      - run: .ci/run ${{ matrix.target }}
