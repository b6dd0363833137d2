"""An application for gunicorn and for Celery. It takes a lock while it is imported, before the
workers are forked, and then one for each piece of work, of which it keeps a witness."""

import os
import time

from celery import Celery

import distrilock

with distrilock.lock("migrate"):
    pass

tasks = Celery("shop", broker="filesystem://")
tasks.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue", "polling_interval": 0.05}


def note(word):
    with open("witness", "a") as witness:
        witness.write(f"{word} {os.getpid()}\n")


@tasks.task
def work(until_lost):
    losses = []
    with distrilock.lock("stock", on_lost=losses.append):
        note("begins")
        time.sleep(0.01)
        while until_lost and not losses:
            time.sleep(0.01)
        note("ends")


def web(request, respond):
    if "gevent" in request["QUERY_STRING"]:
        import gevent

        gevent.get_hub().threadpool.apply(lambda: distrilock.lock("cache").release())
    work("until-lost" in request["QUERY_STRING"])
    respond("200 OK", [])
    return [b""]
