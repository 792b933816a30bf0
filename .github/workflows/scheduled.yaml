# Runs all tests each night, with full samples and new seeds.
# To repeat a failure, run the job's command with the WARREN_SEED that its log shows.
name: scheduled

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # Each run has a million seeds of its own. A repeated run uses the same ones.
  WARREN_SEED: ${{ github.run_number }}000000

jobs:
  test:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.100.1-bookworm
      options: --privileged
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: simulated clusters
            command: make night HOURS=3
          - name: planted bugs
            command: make mistakes
          - name: properties and real brokers
            command: make test-long FILTER='not package(/^warren-(system|kubernetes|compatibility)-tests$/)'
          - name: system tests
            command: make test-long WARREN_KILLS=2000 FILTER='package(warren-system-tests)'
          - name: soak
            command: make soak MINUTES=240 LOG_GB=1
          - name: fuzzing and model checking
            command: make --keep-going fuzz spec audit
          - name: client suites
            command: make --keep-going conformance management test-long CONFORMANCE=--jobs=2 MANAGEMENT=--jobs=2 FILTER='package(warren-compatibility-tests)'
          - name: Kubernetes
            command: make test-long FILTER='package(warren-kubernetes-tests) - (binary(e2e) & test(/^long::/))'
          - name: Kubernetes scenarios
            command: make test-long FILTER='binary(e2e) & test(/^long::/)'
          - name: optimised broker
            command: make --keep-going limits bench WARREN_FULL_SAMPLES=1 BENCH=--smoke-test FILTER='package(warren-system-tests)'
          - name: measurements on Kubernetes and against RabbitMQ
            command: make limits FILTER='not package(warren-system-tests)'
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          # The upgrade tests build an earlier commit.
          fetch-depth: 0
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.name }}
      - run: ${{ matrix.command }}
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        if: always()
        with:
          name: ${{ matrix.name }}
          path: |
            target/test-logs
            target/conformance
            target/management
            broker/*/fuzz/artifacts
