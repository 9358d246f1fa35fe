"""Runs django-oscar in this process, with a catalog and past orders. Nothing here knows of Docent."""

import random
import threading
import warnings
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import django
import oscar.defaults
import pymysql
from django.apps import apps
from django.conf import settings
from django.contrib.staticfiles.handlers import StaticFilesHandler
from django.core.management import call_command
from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler
from django.core.wsgi import get_wsgi_application
from django.urls import include, path
from django.utils import timezone
from local_databases import PASSWORD, DatabaseServer

urlpatterns: list[Any] = []


def records(model: str) -> Any:
    return apps.get_model(model).objects


def configure(database: DatabaseServer, directory: Path) -> None:
    """Sets up Django, with the shop's own templates in `directory`, and creates the tables."""
    warnings.filterwarnings("ignore", module="haystack.backends.simple_backend")
    pymysql.install_as_MySQLdb()
    account = {"HOST": "127.0.0.1", "PORT": database.port, "USER": "shop", "PASSWORD": PASSWORD}
    context_processors = [
        "django.template.context_processors.request",
        "django.contrib.auth.context_processors.auth",
        "django.contrib.messages.context_processors.messages",
        "oscar.apps.checkout.context_processors.checkout",
        "oscar.core.context_processors.metadata",
    ]
    templates = {"DIRS": [directory], "APP_DIRS": True, "OPTIONS": {"context_processors": context_processors}}
    options = {name: value for name, value in vars(oscar.defaults).items() if name.isupper()}
    options.update(
        ALLOWED_HOSTS=["127.0.0.1"],
        AUTHENTICATION_BACKENDS=["oscar.apps.customer.auth_backends.EmailBackend"],
        DATABASES={"default": {"ENGINE": "django.db.backends.mysql", "NAME": database.database, **account}},
        DEBUG_PROPAGATE_EXCEPTIONS=True,
        EMAIL_BACKEND="django.core.mail.backends.dummy.EmailBackend",
        HAYSTACK_CONNECTIONS={"default": {"ENGINE": "haystack.backends.simple_backend.SimpleEngine"}},
        INSTALLED_APPS=[*oscar.INSTALLED_APPS, "sorl.thumbnail"],
        LOGGING={"version": 1, "loggers": {"django.server": {"level": "ERROR"}}},
        MEDIA_ROOT=directory,
        MEDIA_URL="/media/",
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "django.contrib.messages.middleware.MessageMiddleware",
            "oscar.apps.basket.middleware.BasketMiddleware",
        ],
        OSCAR_ALLOW_ANON_CHECKOUT=True,
        OSCAR_INITIAL_ORDER_STATUS="Paid",
        OSCAR_ORDER_STATUS_PIPELINE={"Paid": ["Cancelled"], "Cancelled": []},
        ROOT_URLCONF=__name__,
        SECRET_KEY=PASSWORD,
        SITE_ID=1,
        STATIC_URL="/static/",
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", **templates}],
        TIME_ZONE="Europe/London",
    )
    settings.configure(**options)
    django.setup()
    urlpatterns.append(path("i18n/", include("django.conf.urls.i18n")))
    urlpatterns.append(path("", include(apps.get_app_config("oscar").urls[0])))
    call_command("migrate", verbosity=0)


def create_history() -> None:
    """Creates products, half of them in two sizes, and three weeks of orders by customers and guests."""
    # This module needs the models, and so cannot be imported before `configure`.
    from oscar.test import factories

    generator = random.Random(1)
    records("catalogue.ProductClass").create(name="Goods", requires_shipping=False)
    offers = []
    for number in range(24):
        fields = {"title": f"{['Tea', 'Mug', 'Pot'][number % 3]} {number}", "product_class": "Goods"}
        stock = {"price": Decimal(generator.randint(199, 4_999)) / 100, "num_in_stock": 1_000}
        if number % 2 == 0:
            offers.append(factories.create_product(**fields, **stock))
        else:
            parent = factories.create_product(**fields, structure="parent")
            offers += [factories.create_product(title="", parent=parent, **stock) for _ in range(2)]

    customers = [records("auth.User").create(username=f"customer-{number}") for number in range(40)]
    for age_hours in range(480, 0, -4):
        basket = factories.create_basket(empty=True)
        for offer in generator.sample(offers, 4):
            basket.add_product(offer, generator.randint(1, 3))
        user = generator.choice(customers + 10 * [None])
        placed = timezone.now() - timedelta(hours=age_hours)
        order = factories.create_order(basket=basket, user=user, date_placed=placed)
        if generator.random() < 0.05:
            order.set_status("Cancelled")
    records("catalogue.Product").filter(title="Tea 0").update(is_public=False)
    records("catalogue.Product").filter(title="Pot 2").delete()


def serve(address: str) -> None:
    """Serves the shop's pages until this process ends."""
    host, port = address.split(":")
    server = ThreadedWSGIServer((host, int(port)), WSGIRequestHandler)
    server.set_app(StaticFilesHandler(get_wsgi_application()))
    threading.Thread(target=server.serve_forever, daemon=True).start()
