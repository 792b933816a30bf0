name: Set up the tests
description: Adds Go, Java, micromamba and the cache of the tests to a container with Rust. The tests install everything else.

inputs:
  cache:
    description: Name of the cache. Each job needs its own.
    required: true

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - run: echo WARREN_CACHE=/var/cache/warren >> "$GITHUB_ENV"
      shell: bash
    - uses: actions/cache@v4
      with:
        path: /var/cache/warren
        # A cache with an existing key is never saved, and the corpora of the fuzzers grow in each scheduled run.
        key: warren-${{ inputs.cache }}-${{ hashFiles('tools/kubernetes/programs/**/go.sum', 'Cargo.lock') }}-${{ env.WARREN_SEED }}
        restore-keys: warren-${{ inputs.cache }}-
