# Each week, one pull request for each ecosystem.
version: 2
updates:
  - package-ecosystem: cargo
    # Each fuzz crate is a workspace with its own Cargo.lock.
    directories:
      - /
      - /broker/amqp/fuzz
      - /broker/fuzz
      - /broker/storage/fuzz
    schedule:
      interval: weekly
    groups:
      cargo:
        patterns: ["*"]

  # Update tools/kubernetes/programs and tests/kubernetes/e2e/tenants/health by hand: all their modules
  # must agree on one version of Kubernetes.
  - package-ecosystem: gomod
    directories:
      - /tests/system/faults/checker
      - /tools/bench/nats
      - /tools/kubernetes/programs/cert-manager
    schedule:
      interval: weekly
    groups:
      go:
        patterns: ["*"]

  - package-ecosystem: github-actions
    directories: [/, /.github/actions/setup]
    schedule:
      interval: weekly
    groups:
      actions:
        patterns: ["*"]

  # A new Rust image also needs its version in rust-toolchain.toml and in the Dockerfile's RUSTUP_TOOLCHAIN.
  - package-ecosystem: docker
    directory: /deploy
    schedule:
      interval: weekly
    groups:
      images:
        patterns: ["*"]
