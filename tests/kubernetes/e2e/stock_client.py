"""The program of `tests/testkit/src/applications/stock_clients/mod.rs` with pika."""

import sys

import pika

queue, kept = sys.argv[1:]
connection = pika.BlockingConnection(pika.ConnectionParameters("localhost"))
publisher, consumer = connection.channel(), connection.channel()
publisher.confirm_delivery()
consumer.basic_qos(prefetch_count=100)
received = set()
published = redelivered = unmarked = 0


def on_message(channel, method, properties, body):
    global redelivered, unmarked
    redelivered += method.redelivered
    unmarked += body in received and not method.redelivered
    received.add(body)
    channel.basic_ack(method.delivery_tag)


consumer.basic_consume(queue, on_message)
persistent = pika.BasicProperties(delivery_mode=2)
while b"stop" not in received:
    published += 1
    for name in (queue, kept):
        publisher.basic_publish("", name, str(published), persistent)
    connection.process_data_events(time_limit=0)
    if published == 10:
        print("running", flush=True)
while len(received) <= published:
    connection.process_data_events(time_limit=1)
connection.close()
print(published, redelivered, unmarked)
