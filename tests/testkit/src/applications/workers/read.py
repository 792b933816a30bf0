"""Prints every message of a queue.

    read.py QUEUE keep|take

With `keep` it acknowledges no message, so the broker requeues all of them when the connection ends. If the broker restarts,
`keep` reads all messages again.
"""

import os
import sys

import pika
import pika.exceptions

queue, auto_ack = sys.argv[1], {"keep": False, "take": True}[sys.argv[2]]
parameters = pika.URLParameters(os.environ["AMQP_URI"] + "?connection_attempts=1000&retry_delay=0.1")


def read(connection):
    channel = connection.channel()
    # A passive declare fails if the queue was lost, instead of creating it again.
    left = channel.queue_declare(queue=queue, passive=True).method.message_count
    messages = channel.consume(queue, auto_ack=auto_ack)
    bodies = [next(messages)[2] for _ in range(left)]
    connection.close()
    return bodies


def read_all(attempts):
    connection = pika.BlockingConnection(parameters)
    try:
        return read(connection)
    except (pika.exceptions.AMQPConnectionError, OSError):
        if attempts == 1:
            raise
        return read_all(attempts - 1)


for body in read_all(attempts=1 if auto_ack else 3):
    print(f"found {body.decode()}", flush=True)
