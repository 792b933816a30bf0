"""Opens connections to localhost, each at the first attempt.

    start.py CONNECTIONS once|stay

Publishes to the queue `jobs` after how many milliseconds the first one was open. With `stay` it then
prints `open` and keeps all connections.
"""

import signal
import sys
import time

import pika

begin = time.monotonic()
connections = [pika.BlockingConnection(pika.ConnectionParameters("localhost"))]
milliseconds = (time.monotonic() - begin) * 1e3
connections[0].channel().basic_publish("", "jobs", f"{milliseconds:.1f}")
while len(connections) < int(sys.argv[1]):
    connections.append(pika.BlockingConnection(pika.ConnectionParameters("localhost")))
    connections[-1].channel()
if sys.argv[2] == "stay":
    print("open", flush=True)
    signal.pause()
for connection in connections:
    connection.close()
