"""The tables of the shop."""

# pyright: basic, reportArgumentType=false

from __future__ import annotations

from django.contrib.auth.models import User
from django.db import models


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
