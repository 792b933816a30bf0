#!/usr/bin/env bash
# Smoke-tests the CLI for macOS, where no broker can run. Usage: check-cli.sh BINARY
set -euo pipefail

bin=$(mktemp -d)
trap 'rm -rf "$bin"' EXIT
cp "$1" "$bin/warren"
ln -s warren "$bin/kubectl-warren"

# Usage: expect STATUS TEXT PROGRAM ARGUMENT...
expect() {
    local output status=0
    output=$("$bin/$3" "${@:4}" 2>&1) || status=$?
    if [[ $status != "$1" || $output != *"$2"* ]]; then
        echo "${*:3}: expected status $1 and '$2', but got status $status and: $output" >&2
        exit 1
    fi
}

expect 0 'warren ' warren --version
expect 0 'kubectl warren doctor' kubectl-warren --help
expect 2 'need Linux' warren serve
# Nothing listens on port 1. To get that far, the CLI has to set up TLS with the system's CA certificates.
WARREN_TOKEN=none expect 6 'refused' warren queues --url https://127.0.0.1:1
echo "$1 works"
