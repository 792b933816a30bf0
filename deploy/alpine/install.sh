#!/bin/sh
# Creates the user, the directories and the commands that Dockerfiles and scripts for RabbitMQ's image expect.
set -eu

# RabbitMQ's default image has the user and group 999. Alpine gives this number to its group `ping`.
sed -i '/^[^:]*:[^:]*:999:/d' /etc/group
echo 'rabbitmq:x:999:' >>/etc/group
echo 'rabbitmq:x:999:999::/var/lib/rabbitmq:/bin/sh' >>/etc/passwd

# A container can run as any user, so all users can create files here.
for directory in /etc/rabbitmq /etc/rabbitmq/conf.d /var/lib/rabbitmq /var/log/rabbitmq; do
    mkdir -p -m 1777 "$directory"
    chown rabbitmq:rabbitmq "$directory"
done
# The broker writes the path of its data directory here, for commands that lack the variables of a start script.
mkdir -m 1777 /var/lib/warren

cat >/etc/rabbitmq/conf.d/10-defaults.conf <<'END'
# Clients behind a published port do not have a loopback address.
loopback_users.guest = false
END
# A new volume at /etc/rabbitmq gets a copy of this list. Without it, the HTTP ports would stay closed.
echo '[rabbitmq_auth_mechanism_ssl,rabbitmq_management,rabbitmq_prometheus].' >/etc/rabbitmq/enabled_plugins
chown -R rabbitmq:rabbitmq /etc/rabbitmq

# Dockerfiles download plugins such as the delayed exchange into these directories. The broker reads no file there.
mkdir -p /opt/rabbitmq/plugins
chown rabbitmq:rabbitmq /opt/rabbitmq/plugins
ln -s /opt/rabbitmq/plugins /plugins

# `su -` and `env -i` clear the variables of the image, so each command is a script that sets them again.
mkdir /opt/rabbitmq/sbin /opt/rabbitmq/libexec
for name in rabbitmq-diagnostics rabbitmq-plugins rabbitmq-queues rabbitmq-server rabbitmqadmin rabbitmqctl warren; do
    ln -s /warren "/opt/rabbitmq/libexec/$name"
    cat >"/opt/rabbitmq/sbin/$name" <<END
#!/bin/sh
export WARREN_DEFAULTS="\${WARREN_DEFAULTS:-rabbitmq-image}"
exec /opt/rabbitmq/libexec/$name "\$@"
END
    chmod 755 "/opt/rabbitmq/sbin/$name"
    # A login shell resets the PATH.
    ln -s "/opt/rabbitmq/sbin/$name" "/usr/local/bin/$name"
done
# RabbitMQ's image logs to standard output, where scripts and Testcontainers wait for the end of the start.
sed -i '$s/$/ 2>\&1/' /opt/rabbitmq/sbin/rabbitmq-server

# Scripts for RabbitMQ's default image call gosu, which has the same arguments.
ln -s "$(command -v su-exec)" /usr/local/bin/gosu
chmod 755 /usr/local/bin/docker-entrypoint.sh
