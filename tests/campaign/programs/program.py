"""Carries out the campaign's orders with the Python client; see ../src/work.rs."""

import json
import os
import sys
import time
from contextlib import suppress
from typing import Any, Callable, Dict

import distrilock

STEP = 0.05
TERM_MIN = 0.2


def say(word: str, rest: object = "") -> None:
    print(word, time.monotonic_ns() // 1000, str(rest).replace("\n", " "), flush=True)


def work(order: Dict[str, Any], held: distrilock.Held) -> None:
    fences = ",".join(str(lock.fence or "-") for lock in held.locks)
    say("begin", f"{fences} {'-' if held.slot is None else held.slot}")
    end, is_told = time.monotonic() + order["work_ms"] / 1000, False
    stays_until = time.monotonic() + TERM_MIN if order["leads"] else 0
    while time.monotonic() < end and (is_told or time.monotonic() < stays_until or not os.path.exists(order["until"])):
        time.sleep(STEP)
        say("work")
        if not is_told and held.lost:
            say("told")
            end, is_told = time.monotonic() + order["needs_ms"] / 1000, True


def lead(order: Dict[str, Any]) -> None:
    has_led = False

    def term(held: distrilock.Held) -> None:
        nonlocal has_led
        if has_led:
            say("again")
        has_led = True
        work(order, held)

    distrilock.lead(
        order["names"][0],
        term,
        server=order["server"],
        note=order["note"],
        stop_within=order["stop_ms"] / 1000,
        fence=order["fence"],
        priority=order["priority"],
    )


def serve_despite_loss(held: distrilock.Held, term: Callable[[distrilock.Held], None]) -> None:
    with suppress(distrilock.LostError), held:
        term(held)


def carry_out(order: Dict[str, Any]) -> None:
    with distrilock.lock(
        *order["names"],
        server=order["server"],
        note=order["note"],
        stop_within=order["stop_ms"] / 1000,
        wait=order["wait_ms"] / 1000,
        shared=order["shared"],
        slots=order["slots"] or None,
        fence=order["fence"],
        priority=order["priority"],
        replace=order["replace"] or None,
    ) as held:
        work(order, held)


# For ../omissions: the library has no switch that leaves out a step, so its function is replaced.
if "lead" in os.environ.get("DISTRILOCK_OMIT", "").split(","):
    from unittest import mock

    mock.patch("distrilock._functions._serve", serve_despite_loss).start()

for line in sys.stdin:
    say("ask")
    try:
        order = json.loads(line)
        if order["leads"]:
            lead(order)
        else:
            carry_out(order)
        say("ok")
    except distrilock.RefusedError as error:
        say("refused", error)
    except distrilock.DistrilockError as error:
        say("failed", error)
