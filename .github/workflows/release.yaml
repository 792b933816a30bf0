# Publishes a tag `v<version>`: images and chart in the registry of this repository, all files as a GitHub release.
# See docs/internals/releasing.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yaml

  macos:
    strategy:
      matrix:
        include:
          - { architecture: arm64, runner: macos-26, target: aarch64-apple-darwin }
          - { architecture: amd64, runner: macos-26-intel, target: x86_64-apple-darwin }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: cargo build --profile dist --locked --package warren-cli
      - run: tools/release/check-cli.sh target/${{ matrix.target }}/dist/warren-cli
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: ${{ matrix.architecture }}
          path: target/${{ matrix.target }}/dist/warren-cli
          if-no-files-found: error

  release:
    needs: [test, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      attestations: write
      contents: write
      # GitHub vouches for this workflow, so signatures need no key.
      id-token: write
      packages: write
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          pattern: "{amd64,arm64}"
          path: ${{ runner.temp }}/macos
      - uses: docker/setup-qemu-action@99012661954931238ded8c8b007157a8430204e1 # v4.4.0
      - uses: sigstore/cosign-installer@881c63bd87e38389154debd8331404ce7ca8a3ab # v4.1.4
      - name: Name the images, in lower case
        run: echo "IMAGES=ghcr.io/${GITHUB_REPOSITORY,,}" >> "$GITHUB_ENV"
      - run: make release TAG="$GITHUB_REF_NAME" IMAGES="$IMAGES" MACOS="$RUNNER_TEMP/macos"
      - run: tools/release/check.sh "$IMAGES"
      - name: Log in
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
      - run: tools/release/publish.sh "$IMAGES"
        id: images
      - name: Attest the provenance of the image on Alpine
        uses: actions/attest-build-provenance@4d101475d8b20a2381f78447822ac1eab6504dd8 # v4.2.2
        with:
          subject-name: ${{ env.IMAGES }}/broker
          subject-digest: ${{ steps.images.outputs.alpine }}
          push-to-registry: true
      - name: Attest the provenance of the broker's image
        uses: actions/attest-build-provenance@4d101475d8b20a2381f78447822ac1eab6504dd8 # v4.2.2
        with:
          subject-name: ${{ env.IMAGES }}/broker
          subject-digest: ${{ steps.images.outputs.broker }}
          push-to-registry: true
      - name: Attest the provenance of the operator's image
        uses: actions/attest-build-provenance@4d101475d8b20a2381f78447822ac1eab6504dd8 # v4.2.2
        with:
          subject-name: ${{ env.IMAGES }}/operator
          subject-digest: ${{ steps.images.outputs.operator }}
          push-to-registry: true
      - name: Attest the provenance of the files
        uses: actions/attest-build-provenance@4d101475d8b20a2381f78447822ac1eab6504dd8 # v4.2.2
        with:
          subject-path: target/distrib/*
      - name: Create the GitHub release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" target/distrib/* --verify-tag --generate-notes
