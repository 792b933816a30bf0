"""Prints the reports of worker.py as they arrive."""

import signal
import sys

import pika

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
channel = pika.BlockingConnection(pika.ConnectionParameters("localhost")).channel()
channel.queue_declare("ledger", durable=True)
for method, properties, body in channel.consume("ledger"):
    print(body.decode(), flush=True)
    channel.basic_ack(method.delivery_tag)
