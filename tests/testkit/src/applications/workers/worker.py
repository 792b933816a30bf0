"""Processes the jobs of a queue one after the other until SIGTERM.

    worker.py QUEUE SECONDS PREFETCH [RESULTS]

Each job takes SECONDS. With RESULTS, the worker publishes a result to the queue RESULTS and
acknowledges the job after the broker has confirmed the result. A result is
`<job> <first|again> <host> <time>`: `again` marks a redelivered job, and the time is Unix time in
seconds.

On SIGTERM, as Kubernetes sends it, the worker completes its current job and requeues the others.
"""

import os
import signal
import socket
import sys
import time

import pika

# Without a handler, the first process of a container ignores SIGTERM. A worker without a job may
# exit at once.
signal.signal(signal.SIGTERM, lambda number, frame: sys.exit())
queue, seconds, prefetch, results = sys.argv[1], float(sys.argv[2]), int(sys.argv[3]), sys.argv[4:]
parameters = pika.URLParameters(os.environ["AMQP_URI"] + "?connection_attempts=1000&retry_delay=0.1")
connection = pika.BlockingConnection(parameters)
channel = connection.channel()
for name in [queue, *results]:
    channel.queue_declare(queue=name, durable=True)
channel.basic_qos(prefetch_count=prefetch)
channel.confirm_delivery()
signal.signal(signal.SIGTERM, lambda number, frame: connection.add_callback_threadsafe(channel.stop_consuming))


def on_message(channel, method, properties, body):
    time.sleep(seconds)
    for name in results:
        result = f"{body.decode()} {'again' if method.redelivered else 'first'} {socket.gethostname()} {time.time()}"
        channel.basic_publish("", name, result, pika.BasicProperties(delivery_mode=2), mandatory=True)
    channel.basic_ack(method.delivery_tag)


channel.basic_consume(queue=queue, on_message_callback=on_message)
channel.start_consuming()
connection.close()
