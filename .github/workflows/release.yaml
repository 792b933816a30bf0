# Publishes a tag `v<version>`: images and chart in the registry of this repository, all files as a GitHub release.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  attestations: write
  contents: write
  # GitHub vouches for this workflow, so signatures need no key.
  id-token: write
  packages: write

jobs:
  test:
    permissions:
      contents: read
    uses: ./.github/workflows/test.yaml

  release:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - name: Install the compiler for arm64
        run: |
          sudo apt-get update
          sudo apt-get install --yes gcc-aarch64-linux-gnu libc6-dev-arm64-cross
          rustup target add aarch64-unknown-linux-gnu
      - name: Build
        run: |
          # Names of images are in lower case.
          echo "IMAGES=ghcr.io/${GITHUB_REPOSITORY,,}" >> "$GITHUB_ENV"
          make release TAG="$GITHUB_REF_NAME" IMAGES="ghcr.io/${GITHUB_REPOSITORY,,}"
      - uses: docker/setup-qemu-action@99012661954931238ded8c8b007157a8430204e1 # v4.4.0
      - name: Build and test the image on Alpine
        run: |
          version=${GITHUB_REF_NAME#v}
          broker=$IMAGES/broker:$version
          for architecture in amd64 arm64; do
            docker load --input "target/distrib/image-broker-$version-linux-$architecture.tar"
            docker build --platform "linux/$architecture" --build-arg BROKER="$broker" --tag "$broker-alpine-$architecture" deploy/alpine
          done
          tests/image/test.sh "$broker-alpine-amd64"
          docker run --detach --name arm64 --platform linux/arm64 "$broker-alpine-arm64"
          docker exec arm64 rabbitmqctl await_startup --timeout 120
          docker rm --force --volumes arm64
      - name: Log in
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
      - uses: sigstore/cosign-installer@881c63bd87e38389154debd8331404ce7ca8a3ab # v4.1.4
      - name: Push and sign images
        id: images
        run: |
          version=${GITHUB_REF_NAME#v}
          for part in broker operator; do
            image=$IMAGES/$part:$version
            platforms=()
            for architecture in amd64 arm64; do
              docker load --input "target/distrib/image-$part-$version-linux-$architecture.tar"
              docker tag "$image" "$image-$architecture"
              docker push "$image-$architecture"
              platforms+=("$image-$architecture")
            done
            docker buildx imagetools create --tag "$image" "${platforms[@]}"
            digest=$(docker buildx imagetools inspect "$image" --format '{{json .Manifest}}' | jq -r .digest)
            echo "$part=$digest" >> "$GITHUB_OUTPUT"
            cosign sign --yes "$IMAGES/$part@$digest"
            cosign attest --yes --type cyclonedx --predicate "target/distrib/warren-$part-$version.cdx.json" "$IMAGES/$part@$digest"
          done
      - name: Push and sign the image on Alpine
        id: alpine
        run: |
          image=$IMAGES/broker:${GITHUB_REF_NAME#v}-alpine
          docker push "$image-amd64"
          docker push "$image-arm64"
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          digest=$(docker buildx imagetools inspect "$image" --format '{{json .Manifest}}' | jq -r .digest)
          echo "digest=$digest" >> "$GITHUB_OUTPUT"
          cosign sign --yes "$IMAGES/broker@$digest"
      - name: Attest the provenance of the image on Alpine
        uses: actions/attest-build-provenance@4d101475d8b20a2381f78447822ac1eab6504dd8 # v4.2.2
        with:
          subject-name: ${{ env.IMAGES }}/broker
          subject-digest: ${{ steps.alpine.outputs.digest }}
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
      - name: Push and sign the chart
        run: |
          helm push "target/distrib/warren-${GITHUB_REF_NAME#v}.tgz" "oci://$IMAGES/charts" 2>&1 | tee pushed.txt
          cosign sign --yes "$IMAGES/charts/warren@$(sed -n 's/^Digest: //p' pushed.txt)"
      - name: Attest the provenance of the files
        uses: actions/attest-build-provenance@4d101475d8b20a2381f78447822ac1eab6504dd8 # v4.2.2
        with:
          subject-path: target/distrib/*
      - name: Create the GitHub release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" target/distrib/* --verify-tag --generate-notes
