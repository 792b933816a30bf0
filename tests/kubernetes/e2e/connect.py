"""Publishes while passwords and certificates change, on an open connection and on new ones.

    connect.py QUEUE PREFIX file|variable CERTIFICATES

New connections read the URI from the mounted file, or from the variable that was set when the pod
started. Each new connection reads the CA file again. Ends after the broker has used CERTIFICATES
different certificates.

Prints `confirmed` with each message, and `another password` or `another certificate` for each change.
"""

import os
import ssl
import sys
import time

import pika

queue, prefix, source, certificates = sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4])
persistent = pika.BasicProperties(delivery_mode=2)
end = time.monotonic() + 900


def parameters():
    if source == "variable":
        return pika.URLParameters(os.environ["AMQP_URI"])
    with open("/etc/broker/uri") as file:
        return pika.URLParameters(file.read())


def connect(parameters):
    connection = pika.BlockingConnection(parameters)
    channel = connection.channel()
    channel.queue_declare(queue=queue, durable=True)
    channel.confirm_delivery()
    return connection, channel


def publish(channel, message):
    channel.basic_publish("", queue, message, persistent, mandatory=True)
    print("confirmed", message, flush=True)


first = parameters()
steady, steady_channel = connect(first)
password, seen, number = first.credentials.password, [], 0
while len(seen) < certificates:
    if time.monotonic() > end:
        sys.exit(f"the broker has shown {len(seen)} certificates and no more")
    number += 1
    publish(steady_channel, f"{prefix}_steady-{number}")
    now = parameters()
    connection, channel = connect(now)
    publish(channel, f"{prefix}_new-{number}")
    connection.close()
    if now.credentials.password != password:
        password = now.credentials.password
        print("another password", flush=True)
    certificate = ssl.get_server_certificate((now.host, now.port), ca_certs=os.environ["SSL_CERT_FILE"])
    if certificate not in seen:
        seen.append(certificate)
        print("another certificate", flush=True)
    time.sleep(0.1)
steady.close()
