name: Set up the tests
description: Adds Go, Java, micromamba and the cache of the tests to a container with Rust. The tests install everything else.

inputs:
  cache:
    description: Name of the cache. Each job needs its own.
    required: true

runs:
  using: composite
  steps:
    - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-java@d1374f8ac74474200d16ef8ecee22c7ae7a51880 # v6.3.0
      with:
        distribution: temurin
        java-version: "25"
    - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
      with:
        init-shell: none
    - run: echo WARREN_CACHE=/var/cache/warren >> "$GITHUB_ENV"
      shell: bash
    - uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
      with:
        path: /var/cache/warren
        # A cache with an existing key is never saved, and the corpora of the fuzzers grow in each scheduled run.
        key: warren-${{ inputs.cache }}-${{ hashFiles('tools/kubernetes/programs/**/go.sum', 'Cargo.lock') }}-${{ env.WARREN_SEED }}
        restore-keys: warren-${{ inputs.cache }}-
