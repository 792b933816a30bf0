"""Holds the messages of the queue `jobs` without acknowledging them, until it gets SIGTERM.

    vanish.py NAME HELD

Prints `holding` after HELD messages. At the end it publishes 100 messages without confirms, `NAME-1`
and so on, and leaves its connection open.
"""

import signal
import sys

import pika

name, count = sys.argv[1], int(sys.argv[2])
connection = pika.BlockingConnection(pika.ConnectionParameters("localhost"))
channel = connection.channel()
signals, held = [], []
signal.signal(signal.SIGTERM, lambda *_: signals.append("SIGTERM"))
if count > 0:
    channel.basic_consume("jobs", lambda *message: held.append(message))
    while len(held) < count:
        connection.process_data_events(time_limit=1)
    print("holding", flush=True)
    while not signals:
        connection.process_data_events(time_limit=0.1)
persistent = pika.BasicProperties(delivery_mode=2)
for number in range(1, 101):
    channel.basic_publish("", "jobs", f"{name}-{number}", persistent)
