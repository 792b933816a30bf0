"""Publishes persistent messages to the queue `orders`, one after the other, until it is stopped.

    steady.py PREFIX

Prints `unknown` and the name of each message before it is sent, and `confirmed` after its confirm.
"""

import os
import sys
import time

import pika
import pika.exceptions

parameters = pika.URLParameters(os.environ["AMQP_URI"] + "?heartbeat=2&socket_timeout=1&blocked_connection_timeout=60")
# Heartbeats notice the loss of a machine only after 14 seconds.
parameters.tcp_options = {"TCP_USER_TIMEOUT": 2000}
persistent = pika.BasicProperties(delivery_mode=2)


def connect():
    while True:
        try:
            channel = pika.BlockingConnection(parameters).channel()
            channel.queue_declare(queue="orders", durable=True)
            channel.confirm_delivery()
            return channel
        except (pika.exceptions.AMQPError, OSError):
            time.sleep(0.05)


channel, number = connect(), 0
while True:
    number += 1
    message = f"{sys.argv[1]}-{number}"
    print(f"unknown {message}", flush=True)
    try:
        channel.basic_publish("", "orders", message, persistent, mandatory=True)
    except (pika.exceptions.AMQPError, OSError):
        print("disconnected", flush=True)
        channel = connect()
    else:
        print(f"confirmed {message}", flush=True)
        time.sleep(0.005)
