"""A program as in RabbitMQ's tutorials, which declares its queue and knows nothing of Kubernetes.

Processes one message, fails on a second one until it is a dead letter, and leaves a third one in the queue.
"""

import pika

connection = pika.BlockingConnection(pika.ConnectionParameters("localhost", stack_timeout=180))
channel = connection.channel()
channel.confirm_delivery()
# Type, durability and arguments differ from those of the Queue.
channel.exchange_declare("orders", "direct")
channel.queue_declare("invoices")
channel.queue_bind("invoices", "orders", "order.paid")
persistent = pika.BasicProperties(delivery_mode=2)
for body in ["first", "poison"]:
    channel.basic_publish("orders", "order.paid", body, persistent, mandatory=True)


def on_invoice(channel, method, properties, body):
    if body == b"first":
        print("processed first")
        channel.basic_ack(method.delivery_tag)
    else:
        print("failed", body.decode())
        channel.basic_reject(method.delivery_tag, requeue=True)


def on_dead_letter(channel, method, properties, body):
    print("dead letter", body.decode())
    channel.basic_ack(method.delivery_tag)
    channel.stop_consuming()


channel.basic_consume("invoices", on_invoice)
channel.basic_consume("invoices.dead-letters", on_dead_letter)
channel.start_consuming()
channel.basic_publish("orders", "order.paid", "secret", persistent, mandatory=True)
connection.close()
