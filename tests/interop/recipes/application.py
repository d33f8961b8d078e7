"""A Django application with one view, and the steps that the tests build it from."""

import os
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import django
from django.conf import settings
from django.core.handlers.wsgi import WSGIHandler
from django.db import Error, connection
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory
from django.urls import URLPattern, path
from redlock_proxy import Lost

APP = os.environ["APP"]

urlpatterns: list[URLPattern] = []


def serve(view: Callable[[], None], *, is_atomic: bool, workers: int, requests: int) -> None:
    """Sends requests through Django's handler, which applies ATOMIC_REQUESTS. A failed one is noted, and exits with 1."""
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1" if APP.startswith("a") else str(Path.cwd().parent),
        "NAME": "postgres",
        "USER": "postgres",
        "OPTIONS": {"application_name": APP},
        "ATOMIC_REQUESTS": is_atomic,
        "CONN_MAX_AGE": None,
    }
    settings.configure(DATABASES={"default": database}, ROOT_URLCONF=__name__, DEBUG_PROPAGATE_EXCEPTIONS=True)
    django.setup()
    handler = WSGIHandler()

    def respond(_: HttpRequest) -> HttpResponse:
        view()
        return HttpResponse()

    def work(_: int) -> None:
        for _ in range(requests):
            response = handler(RequestFactory().get("/").environ, lambda *_: None)
            assert response.status_code == 200
            response.close()

    urlpatterns.append(path("", respond))
    try:
        with ThreadPoolExecutor(workers) as pool:
            list(pool.map(work, range(workers)))
    except (Lost, Error) as error:
        note("Lost" if isinstance(error, Lost) else "is rolled back")
        sys.exit(f"{APP}: {error!r}")


def note(event: str) -> None:
    subprocess.run(["./note", event], check=True)


def pause() -> bool:
    """Returns when the test lets this app's job end."""
    subprocess.run(["./job"], check=False)
    return True


def execute(query: str, *parameters: object) -> None:
    with connection.cursor() as cursor:
        cursor.execute(query, parameters)


def record() -> None:
    execute("INSERT INTO writes VALUES (%s)", APP)


def take_one() -> None:
    """A read and a write that only the caller's lock protects."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT count FROM stock")
        (count,) = cursor.fetchone()
        cursor.execute("UPDATE stock SET count = %s", [count - 1])
