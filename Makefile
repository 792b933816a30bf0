# Thin recipes over cargo. `make help` lists them, and tests/README.md explains the tests.

# Without `--package`, cargo resolves features for the whole workspace, so the tools share their dependencies with the tests.
RUN := cargo run --bin
NEXTEST = $(RUN) runner -- nextest
FILTERSET = $(if $(FILTER),"$$FILTER")
TOOL := $(RUN) runner -- tool

ifdef WARREN_SEED
export PROPTEST_RNG_SEED := $(WARREN_SEED)
endif

.DEFAULT_GOAL := help
.PHONY: help demo test lint test-system test-long limits fuzz mistakes night spec audit soak conformance management bench bench-report instructions \
	docs crds kubernetes clean-kubernetes image image-alpine release

help: ## List the recipes
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 18

demo: ## Watch workers scale from zero and a job survive a failover; LOCAL=1 skips Kubernetes
	@tools/demo/start.sh $(if $(LOCAL),--local)

# Most tests wait for processes and timers, so they get more threads than there are CPUs.
test: ## Run the unit tests, the simulations and the tests with real brokers; needs only Rust and a C compiler
	RUST_TEST_THREADS=$$((4 * $$(nproc))) cargo test --no-fail-fast

lint: ## Check formatting, links, licences, dependencies, clippy, rustdoc, workflows, scripts and the UI's types
	cargo fmt --all --check
	$(TOOL) biome check --error-on-warnings --config-path .config/biome-ui.json broker/management/src/ui
	$(TOOL) tsc --project broker/management/src/ui
	$(TOOL) actionlint .github/workflows/*.yaml
	$(TOOL) shellcheck .ci/run tools/*/*.sh
	@echo "Actions must be pinned to a commit, because their owners can move a tag:"
	! grep -rE 'uses: [^.]' .github | grep -vE '@[0-9a-f]{40} # v'
	@$(MAKE) --no-print-directory docs
	$(TOOL) cargo-deny --log-level error check bans licenses sources
	@echo "The operator, the CLI and the sidecar must not contain the server:"
	! cargo tree --edges normal -p warren-operator -p warren-cli -p warren-sidecar | grep -E 'warren-(model|storage) '
	cargo clippy --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps

test-system: ## Run the tests that need root, Kubernetes or other programs; FILTER='binary(ui)' selects some
	$(NEXTEST) system $(FILTERSET)

test-long: ## Run every test with full samples, which takes hours; FILTER selects some, WARREN_SEED other seeds
	WARREN_FULL_SAMPLES=1 $(NEXTEST) long $(FILTERSET)

limits: ## Measure memory use, latency and recovery times, which takes hours; FILTER='binary(limits)' selects some
	$(NEXTEST) limits $(FILTERSET)

fuzz: ## Fuzz the frame decoder, sessions, snapshots and log recovery for a minute each
	$(RUN) runner -- fuzz

mistakes: ## Check that the cluster simulation finds each planted bug; NAME selects one
	$(RUN) runner -- mistakes $(NAME)

night: ## Simulate clusters with new seeds for HOURS (8)
	WARREN_SEED=$${WARREN_SEED:-$$(date +%s000000)} WARREN_SEEDS=1000000000 WARREN_HOURS=$(or $(HOURS),8) \
		cargo test --release --package warren-tests --test simulation -- --nocapture clusters_lose

spec: ## Model-check the specification of the consensus
	cargo test --locked --manifest-path broker/consensus/spec/Cargo.toml

audit: ## Look up the dependencies in RustSec's database of vulnerabilities
	$(TOOL) cargo-deny check advisories

soak: ## Run all features under all faults for MINUTES (90) with a backlog of LOG_GB (10), and plot resource use
	SOAK_MINUTES=$(or $(MINUTES),90) SOAK_LOG_GB=$(or $(LOG_GB),10) $(NEXTEST) soak

conformance: ## Run the test suites of AMQP clients against the broker (root); PUBLISH=1 writes docs/conformance.md
	@$(RUN) conformance --package warren-compatibility-tests -- $(if $(PUBLISH),--publish) $(CONFORMANCE)

management: ## Run RabbitMQ tools against the management API (root); PUBLISH=1 writes docs/management-tools.md
	@$(RUN) management --package warren-compatibility-tests -- $(if $(PUBLISH),--publish) $(MANAGEMENT)

bench: ## Compare with RabbitMQ, NATS and an installed LavinMQ (root, an hour); PUBLISH=1 writes docs/benchmarks.*, BENCH=--help lists options
	@$(RUN) bench --profile $(if $(PUBLISH),dist,release) -- run $(if $(PUBLISH),--publish) $(BENCH)

bench-report: ## Write docs/benchmarks.md and its chart from the raw results, without measuring
	@$(RUN) bench -- report

instructions: ## Count the broker's instructions per message with Callgrind; BASELINE=PATH compares with another binary
	cargo build --release -p warren-broker --bin warren
	@$(RUN) instructions -- $(BASELINE) target/$$(rustc --print host-tuple)/release/warren

# Git ignores target/site, and lychee would do the same.
docs: ## Build the documentation site in target/site, and check all links
	$(TOOL) lychee --config docs/lychee.toml --extensions md .
	$(TOOL) mdbook build docs
	$(TOOL) lychee --config docs/lychee.toml --no-ignore target/site

crds: ## Generate crds/, the chart's copy and docs/reference from the Rust types
	@WARREN_UPDATE=1 cargo test --quiet --test generated

kubernetes: ## Start a real Kubernetes, with kind or as local processes
	@$(RUN) kubernetes -- up

clean-kubernetes: ## Stop that Kubernetes and remove its data
	@$(RUN) kubernetes -- down

image: ## Build the two container images as archives in target/images
	@cargo run --quiet --package warren-images

image-alpine: image ## Build and test the image that replaces RabbitMQ's, with Docker; BUILD_FLAGS go to docker build
	@broker=$$(docker load --quiet --input "$${CARGO_TARGET_DIR:-target}/images/broker.tar" | sed -n 's/^Loaded image: //p' | grep -m 1 .) && \
		docker build --build-arg BROKER="$$broker" $(BUILD_FLAGS) --tag "$$broker-alpine" deploy/alpine && \
		tests/image/test.sh "$$broker-alpine"

release: ## Build all files of a release into target/distrib, with Docker; IMAGES=ghcr.io/OWNER/REPOSITORY names the registry
	@$(RUN) release -- $(if $(IMAGES),--images $(IMAGES)) $(if $(TAG),--tag $(TAG)) $(if $(MACOS),--macos $(MACOS)) -- $(BUILD_FLAGS)
