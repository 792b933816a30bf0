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
      image: rust:1.95.0-bookworm
      options: --privileged
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: simulated clusters
            command: make night HOURS=3
          - name: planted bugs
            command: make test-all PARTS="mistakes"
          - name: properties and real brokers
            command: make test-all PARTS="unit simulation broker clients system cluster shop declarations ui chart"
          - name: faults
            command: make test-all PARTS="faults overload overload-each"
          - name: fuzzing and model checking
            command: make test-all PARTS="fuzz spec advisories"
          - name: backups in S3
            command: make test-all PARTS="backup s3 e2e-backup e2e-disasters"
          - name: client suites
            command: make test-all PARTS="conformance management differential frameworks"
          - name: Kubernetes
            command: make test-all PARTS="e2e e2e-recovery e2e-shop api process nodes cert-manager kubernetes-provider"
          - name: optimised broker
            command: make test-all PARTS="limits neighbour ui-limits bench"
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.name }}
      - run: ${{ matrix.command }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ matrix.name }}
          path: |
            target/test-runs
            target/conformance
            target/management
            broker/*/fuzz/artifacts
