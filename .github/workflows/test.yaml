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
      image: rust:1.100.1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: ./.github/actions/setup
        with:
          cache: test
      - run: bash .ci/run
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        if: always()
        with:
          name: test
          path: ${{ env.WARREN_CACHE }}/target/test-logs

  # Checks that `make test` needs neither root nor any tool besides Rust.
  only-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100.1-bookworm
      options: --user 1001
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: make test

  # Needs a Docker engine and Alpine's packages, which the other tests do not.
  image-alpine:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: make image-alpine

  # Keeps Linux-only code out of the CLI.
  macos:
    runs-on: macos-26
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: cargo build --locked --package warren-cli
      - run: tools/release/check-cli.sh target/aarch64-apple-darwin/debug/warren-cli

  # The path of a new user: the images from deploy/Dockerfile, and the demo on kind with default API server flags.
  kind:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: helm/kind-action@ea822c7bf1874f08e5a491df991c228edffc3376 # v1.15.2
        with:
          install_only: true
      - name: Build the images with Docker
        run: |
          version=$(sed -n 's/^appVersion: "\?\([^"]*\)"\?$/\1/p' charts/warren/Chart.yaml)
          for target in broker operator; do
            docker build --file deploy/Dockerfile --target "$target" --tag "warrenmq/$target:$version" .
            echo "warrenmq/$target:$version" >> "$RUNNER_TEMP/images"
          done
      - name: Install them, and start a broker and a pod with the sidecar
        run: |
          kind create cluster --config deploy/kind.yaml --wait 5m
          xargs kind load docker-image --name warren < "$RUNNER_TEMP/images"
          helm install warren charts/warren --namespace warren --create-namespace --wait
          kubectl apply --filename deploy/samples/messagequeue.yaml
          kubectl wait --for=condition=Ready mq/hello --timeout=5m
          kubectl run app --image=busybox --labels=warrenmq.dev/connect=hello --dry-run=server --output=yaml | grep /warren-sidecar
          kind delete cluster --name warren
      - run: make demo
