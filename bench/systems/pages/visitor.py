"""Calls the site as a WSGI server does. Django's test client would skip the check of CSRF."""

# pyright: basic, reportAttributeAccessIssue=false

import random
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from typing import Any, Final
from wsgiref.util import setup_testing_defaults

from django.contrib import auth
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.core.handlers.wsgi import WSGIHandler
from django.core.management import call_command
from django.db import connection
from django.db.models import Sum

from bench.systems.pages.models import PRODUCT_DETAILS, Category, Order, Product, Review
from bench.systems.pages.views import BASKET_PRODUCTS, PRODUCTS

SESSION_KEY: Final = "s" * 32
CSRF_TOKEN: Final = "t" * 32
PURCHASES: Final = {"buy": 1, "basket": BASKET_PRODUCTS, "checkout": 1}
"""The views that write, with the number of products that each buys."""
MIXED_LOADS: Final = "mix", "atomic"
"""The loads in which every tenth request is a purchase."""


class Visitor:
    """A user who is signed in. All workers share the session."""

    def __init__(self) -> None:
        self._application: Any = WSGIHandler()
        self._is_file = connection.settings_dict["ENGINE"] == "django.db.backends.sqlite3"
        self._number = random.randrange(10)

    def fill(self) -> dict[str, int]:
        """Create the tables and their rows. Return the number of tables, and of the statements of two pages."""
        call_command("migrate", run_syncdb=True, verbosity=0)
        User.objects.bulk_create(User(id=n, username=f"user {n}") for n in range(1, 101))
        Category.objects.bulk_create(Category(id=n, name=f"category {n}") for n in range(8))
        Product.objects.bulk_create(
            Product(id=n, name=f"product {n}", category_id=n % 8, price=n) for n in range(PRODUCTS)
        )
        Review.objects.bulk_create(
            Review(product_id=n % PRODUCTS, author_id=n % 97 + 1, stars=n % 5, text="good " * 30)
            for n in range(10 * PRODUCTS)
        )
        for model in PRODUCT_DETAILS:
            model.objects.bulk_create(
                model(owner_id=n, code="main", title=f"detail {n}", amount=n) for n in range(PRODUCTS)
            )
        session = {
            auth.SESSION_KEY: "1",
            auth.BACKEND_SESSION_KEY: "django.contrib.auth.backends.ModelBackend",
            auth.HASH_SESSION_KEY: User.objects.get(id=1).get_session_auth_hash(),
        }
        Session.objects.save(SESSION_KEY, session, datetime.now(UTC) + timedelta(days=1))
        if connection.vendor == "postgresql":
            connection.cursor().execute("ANALYZE")
        counts = {view: self._count_statements(view) for view in ("page", "checkout")}
        return {"tables": len(connection.introspection.django_table_names(only_existing=True)), **counts}

    def _count_statements(self, view: str) -> int:
        connection.force_debug_cursor = True
        self.request(view)
        connection.force_debug_cursor = False
        return sum(not query["sql"].startswith(("BEGIN", "COMMIT")) for query in connection.queries)

    def request(self, view: str) -> None:
        # With one mode for all requests, a file would either fail its writers, or serve one page at a time.
        if self._is_file:
            connection.transaction_mode = "IMMEDIATE" if view in PURCHASES else None
        request: dict[str, Any] = {
            "REQUEST_METHOD": "POST" if view in PURCHASES else "GET",
            "PATH_INFO": f"/{view}/{random.randrange(PRODUCTS)}",
            "HTTP_COOKIE": f"sessionid={SESSION_KEY}; csrftoken={CSRF_TOKEN}",
            "HTTP_X_CSRFTOKEN": CSRF_TOKEN,
        }
        setup_testing_defaults(request)
        # Closing the response ends the request.
        with closing(self._application(request, lambda *_: None)) as response:
            if response.status_code != 200:
                raise RuntimeError(f"the page has failed: {response.status_code} {response.content}")

    def run(self, load: str, seconds: float) -> dict[str, object]:
        connection.settings_dict["ATOMIC_REQUESTS"] = load == "atomic"
        times_s: list[float] = []
        bought, began_s, cpu_s = 0, time.perf_counter(), time.process_time()
        while (sent_s := time.perf_counter()) < began_s + seconds or not times_s:
            self._number += 1
            view = "page" if load in (*MIXED_LOADS, "distant") else load
            if load in MIXED_LOADS and self._number % 10 == 0:
                view = "buy"
            self.request(view)
            times_s.append(time.perf_counter() - sent_s)
            bought += PURCHASES.get(view, 0)
        used = {"began_s": began_s, "ended_s": sent_s, "cpu_s": time.process_time() - cpu_s}
        return {"times_s": times_s, "done": {"orders": bought, "sold": bought}, **used}

    def totals(self) -> dict[str, int]:
        return {"orders": Order.objects.count(), **Product.objects.aggregate(sold=Sum("sold"))}
