"""Prints the samples with a virtual host from the leader's metrics, as Prometheus reads them.

    scraper.py TOKEN
"""

import socket
import sys
import urllib.request

for *_, (address, port) in socket.getaddrinfo("shared-nodes.platform.svc", 15692, socket.AF_INET, socket.SOCK_STREAM):
    for path in ["metrics", "metrics/detailed?family=queue_coarse_metrics"]:
        request = urllib.request.Request(f"http://{address}:{port}/{path}", headers={"Authorization": f"Bearer {sys.argv[1]}"})
        for line in urllib.request.urlopen(request, timeout=180).read().decode().splitlines():
            if "vhost=" in line:
                print(line)
