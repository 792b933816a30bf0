# Thin recipes over cargo. `make help` lists them.

# The first line appears at once. The runner then compiles in seconds, and prints its plan.
# Without `exec`, Ctrl-C would end the shell, and make would return before the summary.
RUNNER := echo "Compiling the test runner" && exec cargo run --profile quick --package warren-runner -- $(if $(ONLY),--only "$$ONLY")

.DEFAULT_GOAL := help
.PHONY: help demo test test-all test-list check imports docs e2e faults overload differential fuzz soak night limits bench conformance management ui kubernetes clean-kubernetes image image-alpine chart crds release

help: ## List the recipes
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 18

demo: ## Start Kubernetes, install the chart, apply a MessageQueue, run pika clients against it
	@[ "$$(id -u)" = 0 ] || command -v kind >/dev/null || \
		{ echo "The demo needs Docker with kind, or root. README.md shows how to start a broker without them."; exit 1; }
	@echo "Compiling the demo. A first run takes about 15 minutes on two CPUs."
	@cargo run --profile quick --bin demo

test: ## Run the tests for a change, with fixed seeds: PARTS="unit broker" selects parts, ONLY=module::test one test of a part
	@$(RUNNER) $(or $(PARTS),test)

test-all: ## Run every test with full samples, for hours: PARTS selects parts, WARREN_SEED other seeds
	@$(RUNNER) --full $(or $(PARTS),all)

test-list: ## List the parts of the tests, and what each needs
	@$(RUNNER) --list

docs: ## Build the documentation site in target/site, and check its links
	@$(RUNNER) links site

check: ## Run the inner loop: format, links, imports, lints, unit tests
	@$(RUNNER) check

imports: ## Check the order of modules in each crate, and the dependencies between crates
	@cargo run --quiet --profile quick --package warren-imports

e2e: ## Test chart, operator, broker and clients on a real Kubernetes
	@$(RUNNER) --full e2e e2e-backup e2e-recovery

faults: ## Kill, pause and disconnect brokers under load, fill and break their disks (root)
	@$(RUNNER) --full faults

overload: ## Fill the memory of small brokers in 60 random ways (root): WARREN_SEED chooses others
	@$(RUNNER) --full overload overload-each

differential: ## Compare answers to random scripts with RabbitMQ's (root): WARREN_SEED and WARREN_SCRIPTS choose others
	@$(RUNNER) --full differential

fuzz: ## Fuzz frame decoder, sessions, snapshots and log recovery, a minute each
	@$(RUNNER) fuzz

night: ## Simulate clusters for HOURS (8), with new seeds; the last lines print the simulated hours
	@WARREN_SEED=$${WARREN_SEED:-$$(date +%s000000)} WARREN_SEEDS=1000000000 WARREN_HOURS=$(or $(HOURS),8) \
		cargo test --release --package warren-tests --test simulation -- --nocapture clusters_lose

limits: ## Measure memory and waiting times of an optimised broker
	@$(RUNNER) limits neighbour ui-limits

soak: ## Measure consumer scaling and the sidecar on a real Kubernetes, and kill brokers 2,000 times: some hours
	@export WARREN_KILLS=2000 && $(RUNNER) --full faults
	@cargo test --test e2e -- --ignored --nocapture

bench: ## Measure beside RabbitMQ, NATS, and LavinMQ if installed: QUICK=1 for ten minutes, PUBLISH=1 to write docs/benchmarks.md
	@cargo run --quiet --profile $(if $(PUBLISH),dist,release) --bin bench -- run $(if $(QUICK),--quick) $(if $(PUBLISH),--publish) $(BENCH)

conformance: ## Run client suites of other projects against the broker (root): PUBLISH=1 to write docs/conformance.md
	@cargo run --quiet --bin conformance -- $(if $(PUBLISH),--publish) $(CONFORMANCE)

management: ## Run tools of other projects against the management API (root): PUBLISH=1 to write docs/management-tools.md
	@cargo run --quiet --bin management -- $(if $(PUBLISH),--publish) $(MANAGEMENT)

ui: ## Test the management UI in Chromium: WARREN_UPDATE=1 writes the picture of the documentation
	@$(RUNNER) ui

kubernetes: ## Start a real Kubernetes: kind, or processes of this machine
	@cargo run --quiet --profile quick --bin kubernetes -- up

clean-kubernetes: ## Stop that Kubernetes and remove its data
	@cargo run --quiet --profile quick --bin kubernetes -- down

image: ## Build the two container images as archives in target/images
	@cargo run --quiet --profile quick --package warren-images

image-alpine: image ## Build and test the image that replaces RabbitMQ's, with Docker: BUILD_FLAGS go to docker build
	@broker=$$(docker load --quiet --input "$${CARGO_TARGET_DIR:-target}/images/broker.tar" | sed -n 's/^Loaded image: //p' | grep -m 1 .) && \
		docker build --build-arg BROKER="$$broker" $(BUILD_FLAGS) --tag "$$broker-alpine" deploy/alpine && \
		tests/image/test.sh "$$broker-alpine"

chart: ## Check the Helm chart and its generated files
	@$(RUNNER) chart

release: ## Build all files of a release into target/distrib: IMAGES=ghcr.io/OWNER/REPOSITORY names the registry
	@cargo run --quiet --profile quick --bin release -- $(if $(IMAGES),--images $(IMAGES)) $(if $(TAG),--tag $(TAG))

crds: ## Write crds/, the chart's copy and docs/reference from the Rust types
	@WARREN_UPDATE=1 cargo test --quiet --workspace --test generated
