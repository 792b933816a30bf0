"""Publishes 100 numbers, or consumes them."""

import os
import sys

import pika

parameters = pika.URLParameters(os.environ["AMQP_URI"] + "?connection_attempts=1000&retry_delay=0.1")
with pika.BlockingConnection(parameters) as connection:
    channel = connection.channel()
    channel.queue_declare("invoices", durable=True)
    channel.confirm_delivery()
    for number in range(100):
        if sys.argv[1] == "publish":
            channel.basic_publish("", "invoices", str(number), pika.BasicProperties(delivery_mode=2))
        else:
            assert channel.basic_get("invoices", auto_ack=True)[2] == str(number).encode()
if sys.argv[1] == "consume":
    print("got 100 messages in order", flush=True)
