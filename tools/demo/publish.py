"""Publishes jobs for worker.py, with confirms: publish.py SECONDS NAME..."""

import sys

import pika

connection = pika.BlockingConnection(pika.ConnectionParameters("localhost"))
channel = connection.channel()
channel.confirm_delivery()
seconds, *jobs = sys.argv[1:]
for job in jobs:
    channel.basic_publish("", "invoices", f"{job} {seconds}", pika.BasicProperties(delivery_mode=2), mandatory=True)
connection.close()
