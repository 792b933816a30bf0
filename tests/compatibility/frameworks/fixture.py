"""The base of the tests of Celery and Spring. test.rs starts the broker and sets the variables."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import time
import unittest
import urllib.request
from base64 import b64encode

HANG_SECONDS = 120

# A proxy could not reach the broker on this machine.
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def api(method, path, body=None):
    """Calls the management API, and returns its answer."""
    url = f"http://{os.environ['MANAGEMENT_ADDRESS']}/api/{path}"
    data = None if body is None else json.dumps(body).encode()
    headers = {
        "Authorization": f"Basic {b64encode(b'guest:guest').decode()}",
        "Content-Type": "application/json",
    }
    request = urllib.request.Request(url, data, headers, method=method)
    with opener.open(request, timeout=HANG_SECONDS) as response:
        return json.loads(response.read() or "null")


def wait_for(read, expected):
    """Polls until `read` returns `expected`."""
    deadline = time.monotonic() + HANG_SECONDS
    while (found := read()) != expected:
        if time.monotonic() > deadline:
            raise AssertionError(f"expected {expected}, found {found}")
        time.sleep(0.1)


def kill(process):
    """Kills a process and its children with SIGKILL."""
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class BrokerTest(unittest.TestCase):
    """A test with its own virtual host. Each job connects to `listener`, and waits for an answer."""

    def setUp(self):
        self.vhost = self.id()
        self.url = f"amqp://guest:guest@{os.environ['AMQP_ADDRESS']}/{self.vhost}"
        api("PUT", f"vhosts/{self.vhost}", {})
        self.addCleanup(api, "DELETE", f"vhosts/{self.vhost}")
        permissions = {"configure": ".*", "write": ".*", "read": ".*"}
        api("PUT", f"permissions/{self.vhost}/guest", permissions)
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(self.listener.close)
        self.listener.settimeout(HANG_SECONDS)
        self.port = self.listener.getsockname()[1]
        self.processes = []

    def tearDown(self):
        for process in self.processes:
            kill(process)

    def start(self, command, **variables):
        process = subprocess.Popen(
            command, env=os.environ | variables, stdout=sys.stderr, start_new_session=True
        )
        self.processes.append(process)
        return process

    def accept_job(self):
        """Waits until a job has started, and returns its connection."""
        connection, _ = self.listener.accept()
        self.addCleanup(connection.close)
        connection.settimeout(HANG_SECONDS)
        return connection

    def wait_for_queue(self, name, *, ready, unacked, consumers=1):
        def read():
            queue = api("GET", f"queues/{self.vhost}/{name}")
            return queue["messages_ready"], queue["messages_unacknowledged"], queue["consumers"]

        wait_for(read, (ready, unacked, consumers))
