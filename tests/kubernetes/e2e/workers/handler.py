"""Publishes a message to each queue in the arguments, then prints one CloudEvent that arrives on port 9000."""

import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

import pika

# "localhost" may not resolve yet: the kubelet rewrites /etc/hosts while it creates the pod's next container.
with pika.BlockingConnection(pika.URLParameters("amqp://127.0.0.1")) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    for queue in sys.argv[1:]:
        channel.basic_publish("", queue, "hello", mandatory=True)


class Handler(BaseHTTPRequestHandler):
    handled = False

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        print(self.path, self.headers["ce-source"], body)
        self.send_response_only(204)
        self.end_headers()
        Handler.handled = True


server = HTTPServer(("127.0.0.1", 9000), Handler)
# The sidecar also connects without a request, to see whether the port is open.
while not Handler.handled:
    server.handle_request()
