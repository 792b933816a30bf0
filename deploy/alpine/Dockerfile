# The broker in the layout of RabbitMQ's image, with a shell and a package manager. Build the broker's image first, then:
#   docker build -t warrenmq/broker:0.1.0-alpine deploy/alpine

ARG BROKER=warrenmq/broker:0.1.0
ARG BASE=alpine:3.23

FROM ${BROKER} AS broker

FROM ${BASE}
# Empty for a base that has these binaries already.
ARG PACKAGES="bash su-exec tzdata"
RUN [ -z "$PACKAGES" ] || apk add --no-cache $PACKAGES
COPY --from=broker /warren /warren
COPY install.sh docker-entrypoint.sh /usr/local/bin/
RUN sh /usr/local/bin/install.sh && rm /usr/local/bin/install.sh
ENV WARREN_DEFAULTS=rabbitmq-image \
    HOME=/var/lib/rabbitmq \
    RABBITMQ_DATA_DIR=/var/lib/rabbitmq \
    RABBITMQ_HOME=/opt/rabbitmq \
    PATH=/opt/rabbitmq/sbin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
VOLUME /var/lib/rabbitmq
EXPOSE 5671 5672 15671 15672 15691 15692
LABEL org.opencontainers.image.title="warren-broker"
LABEL org.opencontainers.image.description="An AMQP 0-9-1 broker that replaces RabbitMQ's image"
LABEL org.opencontainers.image.licenses="Apache-2.0"
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["rabbitmq-server"]
