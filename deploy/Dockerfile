# Builds the two images of Warren. Run in the root of the repository, with BuildKit:
#   docker build -f deploy/Dockerfile --target broker   -t warrenmq/broker:0.1.0 .
#   docker build -f deploy/Dockerfile --target operator -t warrenmq/operator:0.1.0 .
# `the --mount option requires BuildKit` means that the engine's old builder runs: set DOCKER_BUILDKIT=1, or install
# the buildx plugin. The images contain no binaries but Warren's static ones. The broker's image also contains the sidecar and the
# public CA certificates, which the broker needs to connect to token issuers. `make image` reads the settings of both images
# from here. deploy/alpine has the image with a shell, which replaces that of RabbitMQ.

FROM rust:1.100.1-slim-bookworm AS build
# The image has a C compiler. The allocator also needs make.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates libcap2-bin make && rm -rf /var/lib/apt/lists/*
# The image's own toolchain. rust-toolchain.toml would install components that only developers need.
ENV RUSTUP_TOOLCHAIN=1.100.1
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --profile dist --locked -p warren-broker -p warren-sidecar -p warren-operator && \
    mkdir -p /out/data && \
    cp "target/$(rustc -vV | sed -n 's/^host: //p')/dist/warren" \
       "target/$(rustc -vV | sed -n 's/^host: //p')/dist/warren-sidecar" \
       "target/$(rustc -vV | sed -n 's/^host: //p')/dist/warren-volume" \
       "target/$(rustc -vV | sed -n 's/^host: //p')/dist/warren-operator" /out/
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
