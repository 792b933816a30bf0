"""Closes the shop, and prints the ledger's verdict as JSON. Exits with 1 if it has problems."""

import argparse
import json
import sys
import time

import ledger


def add_options(parser):
    parser.add_argument(
        "--timeout",
        type=float,
        default=60,
        help="seconds after which unfinished orders count as lost (default: 60)",
    )
    parser.add_argument(
        "--allow",
        action="append",
        default=[],
        choices=["started_twice", "interrupted"],
        help="a problem of jobs that does not fail the verdict; can be repeated",
    )


def is_complete(report):
    problems = report["problems"]
    return report["state"] == "closed" and "lost" not in problems and "interrupted" not in problems


def wait_for_report(timeout):
    """Returns the report when the shop has finished its work, or after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while True:
        report = ledger.call("/report")
        if is_complete(report) or time.monotonic() > deadline:
            return report
        time.sleep(0.2)


def judge(options):
    """Prints the verdict, and returns the exit code."""
    ledger.call("/close", {})
    report = wait_for_report(options.timeout)
    only_allowed_problems = all(problem in options.allow for problem in report["problems"])
    report["ok"] = report["state"] == "closed" and only_allowed_problems
    print(json.dumps(report, indent=2), flush=True)
    return 0 if report["ok"] else 1


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    add_options(parser)
    sys.exit(judge(parser.parse_args()))
