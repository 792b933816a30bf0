"""Connects to localhost, and prints the reason for which its connection is closed."""

import pika
import pika.exceptions

try:
    connection = pika.BlockingConnection(pika.ConnectionParameters("localhost"))
    connection.channel()
except pika.exceptions.AMQPError as error:
    print(repr(error), flush=True)
