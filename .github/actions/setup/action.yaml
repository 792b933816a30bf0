name: Set up the tests
description: Adds Go, micromamba and the cache of the tests to a container with Rust. `make test` installs everything else.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.26"
        cache: false
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - run: echo WARREN_CACHE=/var/cache/warren >> "$GITHUB_ENV"
      shell: bash
    - uses: actions/cache@v4
      with:
        path: /var/cache/warren
        key: warren-${{ github.job }}-${{ hashFiles('tools/src/cluster/programs/**/go.sum', 'Cargo.lock') }}
        restore-keys: warren-
