"""Consumes a queue. Prints the number of its messages, and of different ones."""

import sys

import pika

channel = pika.BlockingConnection(pika.ConnectionParameters("localhost")).channel()
count = channel.queue_declare(sys.argv[1], passive=True).method.message_count
messages = channel.consume(sys.argv[1], auto_ack=True)
different = {next(messages)[2] for _ in range(count)}
print(count, len(different))
