"""An ordinary pika worker. It has no credentials, no TLS settings and no code to reconnect.

A job is "NAME SECONDS". The worker reports the start and the end of each job to the queue "ledger".
"""

import signal
import socket
import time

import pika

connection = pika.BlockingConnection(pika.ConnectionParameters("localhost"))
channel = connection.channel()
channel.confirm_delivery()
channel.queue_declare("ledger", durable=True)
channel.basic_qos(prefetch_count=1)


def report(event, job):
    channel.basic_publish("", "ledger", f"{event} {job} {socket.gethostname()}", pika.BasicProperties(delivery_mode=2))


def work(channel, method, properties, body):
    job, seconds = body.decode().split()
    report("started", job)
    time.sleep(float(seconds))
    report("finished", job)
    channel.basic_ack(method.delivery_tag)


signal.signal(signal.SIGTERM, lambda *_: connection.add_callback_threadsafe(channel.stop_consuming))
channel.basic_consume("invoices", work)
channel.start_consuming()
connection.close()
