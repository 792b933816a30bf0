"""Publishes to the queue `jobs` and consumes from it, until another program publishes `stop`.

Connects to localhost without credentials, and has no code for lost connections.
Prints `confirmed`, `received` or `redelivered` with each message.
"""

import pika

# On a busy machine, the handshake can take longer than pika's default of 15 seconds.
connection = pika.BlockingConnection(pika.ConnectionParameters("localhost", stack_timeout=180))
channel = connection.channel()
channel.confirm_delivery()
channel.basic_qos(prefetch_count=10)
received = set()


def on_message(channel, method, properties, body):
    received.add(body.decode())
    print("redelivered" if method.redelivered else "received", body.decode(), flush=True)
    channel.basic_ack(method.delivery_tag)


channel.basic_consume("jobs", on_message)
persistent = pika.BasicProperties(delivery_mode=2)
published = 0
while "stop" not in received:
    published += 1
    channel.basic_publish("", "jobs", f"local-{published}", persistent, mandatory=True)
    print(f"confirmed local-{published}", flush=True)
    # At full speed, the program would use the CPU that the next broker needs.
    connection.process_data_events(time_limit=0.005)
while len(received) <= published:
    connection.process_data_events(time_limit=1)
connection.close()
