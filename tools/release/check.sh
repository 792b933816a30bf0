#!/usr/bin/env bash
# Runs the images that `make release` has built, on both architectures. Needs QEMU for the foreign one. Usage: check.sh IMAGES
set -euo pipefail

images=$1
root=$(realpath "$(dirname "$0")/../..")
version=$(sed -n 's/^version: //p' "$root/charts/warren/Chart.yaml")
cd "${CARGO_TARGET_DIR:-$root/target}/distrib"
name=warren-release-check-$$
trap '[ $? = 0 ] || docker logs "$name" || true; docker rm --force --volumes "$name" &>/dev/null' EXIT

sha256sum --check --quiet SHA256SUMS
for architecture in amd64 arm64; do
    export DOCKER_DEFAULT_PLATFORM=linux/$architecture
    for archive in image-*-"$architecture".tar; do
        docker load --quiet --input "$archive"
    done

    docker run --rm "$images/operator:$version" --version
    docker run --rm --entrypoint /warren-sidecar "$images/broker:$version" --version
    for tag in "$version" "$version-alpine"; do
        docker run --detach --name "$name" "$images/broker:$tag"
        docker exec "$name" rabbitmqctl await_startup --timeout 120
        docker exec "$name" warren create queue check
        echo hello | docker exec --interactive "$name" warren publish check
        docker exec "$name" warren peek check | grep hello
        # The tarball has the same binary.
        cmp <(docker cp "$name:/warren" - | tar -xO) <(tar -xOf "warren-$version-linux-$architecture.tar.gz" warren)
        docker rm --force --volumes "$name"
    done

    # The remaining checks are too slow under emulation.
    if [ "$architecture" = "$(docker version --format '{{.Server.Arch}}')" ]; then
        # Only its file capabilities let this binary take over a volume that belongs to root.
        docker run --rm --tmpfs /var/lib/warren:mode=755 --entrypoint /warren-volume "$images/broker:$version" /var/lib/warren
        "$root/tests/image/test.sh" "$images/broker:$version-alpine"
    fi
done
