"""The program of `programs.rs` with pika."""

import itertools
import sys
import time

import pika

role, uri, queue = sys.argv[1:]
numbers = itertools.count()


def publish(channel):
    channel.confirm_delivery()
    for number in numbers:
        channel.basic_publish("", queue, str(number), pika.BasicProperties(delivery_mode=2))
        print(number, flush=True)
        time.sleep(0.01)


def consume(channel):
    channel.basic_qos(prefetch_count=10)
    for method, properties, body in channel.consume(queue):
        is_flagged = method.redelivered or "x-redelivered" in (properties.headers or {})
        print(body.decode() + " flagged" * is_flagged, flush=True)
        channel.basic_ack(method.delivery_tag)


while True:
    try:
        with pika.BlockingConnection(pika.URLParameters(uri)) as connection:
            {"publish": publish, "consume": consume}[role](connection.channel())
    except Exception:
        time.sleep(0.1)
