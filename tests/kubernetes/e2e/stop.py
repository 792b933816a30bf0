"""Publishes `stop` to each queue of its arguments."""

import sys

import pika

channel = pika.BlockingConnection(pika.ConnectionParameters("localhost")).channel()
channel.confirm_delivery()
for queue in sys.argv[1:]:
    channel.basic_publish("", queue, "stop")
