"""Waits until a queue has COUNT consumers.

    consumers.py QUEUE COUNT
"""

import os
import sys

import pika

queue, count = sys.argv[1], int(sys.argv[2])
parameters = pika.URLParameters(os.environ["AMQP_URI"] + "?connection_attempts=1000&retry_delay=0.1")
connection = pika.BlockingConnection(parameters)
channel = connection.channel()
while channel.queue_declare(queue=queue, passive=True).method.consumer_count != count:
    connection.sleep(0.1)
connection.close()
