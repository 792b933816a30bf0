#!/bin/sh
# Runs RabbitMQ's commands as the user rabbitmq, and all other commands as the user of the container.
set -eu

command=${1:-}

if [ "$(id -u)" != 0 ]; then
    exec "$@"
fi

if [ "$command" = rabbitmq-server ]; then
    # A read-only mount in the volume must not prevent the start. The broker reports a directory that it cannot use.
    find /var/lib/rabbitmq ! -user rabbitmq -exec chown -h rabbitmq {} + || true
fi

case $command in
    rabbitmq*) exec su-exec rabbitmq "$@" ;;
    *) exec "$@" ;;
esac
