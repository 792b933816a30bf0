#!/usr/bin/env bash
# `make demo`: checks the prerequisites, compiles Warren with a progress bar, and starts the demo (main.rs).
# This is a script so that a missing prerequisite is reported before anything is compiled.
set -euo pipefail
cd "$(dirname "$0")/../.."

fail() {
  printf '%s\n' "$@" >&2
  exit 1
}

installed() {
  command -v "$1" >/dev/null
}

check_toolchain() {
  case $(uname -sm) in
    "Linux x86_64" | "Linux aarch64") ;;
    *) fail "The demo needs Linux on x86-64 or ARM64, but this is $(uname -sm)." \
      "Run it in a Linux virtual machine, or build the images with Docker as docs/tutorials/kubernetes.md describes." ;;
  esac
  installed cargo || fail "The demo needs Rust. Install it from https://rustup.rs."
  cc -static -x c -o /dev/null - <<<'int main(void) { return 0; }' 2>/dev/null ||
    fail "The demo needs a C compiler that can link static binaries." \
      "Install build-essential on Debian or Ubuntu, or gcc and glibc-static on Fedora."
}

check_kind() {
  local without="To see the failover without Kubernetes, run: make demo LOCAL=1" version
  installed kubectl || fail "The demo needs kubectl: https://kubernetes.io/docs/tasks/tools" "$without"
  installed helm || fail "The demo needs Helm: https://helm.sh/docs/intro/install" "$without"
  version=$(kind version)
  if [[ $version =~ ^kind\ v0\.([0-9]+) ]] && ((BASH_REMATCH[1] < 28)); then
    fail "Your kind (${BASH_REMATCH[0]#kind }) starts a Kubernetes older than 1.33. Upgrade to kind 0.28 or newer." \
      "$without"
  fi
}

can_run_kubernetes_as_processes() {
  # Root in an unprivileged container can't create namespaces, so the user id alone is no proof.
  # `go list` fails if Go is missing, or is too old and can't download the version that Kubernetes needs.
  installed apt-get && unshare --mount true 2>/dev/null && go list -C tools/kubernetes/programs -m >/dev/null 2>&1
}

# Turns cargo's output into one line that updates in place. In a pipe, it prints a line for each quarter.
show_progress() {
  local line bar percent reported=0
  while IFS= read -r -d $'\r' line; do
    [[ $line =~ Building\ \[.*\]\ +([0-9]+)/([0-9]+) ]] || continue
    percent=$((100 * BASH_REMATCH[1] / BASH_REMATCH[2]))
    if [ -t 1 ]; then
      printf -v bar '%*s' $((percent * 30 / 100)) ''
      printf '\r  [%-30s] %d%%  %d:%02d' "${bar// /#}" "$percent" $((SECONDS / 60)) $((SECONDS % 60))
    elif ((percent >= reported + 25)); then
      reported=$((percent / 25 * 25))
      echo "  $reported% after $SECONDS s"
    fi
  done
  if [ -t 1 ]; then printf '\r\033[K'; fi
}

compile() {
  local target=${CARGO_TARGET_DIR:-target}
  mkdir -p "$target"
  echo "Compiling Warren. The first time takes about five minutes on two cores."
  # With --examples, dependencies get the same features as in `cargo test`, so `make test` reuses this build.
  if ! CARGO_TERM_COLOR=never CARGO_TERM_PROGRESS_WHEN=always CARGO_TERM_PROGRESS_WIDTH=80 \
    cargo build --examples "${@/#/--bin=}" 2>&1 | tee "$target/demo-build.log" | show_progress; then
    tr '\r' '\n' <"$target/demo-build.log" | grep -vE '^ *(Building|Compiling|Download|$)' >&2
    fail "The build failed."
  fi
  demo=$target/$(uname -m)-unknown-linux-gnu/debug/demo
}

check_toolchain
mode=${1:-}
if [ "$mode" != --local ]; then
  if installed kind && docker version >/dev/null 2>&1; then
    check_kind
  elif ! can_run_kubernetes_as_processes; then
    echo "Kubernetes needs either Docker and kind, or root and Go 1.27 on Debian or Ubuntu."
    echo "Neither is available, so the demo will show the failover with local processes."
    mode=--local
  elif ! installed micromamba && ! installed mamba && ! installed conda; then
    echo "Tip: install micromamba (https://mamba.readthedocs.io) first, and the demo will download"
    echo "Kubernetes instead of compiling it. That saves 10 to 15 minutes."
  fi
fi

if [ "$mode" = --local ]; then
  compile demo warren warren-sidecar warren-volume
  exec "$demo" --local
fi
compile demo warren warren-sidecar warren-volume warren-operator
exec "$demo"
