"""Publishes each further argument to the queue in the first, and waits for the confirms."""

import sys

import pika

queue, *jobs = sys.argv[1:]
with pika.BlockingConnection(pika.URLParameters("amqp://localhost")) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    for job in jobs:
        channel.basic_publish("", queue, job, pika.BasicProperties(delivery_mode=2), mandatory=True)
