"""Publishes and consumes a message of the queue `invoices` with the pod's ServiceAccount token.

    token.py HOST

Prints `took` and the message, or `refused` and the code with which the broker closed the connection.
"""

import ssl
import sys

import pika
import pika.exceptions

host = sys.argv[1]
with open("/var/run/secrets/warren/token") as file:
    token = file.read()
parameters = pika.ConnectionParameters(
    host,
    port=5671,
    credentials=pika.PlainCredentials("", token),
    ssl_options=pika.SSLOptions(ssl.create_default_context(), host),
    socket_timeout=60,
)
try:
    connection = pika.BlockingConnection(parameters)
    channel = connection.channel()
    channel.confirm_delivery()
    channel.basic_publish("", "invoices", "one", pika.BasicProperties(delivery_mode=2), mandatory=True)
    method, _, body = next(channel.consume("invoices", inactivity_timeout=120))
    channel.basic_ack(method.delivery_tag)
    print("took", body.decode())
    connection.close()
except pika.exceptions.ProbableAuthenticationError:
    # pika raises this error when the broker closes the connection with 403 during the login.
    print("refused 403")
except pika.exceptions.ProbableAccessDeniedError:
    print("refused 530")
