# Runs the lints and the tests for each change. Its seeds are fixed; scheduled.yaml explores new ones.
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
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests start Kubernetes as processes, which needs control groups and network namespaces.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
        with:
          cache: test
      - run: bash .ci/run
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: test
          path: ${{ env.WARREN_CACHE }}/target/test-logs

  # Checks that `make test` needs neither root nor any tool besides Rust.
  only-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.95.0-bookworm
      options: --user 1001
    steps:
      - uses: actions/checkout@v5
      - run: make test

  # Needs a Docker engine and Alpine's packages, which the other tests do not.
  image-alpine:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - run: make image-alpine
