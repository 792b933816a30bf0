#!/bin/sh
# Runs RabbitMQ's commands as the user rabbitmq, and all other commands as the user of the container.
set -eu

command=${1:-}

# With such a mount, the broker would keep its messages in the anonymous volume, and the next container would lack them.
if [ -z "${WARREN_DATA_DIR:-}${RABBITMQ_MNESIA_DIR:-}" ] &&
    unused=$(cut -d ' ' -f 2 /proc/mounts | grep -E -x -m 1 '/var/lib/warren|/var/lib/rabbitmq/.*@[^/]*|.*/rabbit@[^/]*'); then
    echo "error: this image keeps no data in $unused; set WARREN_DATA_DIR to this path, or mount that volume at /var/lib/rabbitmq/warren and set no RABBITMQ_MNESIA_BASE" >&2
    exit 1
fi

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
