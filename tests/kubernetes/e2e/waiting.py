"""Prints the number of messages that wait in a queue."""

import os
import sys

import pika

channel = pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URI"])).channel()
print(channel.queue_declare(sys.argv[1], passive=True).method.message_count)
