"""A Celery application whose task appends its start time to the file `starts`. Run it to submit tasks."""

import os
import sys
import time

from celery import Celery

app = Celery(broker=os.environ["AMQP_URI"])
app.conf.task_acks_late = True
app.conf.worker_prefetch_multiplier = 1


@app.task(name="call_api")
def call_api():
    with open("starts", "a") as starts:
        starts.write(f"{time.monotonic()}\n")


if __name__ == "__main__":
    with app.connection_for_write() as connection:
        for _ in range(int(sys.argv[1])):
            call_api.apply_async(connection=connection)
