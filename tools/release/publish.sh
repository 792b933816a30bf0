#!/usr/bin/env bash
# Pushes and signs the images and the chart that `make release` has built. Log in to the registry first. Usage: publish.sh IMAGES
set -euo pipefail

images=$1
root=$(realpath "$(dirname "$0")/../..")
version=$(sed -n 's/^version: //p' "$root/charts/warren/Chart.yaml")
cd "${CARGO_TARGET_DIR:-$root/target}/distrib"

# Pushes one image for both architectures, and reports its digest to the workflow. Usage: push PART TAG OUTPUT [SBOM]
push() {
    local image=$images/$1:$2 architecture digest
    for architecture in amd64 arm64; do
        docker load --quiet --input "image-$1-$2-linux-$architecture.tar"
        docker tag "$image" "$image-$architecture"
        docker push --quiet "$image-$architecture"
    done
    docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
    digest=$(docker buildx imagetools inspect "$image" --format '{{json .Manifest}}' | jq --raw-output .digest)
    cosign sign --yes "$images/$1@$digest"
    if [ $# = 4 ]; then
        cosign attest --yes --type cyclonedx --predicate "$4" "$images/$1@$digest"
    fi
    echo "$3=$digest" | tee --append "${GITHUB_OUTPUT:-/dev/null}"
}

push broker "$version" broker "warren-broker-$version.cdx.json"
push broker "$version-alpine" alpine
push operator "$version" operator "warren-operator-$version.cdx.json"

# The chart goes last, so that nobody can install it before its images exist.
pushed=$(helm push "warren-$version.tgz" "oci://$images/charts" 2>&1) || {
    echo "$pushed" >&2
    exit 1
}
echo "$pushed"
cosign sign --yes "$images/charts/warren@$(sed -n 's/^Digest: //p' <<<"$pushed")"
