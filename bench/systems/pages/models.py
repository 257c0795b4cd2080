"""The tables of the shop."""

# pyright: basic, reportArgumentType=false

from typing import Final

from django.contrib.auth.models import User
from django.db import models

from bench.systems.site_tables import generate_models


class Category(models.Model):  # type: ignore[misc]
    name = models.TextField()


class Product(models.Model):  # type: ignore[misc]
    name = models.TextField()
    category = models.ForeignKey(Category, models.CASCADE)
    sold = models.IntegerField(default=0)
    price = models.DecimalField(max_digits=8, decimal_places=2)
    added = models.DateTimeField(auto_now_add=True)


class Review(models.Model):  # type: ignore[misc]
    product = models.ForeignKey(Product, models.CASCADE)
    author = models.ForeignKey(User, models.CASCADE)
    stars = models.IntegerField()
    text = models.TextField()
    made = models.DateTimeField(auto_now_add=True)


class Order(models.Model):  # type: ignore[misc]
    product = models.ForeignKey(Product, models.CASCADE)
    buyer = models.ForeignKey(User, models.CASCADE)


_OWNERS: Final = Product, Category, Review, Order, User
# With the four tables above and Django's eight, the site has 100.
_GENERATED: Final = generate_models(__name__, _OWNERS, 88)
PRODUCT_DETAILS: Final = _GENERATED[:: len(_OWNERS)][:7]
"""The generated models that have a row for each product. The others stay empty."""
