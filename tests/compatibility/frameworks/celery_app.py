"""The Celery application of test_celery.py. As a script, it runs a worker."""

import json
import os
import socket
import sys

from celery import Celery, shared_task
from kombu import Exchange, Queue


def create(url, quorum_queues=(), **settings):
    """Returns an application with publisher confirms, one process, and otherwise Celery's defaults."""
    app = Celery(broker=url, backend="rpc://")
    app.conf.broker_transport_options = {"confirm_publish": True}
    app.conf.worker_concurrency = 1
    app.conf.task_queues = [
        Queue(name, Exchange(name), name, queue_arguments={"x-queue-type": "quorum"})
        for name in quorum_queues
    ]
    app.conf.update(settings)
    return app


@shared_task(name="job", bind=True)
def job(self, port, name, padding=""):
    """Reports its start to the test, and runs until the test releases it."""
    redelivered = self.request.delivery_info["redelivered"]
    report = {"name": name, "redelivered": redelivered, "pid": os.getpid()}
    with socket.create_connection(("127.0.0.1", port)) as test:
        test.sendall(f"{json.dumps(report)}\n".encode())
        # The echo shows that the task was not interrupted.
        test.sendall(test.recv(1))
    return name


if __name__ == "__main__":
    create(**json.loads(sys.argv[1])).start(["--quiet", "worker"])
