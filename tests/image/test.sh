#!/usr/bin/env bash
# Tests the image of deploy/alpine on a Docker engine. Usage: test.sh IMAGE
set -euo pipefail

image=$1
# The name of the container, the volume and the derived image of the current test.
name=warren-image-test-$$

clean_up() {
    # A test creates only some of these.
    {
        docker rm --force --volumes "$name" || true
        docker volume rm "$name" || true
        docker rmi "$name" || true
    } &>/dev/null
}
trap '[ $? = 0 ] || docker logs "$name" || true; clean_up' EXIT

# Builds the image $name with these instructions.
derive() {
    printf '%s\n' "FROM $image" "$@" | docker build --quiet --tag "$name" -
}

inside() {
    docker exec "$name" bash -euc "$1"
}

# Starts a container with these arguments of `docker run`, and waits for its broker.
start() {
    docker run --detach --name "$name" "$@"
    inside 'rabbitmqctl await_startup --timeout 120'
}

# Succeeds if a container with the further arguments ends with an error that contains the first one.
refuses() {
    local output
    ! output=$(timeout 120 docker run --name "$name" "${@:2}" 2>&1) && [[ $output == *"$1"* ]]
}

# Prints whether this user and password can log in from an address that is not a loopback address.
login() {
    local output
    if output=$(inside "rabbitmqadmin --host \$(hostname -i) --username $1 --password $2 list queues" 2>&1); then
        echo accepted
    elif [[ $output == *'401 Unauthorized'* ]]; then
        echo refused
    else
        echo "$output" >&2
    fi
}

test_broker_is_the_first_process_and_runs_as_user_999() {
    start --env RABBITMQ_DEFAULT_USER= --env RABBITMQ_DEFAULT_PASS= "$image"
    inside 'grep -q "^Uid:.999" /proc/1/status && gosu rabbitmq id | grep -q "gid=999(rabbitmq)"'
    inside 'timeout 60 rabbitmqctl -q list_users | grep -q guest && : </dev/tcp/127.0.0.1/5672'
    [ "$(login guest guest)" = accepted ]
    docker stop -t 120 "$name"
    [ "$(docker wait "$name")" = 0 ]
    [[ $(docker logs "$name" 2>/dev/null) == *'Server startup complete'* ]]
}

test_messages_survive_each_change_of_the_user() {
    local count=0
    # With env in front, the broker runs as root.
    for command in 'env rabbitmq-server' rabbitmq-server 'env rabbitmq-server' rabbitmq-server; do
        start --volume "$name:/var/lib/rabbitmq" "$image" $command
        inside 'rabbitmqadmin declare queue name=orders durable=true && echo | warren publish orders'
        inside "rabbitmqctl -s list_queues messages | grep -qx $((++count))"
        docker rm --force "$name"
    done
}

test_any_user_works_without_capabilities() {
    start --user 12345 --cap-drop ALL --read-only "$image"
}

test_private_file_of_a_dockerfile_replaces_guest() {
    derive 'WORKDIR /etc/rabbitmq/conf.d' \
        'RUN printf "default_user = shop\ndefault_pass = secret\n" >>own.conf && chown 999 own.conf && chmod 600 own.conf' \
        'RUN rabbitmq-plugins enable --offline rabbitmq_management'
    start "$name"
    [ "$(login shop secret) $(login guest guest)" = 'accepted refused' ]
}

test_guest_is_local_without_the_default_file() {
    derive 'RUN rm -r /etc/rabbitmq/conf.d'
    start "$name"
    [ "$(login guest guest)" = refused ]
}

test_configuration_of_a_cluster_is_refused() {
    derive 'RUN echo "cluster_formation.peer_discovery_backend = k8s" >/etc/rabbitmq/rabbitmq.conf'
    refuses 'describes a RabbitMQ cluster' "$name"
}

test_volume_that_would_stay_empty_is_refused() {
    for path in /var/lib/warren /data/rabbit@host /bitnami; do
        refuses 'would stay unused' --volume "$name:$path" --entrypoint rabbitmq-server "$image"
        clean_up
    done
}

test_volume_for_the_configuration_keeps_the_management_port() {
    start --volume "$name:/etc/rabbitmq" "$image"
    [ "$(login guest guest)" = accepted ]
}

test_plugin_with_a_closed_port_is_not_reported_as_enabled() {
    refuses 'its port is disabled' --env RABBITMQ_ENABLED_PLUGINS= "$image" rabbitmq-plugins enable rabbitmq_management
}

test_data_at_another_path_prevents_an_empty_start() {
    start --volume "$name:/var/lib/rabbitmq" "$image"
    docker rm --force "$name"
    refuses 'has data in /var/lib/rabbitmq/warren/warren' --volume "$name:/var/lib/rabbitmq/warren" "$image"
}

test_data_at_the_path_of_the_other_tag_prevents_an_empty_start() {
    derive 'RUN mkdir /var/lib/warren/log && touch /var/lib/warren/members'
    refuses 'has data in /var/lib/warren' "$name"
}

test_unreadable_data_of_another_user_prevents_an_empty_start() {
    derive 'RUN mkdir -m 700 /var/lib/warren/warren'
    refuses 'has data in /var/lib/warren/warren' "$name"
}

# BuildKit mounts no volumes, and a Dockerfile can start the broker to add users.
test_data_directory_is_the_same_without_the_volume() {
    start --cap-add SYS_ADMIN --security-opt apparmor=unconfined "$image" sh -c 'cd / && umount /var/lib/rabbitmq && exec rabbitmq-server'
    inside '[ -d /var/lib/rabbitmq/warren/log ]'
}

test_data_of_an_inner_mount_stays_in_use() {
    derive 'CMD mkdir -p /var/lib/rabbitmq/mnesia/warren && exec rabbitmq-server'
    start "$name"
    inside '[ -d /var/lib/rabbitmq/mnesia/warren/log ]'
}

test_volume_of_a_node_gets_the_data() {
    start --volume "$name:/var/lib/rabbitmq/mnesia/rabbit@host" "$image"
    inside '[ -d /var/lib/rabbitmq/mnesia/rabbit@host/warren/log ]'
}

test_mount_for_plugins_gets_no_data() {
    start --tmpfs /var/lib/rabbitmq/mnesia/rabbit@host-plugins-expand "$image"
    inside '[ -d /var/lib/rabbitmq/warren/log ]'
    [[ $(docker logs "$name" 2>&1) != *'not in a persistent volume'* ]]
}

test_data_directory_in_memory_is_named() {
    start --tmpfs /var/lib/rabbitmq "$image"
    [[ $(docker logs "$name" 2>&1) == *'not in a persistent volume'* ]]
}

test_path_that_only_a_shell_can_expand_is_refused() {
    derive 'RUN echo "MNESIA_BASE=~/db" >/etc/rabbitmq/rabbitmq-env.conf'
    refuses 'does not run this file in a shell' "$name"
}

test_link_to_a_volume_gets_the_data() {
    start --volume "$name:/data" "$image" sh -c 'ln -s /data /var/lib/rabbitmq/mnesia && exec rabbitmq-server'
    inside '[ -d /data/warren/log ]'
}

test_link_of_a_node_gets_the_data() {
    start --volume "$name:/data" --env RABBITMQ_NODENAME=rabbit@service "$image" \
        sh -c 'cd && mkdir mnesia && ln -s /data mnesia/rabbit@service && exec rabbitmq-server'
    inside '[ -d /data/warren/log ] && rabbitmqctl --node rabbit@service ping'
}

test_empty_environment_keeps_the_defaults_of_a_container() {
    start "$image" env -i /opt/rabbitmq/sbin/rabbitmq-server
    [ "$(login guest guest)" = accepted ]
}

test_commands_find_a_broker_with_other_settings() {
    start "$image" env RABBITMQ_MNESIA_BASE=/data rabbitmq-server
    inside 'echo "connection_max = 1" >/etc/rabbitmq/rabbitmq.conf && rabbitmq-diagnostics ping'
}

test_guest_has_no_permissions_in_a_virtual_host_of_rabbitmqctl() {
    start "$image"
    inside 'rabbitmqctl add_vhost shop && rabbitmqctl add_user app secret'
    [ "$(inside 'rabbitmqctl -s list_user_permissions guest | cut -f 1')" = / ]
}

test_directory_in_the_place_of_the_configuration_is_named() {
    start --volume "$name:/etc/rabbitmq/rabbitmq.conf" --volume /etc/rabbitmq/conf.d/20-users.conf "$image"
    [[ $(docker logs "$name" 2>&1) == *'rabbitmq.conf (missing)'*'20-users.conf (missing)'* ]]
}

for test in $(compgen -A function test_); do
    echo "$test"
    "$test" >/dev/null
    clean_up
done
echo "all tests have passed"
