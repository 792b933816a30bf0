"""Publishes persistent messages with confirms to the queue `orders` while its broker restarts.

    publish.py PREFIX COUNT

Prints `halfway` after COUNT confirms, and publishes until it loses the connection. Ends after COUNT
more confirms. Sends each message once and prints `confirmed` or `unknown` before its name.
"""

import os
import sys
import time

import pika
import pika.exceptions

prefix, count = sys.argv[1], int(sys.argv[2])
parameters = pika.URLParameters(os.environ["AMQP_URI"] + "?heartbeat=4&socket_timeout=2&blocked_connection_timeout=60")
persistent = pika.BasicProperties(delivery_mode=2)


def connect():
    while True:
        try:
            connection = pika.BlockingConnection(parameters)
            channel = connection.channel()
            channel.queue_declare(queue="orders", durable=True)
            channel.confirm_delivery()
            return channel
        except (pika.exceptions.AMQPError, OSError):
            time.sleep(0.05)


channel, number, confirmed, halfway, lost = connect(), 0, 0, False, False
while not lost or confirmed < count:
    number += 1
    message = f"{prefix}-{number}"
    try:
        channel.basic_publish("", "orders", message, persistent, mandatory=True)
    except (pika.exceptions.AMQPError, OSError):
        print(f"unknown {message}", flush=True)
        channel = connect()
        if halfway:
            confirmed, lost = 0, True
    else:
        print(f"confirmed {message}", flush=True)
        # At full speed, the publisher would use the CPU that the next broker needs.
        time.sleep(0.005)
        confirmed += 1
        if confirmed == count and not halfway:
            halfway = True
            print("halfway", flush=True)
