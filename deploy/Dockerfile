# Builds the two images of Warren. Run in the root of the repository, with BuildKit:
#   docker build -f deploy/Dockerfile --target broker   -t warrenmq/broker:0.1.0 .
#   docker build -f deploy/Dockerfile --target operator -t warrenmq/operator:0.1.0 .
# Add `--platform linux/arm64` or `linux/amd64` to cross-compile, which needs no emulator. If you see `the --mount option
# requires BuildKit` or `failed to parse platform`, install the buildx plugin.
#
# The images contain no binaries but Warren's static ones. The broker's image also contains the sidecar, and the public CA
# certificates that it needs to reach token issuers. `make image` reads the settings of both images from here. deploy/alpine
# has the image with a shell, which replaces RabbitMQ's.

FROM --platform=$BUILDPLATFORM rust:1.100.1-slim-bookworm AS build
# The image's own toolchain. rust-toolchain.toml would install components that only developers need.
ENV RUSTUP_TOOLCHAIN=1.100.1
# The image has a C compiler for its own architecture. The allocator also needs make.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates libcap2-bin make
ARG BUILDARCH
ARG TARGETARCH
RUN case $TARGETARCH in \
        amd64) echo x86_64-unknown-linux-gnu > /triple ;; \
        arm64) echo aarch64-unknown-linux-gnu > /triple ;; \
        *) echo "Warren supports amd64 and arm64, not $TARGETARCH" >&2; exit 1 ;; \
    esac && \
    if [ "$TARGETARCH" != "$BUILDARCH" ]; then \
        apt-get update && apt-get install --yes --no-install-recommends "crossbuild-essential-$TARGETARCH" && \
        rustup target add "$(cat /triple)"; \
    fi
# Debian's native compilers have these names too.
ENV CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=x86_64-linux-gnu-gcc \
    CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
WORKDIR /src
COPY . .
# Cargo's profile. `dev` compiles much faster, which helps when you work on this file.
ARG PROFILE=dist
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked --mount=type=cache,target=/src/target,sharing=locked \
    cargo build --profile "$PROFILE" --target "$(cat /triple)" --locked -p warren-broker -p warren-sidecar -p warren-operator && \
    mkdir -p /out/data && \
    cd "target/$(cat /triple)/$(echo "$PROFILE" | sed 's/^dev$/debug/')" && \
    cp warren warren-sidecar warren-volume warren-operator /out/
# This binary creates the data directory in a volume of another user. Without `allowPrivilegeEscalation`, it has no capabilities.
RUN setcap cap_chown,cap_dac_override+ep /out/warren-volume
# The broker's binary understands the commands of RabbitMQ's CLI tools if it is called by their names.
RUN for link in usr/sbin/rabbitmq-diagnostics usr/sbin/rabbitmq-plugins usr/sbin/rabbitmq-server \
        usr/sbin/rabbitmqadmin usr/sbin/rabbitmqctl; do \
        mkdir -p "/out/links/$(dirname "$link")" && ln -s /warren "/out/links/$link"; \
    done
# For `--user root`, and for an export of definitions to /tmp.
RUN mkdir /out/links/etc && mkdir -m 1777 /out/links/tmp && \
    echo root:x:0:0::/: > /out/links/etc/passwd && \
    echo root:x:0: > /out/links/etc/group

# Not an image: `--target binaries --output DIRECTORY` exports the binaries for the release's tarballs.
FROM scratch AS binaries
COPY --from=build /out/warren /out/warren-operator /

FROM scratch AS operator
COPY --from=build /out/warren-operator /warren-operator
USER 65532:65532
EXPOSE 8080
LABEL org.opencontainers.image.title="warren-operator"
LABEL org.opencontainers.image.description="The Kubernetes operator of the Warren message queue"
LABEL org.opencontainers.image.licenses="Apache-2.0"
ENTRYPOINT ["/warren-operator"]
CMD ["run"]

FROM scratch AS broker
COPY --from=build /out/warren /out/warren-sidecar /out/warren-volume /
COPY --from=build /out/links /
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build --chown=65532:65532 /out/data /var/lib/warren
# A new volume gets the owner of its directory.
COPY --from=build --chown=65532:65532 /out/data /var/lib/rabbitmq
USER 65532:65532
# The broker listens on all addresses, keeps its data in the volume, and accepts guest through a published port.
ENV WARREN_DEFAULTS=container
# The default directories and the root directory, so that `docker exec CONTAINER warren queues` finds the binary.
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/
VOLUME /var/lib/warren
EXPOSE 5672 15672 15692
LABEL org.opencontainers.image.title="warren-broker"
LABEL org.opencontainers.image.description="An AMQP 0-9-1 broker for Kubernetes"
LABEL org.opencontainers.image.licenses="Apache-2.0"
ENTRYPOINT ["/warren"]
CMD ["serve"]
