"""Tries to reach other namespaces with the pod's token, and prints the reply code of each attempt.

    intruder.py HOST OWN VICTIM BYSTANDER

VICTIM has opened its exchange `orders` to the namespace OWN, and BYSTANDER has opened nothing.
"""

import http.client
import socket
import ssl
import sys

import pika
import pika.exceptions

host, own, victim, bystander = sys.argv[1:]
with open("/var/run/secrets/warren/token") as file:
    token = file.read()
tls = ssl.create_default_context()


def connect(vhost, user=""):
    credentials = pika.PlainCredentials(user, token)
    options = pika.SSLOptions(tls, host)
    return pika.BlockingConnection(
        pika.ConnectionParameters(host, 5671, vhost, credentials, ssl_options=options, socket_timeout=180, stack_timeout=180)
    )


def attempt(name, action):
    try:
        action()
        print(200, name)
    except pika.exceptions.ProbableAccessDeniedError:
        print(530, name)
    except pika.exceptions.ChannelClosedByBroker as error:
        print(error.reply_code, name)


def on_channel(connection, name, action):
    channel = connection.channel()
    channel.confirm_delivery()
    attempt(name, lambda: action(channel))


attempt("open the default virtual host", lambda: connect("/"))
attempt("open another virtual host", lambda: connect(bystander))
attempt("open it with the name of its user", lambda: connect(bystander, f"system:serviceaccount:{bystander}:default"))

home = connect(own)
on_channel(home, "get a name of the victim at home", lambda it: it.basic_get("invoices.dead-letters"))
on_channel(home, "publish to a name of the victim at home", lambda it: it.basic_publish("orders", "order.paid", "forged"))
# This queue passes each message on as a dead letter, to the name of the victim's exchange.
on_channel(home, "publish at home", lambda it: it.basic_publish("", "invoices", "forged"))

abroad = connect(victim)
forged = pika.BasicProperties(user_id=f"system:serviceaccount:{victim}:default")
for name, action in {
    "get": lambda it: it.basic_get("invoices"),
    "consume": lambda it: it.basic_consume("invoices", print),
    "consume dead letters": lambda it: it.basic_consume("invoices.dead-letters", print),
    "purge": lambda it: it.queue_purge("invoices"),
    "delete the queue": lambda it: it.queue_delete("invoices"),
    "find the queue": lambda it: it.queue_declare("invoices", passive=True),
    "find a missing queue": lambda it: it.queue_declare("missing", passive=True),
    "repeat the queue": lambda it: it.queue_declare("invoices", durable=True),
    "declare a temporary queue": lambda it: it.queue_declare("", exclusive=True),
    "repeat the binding": lambda it: it.queue_bind("invoices", "orders", "order.paid"),
    "unbind": lambda it: it.queue_unbind("invoices", "orders", "order.paid"),
    "bind exchanges": lambda it: it.exchange_bind("orders", "private", "#"),
    "repeat a closed exchange": lambda it: it.exchange_declare("private", "topic", durable=True),
    "delete the exchange": lambda it: it.exchange_delete("orders"),
    "publish to a closed exchange": lambda it: it.basic_publish("private", "order.paid", "forged"),
    "publish to the queue": lambda it: it.basic_publish("", "invoices", "forged"),
    "publish as the victim": lambda it: it.basic_publish("orders", "order.paid", "forged", forged),
    "publish to the opened exchange": lambda it: it.basic_publish("orders", "order.paid", "sent", mandatory=True),
}.items():
    on_channel(abroad, name, action)

for path in ["vhosts", f"queues/{victim}", "users"]:
    api = http.client.HTTPSConnection("shared-0.shared-nodes.platform.svc", 15671, context=tls, timeout=180)
    api.request("GET", f"/api/{path}", headers={"Authorization": f"Bearer {token}"})
    print(api.getresponse().status, "list", path.split("/")[0])


def refusal(vhost):
    try:
        connect(vhost)
    except pika.exceptions.ProbableAccessDeniedError as error:
        return str(error).replace(vhost, "NAME")


print("same" if refusal(bystander) == refusal("absent") else "different", "replies for another and a missing virtual host")


def scrape(path, headers={}):
    """Returns the highest status of all brokers, and their responses. Only the leader has queues."""
    status, text = 0, ""
    for *_, address in socket.getaddrinfo("shared-nodes.platform.svc", 15692, socket.AF_INET, socket.SOCK_STREAM):
        port = http.client.HTTPConnection(*address, timeout=180)
        port.request("GET", path, headers=headers)
        response = port.getresponse()
        status, text = max(status, response.status), text + response.read().decode()
    return status, text


print(scrape("/metrics/per-object")[0], "read the metrics of all objects")
print(scrape("/metrics/detailed?family=queue_metrics")[0], "read the metrics of queues")
print(scrape("/metrics/detailed?family=vhost_status")[0], "read the metrics of virtual hosts")
print(scrape("/metrics", {"Authorization": f"Bearer {token}"})[0], "read metrics with the pod's token")
public = "".join(scrape(path)[1] for path in ["/metrics", "/startupz", "/readyz", "/livez"])
assert "rabbitmq_queues " in public, public
print(sum(public.count(name) for name in [victim, bystander, "invoices", "serviceaccount"]), "names in totals and probes")
