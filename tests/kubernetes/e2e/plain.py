"""Publishes a persistent message with a confirm, consumes it, and prints it."""

import os

import pika

parameters = pika.URLParameters(os.environ["AMQP_URI"] + "?connection_attempts=1000&retry_delay=0.1")
connection = pika.BlockingConnection(parameters)
channel = connection.channel()
channel.queue_declare(queue="plain", durable=True)
channel.confirm_delivery()
channel.basic_publish("", "plain", "hello", pika.BasicProperties(delivery_mode=2), mandatory=True)
_, _, body = next(channel.consume("plain", auto_ack=True))
print("consumed", body.decode(), flush=True)
connection.close()
