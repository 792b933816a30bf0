"""Tests the statements of docs/guides/celery.md."""

import json
import os
import signal
import sys
from urllib.parse import quote

import celery_app
from fixture import HANG_SECONDS, BrokerTest, api, kill, wait_for
from kombu.exceptions import OperationalError


class Run:
    """One run of a task, which lasts until `finish`."""

    def __init__(self, connection):
        self.connection = connection
        with connection.makefile() as lines:
            self.report = json.loads(lines.readline())

    def finish(self):
        self.connection.sendall(b".")
        assert self.connection.recv(1) == b".", "the task was interrupted"

    def wait_for_interruption(self):
        assert self.connection.recv(1) == b""


class CeleryTest(BrokerTest):
    def configure(self, **settings):
        self.settings = {"url": self.url, **settings}
        self.app = celery_app.create(**self.settings)
        self.addCleanup(self.app.pool.force_close_all)

    def start_worker(self):
        return self.start([sys.executable, celery_app.__file__, json.dumps(self.settings)])

    def send(self, name, queue="celery", padding=""):
        self.app.send_task("job", [self.port, name, padding], queue=queue, ignore_result=True)

    def expect_run(self, name, redelivered=False):
        run = Run(self.accept_job())
        self.assertEqual((run.report["name"], run.report["redelivered"]), (name, redelivered))
        return run

    def start_first_task(self, **settings):
        self.configure(**settings)
        self.send("first")
        self.worker = self.start_worker()
        return self.expect_run("first")

    def ping(self):
        self.assertTrue(self.app.control.ping(timeout=HANG_SECONDS, limit=1))

    def test_killed_worker_loses_its_task_by_default(self):
        self.start_first_task()
        self.wait_for_queue("celery", ready=0, unacked=0)
        kill(self.worker)
        self.wait_for_queue("celery", ready=0, unacked=0, consumers=0)

    def test_task_of_killed_worker_runs_again_with_acks_late(self):
        self.start_first_task(task_acks_late=True)
        kill(self.worker)
        self.start_worker()
        self.expect_run("first", redelivered=True).finish()
        self.wait_for_queue("celery", ready=0, unacked=0)

    def test_killed_child_loses_its_task_in_spite_of_acks_late(self):
        run = self.start_first_task(task_acks_late=True)
        self.wait_for_queue("celery", ready=0, unacked=1)
        os.kill(run.report["pid"], signal.SIGKILL)
        self.wait_for_queue("celery", ready=0, unacked=0)

    def test_task_of_killed_child_runs_again_with_reject_on_worker_lost(self):
        run = self.start_first_task(task_acks_late=True, task_reject_on_worker_lost=True)
        os.kill(run.report["pid"], signal.SIGKILL)
        self.expect_run("first", redelivered=True).finish()

    def check_held_tasks(self, held, **settings):
        self.configure(task_acks_late=True, worker_concurrency=4, **settings)
        for _ in range(20):
            self.send("backlog")
        self.start_worker()
        for _ in range(4):
            self.expect_run("backlog")
        self.wait_for_queue("celery", ready=20 - held, unacked=held)

    def test_4_processes_hold_16_tasks_by_default(self):
        self.check_held_tasks(16)

    def test_4_processes_hold_4_tasks_with_prefetch_multiplier_1(self):
        self.check_held_tasks(4, worker_prefetch_multiplier=1)

    def send_to_other_quorum_queue_of_busy_worker(self, **settings):
        run = self.start_first_task(
            quorum_queues=["celery", "other"],
            task_acks_late=True,
            worker_prefetch_multiplier=1,
            **settings,
        )
        self.send("second", queue="other")
        self.ping()
        return run

    def test_busy_worker_holds_task_of_other_quorum_queue_by_default(self):
        self.send_to_other_quorum_queue_of_busy_worker()
        self.wait_for_queue("other", ready=0, unacked=1)

    def test_quorum_queues_share_the_limit_without_their_detection(self):
        run = self.send_to_other_quorum_queue_of_busy_worker(worker_detect_quorum_queues=False)
        self.wait_for_queue("other", ready=1, unacked=0)
        run.finish()
        self.expect_run("second")

    def close_connection_during_task(self, **settings):
        def connections():
            consumers = api("GET", f"consumers/{self.vhost}")
            of_tasks = [each for each in consumers if each["queue"]["name"] == "celery"]
            return [each["channel_details"]["connection_name"] for each in of_tasks]

        run = self.start_first_task(task_acks_late=True, worker_concurrency=2, **settings)
        # The worker cancels only a task whose start the child process has reported.
        inspect = self.app.control.inspect(timeout=HANG_SECONDS, limit=1)
        wait_for(lambda: any(inspect.active().values()), True)
        wait_for(lambda: len(connections()), 1)
        api("DELETE", f"connections/{quote(connections()[0])}")
        return run

    def test_task_continues_and_runs_twice_after_connection_loss_by_default(self):
        run = self.close_connection_during_task()
        self.expect_run("first", redelivered=True).finish()
        run.finish()

    def test_task_starts_again_with_cancel_on_connection_loss(self):
        run = self.close_connection_during_task(
            worker_cancel_long_running_tasks_on_connection_loss=True
        )
        run.wait_for_interruption()
        self.expect_run("first", redelivered=True).finish()

    def test_task_longer_than_the_consumer_timeout_continues_and_starts_again(self):
        policy = {"pattern": "^celery$", "definition": {"consumer-timeout": 3000}}
        api("PUT", f"policies/{self.vhost}/timeout", policy)
        self.configure(quorum_queues=["celery"], task_acks_late=True, worker_concurrency=2)
        self.send("long")
        self.start_worker()
        # On a busy machine, the timeout can also pass before the first run.
        runs = [Run(self.accept_job()) for _ in range(2)]
        self.assertTrue(any(run.report["redelivered"] for run in runs))
        for run in runs:
            run.finish()

    def test_drained_worker_answers_ping_and_finishes_its_task(self):
        run = self.start_first_task(task_acks_late=True)
        drain = {"seconds": 3600, "queues": [{"vhost": self.vhost, "name": "celery"}]}
        self.assertEqual(api("PUT", "warren/drains/127.0.0.1", drain)["unacked"], 1)
        self.send("second")
        self.ping()
        run.finish()
        self.wait_for_queue("celery", ready=1, unacked=0)
        api("DELETE", "warren/drains/127.0.0.1")
        self.expect_run("second")

    def test_full_virtual_host_rejects_confirmed_tasks_and_a_new_worker_drains_it(self):
        self.configure(task_acks_late=True)
        api("PUT", f"vhost-limits/{self.vhost}/max-stored-bytes", {"value": 1_000_000})
        accepted = 0
        with self.assertRaises(OperationalError):
            for _ in range(1_000):
                self.send("backlog", padding="x" * 50_000)
                accepted += 1
        self.start_worker()
        for _ in range(accepted):
            self.expect_run("backlog").finish()
        self.wait_for_queue("celery", ready=0, unacked=0)
