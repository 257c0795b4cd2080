"""A page of 20 reads, a page of one read, the purchase of one product or of a basket, and a checkout."""

# pyright: basic, reportAttributeAccessIssue=false, reportGeneralTypeIssues=false

from typing import Any, Final

from django.db import transaction
from django.db.models import Avg, F, Sum
from django.http import HttpResponse
from django.shortcuts import render
from django.urls import path

from bench.systems.pages.models import PRODUCT_DETAILS, Category, Order, Product, Review

PRODUCTS: Final = 200
BASKET_PRODUCTS: Final = 10


def page(request: Any, id: int) -> object:
    """It reads the session, the user, eight results about the product, and the authors of ten reviews."""
    product = Product.objects.get(id=id)
    reviews = Review.objects.filter(product=product)
    context = {
        "product": product,
        "categories": Category.objects.order_by("name"),
        "reviews": reviews.order_by("-id")[:10],
        "stars": reviews.aggregate(average=Avg("stars")),
        "orders": Order.objects.filter(product=product).count(),
        "has_reviewed": reviews.filter(author=request.user).exists(),
        "similar": Product.objects.filter(category=product.category_id).order_by("id")[:5],
    }
    return render(request, "product.html", context)


def row(request: Any, id: int) -> object:
    return HttpResponse(Product.objects.get(id=id).name)


def buy(request: Any, id: int, count: int = 1) -> object:
    """Buy `count` products in one transaction, which has three statements for each."""
    buyer_id = request.user.id
    with transaction.atomic(savepoint=False):
        for number in range(id, id + count):
            product = Product.objects.select_for_update().get(id=number % PRODUCTS)
            product.sold += 1
            product.save(update_fields=["sold"])
            Order.objects.create(product=product, buyer_id=buyer_id)
    return HttpResponse(b"bought")


def basket(request: Any, id: int) -> object:
    return buy(request, id, BASKET_PRODUCTS)


def checkout(request: Any, id: int) -> object:
    """Buy one product as a real shop does: the whole request is a transaction of 26 reads and 4 writes."""
    with transaction.atomic(savepoint=False):
        buyer_id = request.user.id
        product = Product.objects.select_for_update().get(id=id)
        product.sold += 1
        product.save(update_fields=["sold"])
        receipt = [product.category.name, Review.objects.filter(product=product, author=buyer_id).exists()]
        for model in PRODUCT_DETAILS:
            details = model.objects.filter(owner=product)
            receipt += [
                details.select_related("owner").get(code="main").title,
                details.filter(is_public=False).first(),
                details.aggregate(total=Sum("amount"))["total"],
            ]
        for model in PRODUCT_DETAILS[:2]:
            model.objects.filter(owner=product).update(quantity=F("quantity") + 1)
        Order.objects.create(product=product, buyer_id=buyer_id)
    return HttpResponse(str(receipt).encode())


urlpatterns = [path(f"{view.__name__}/<int:id>", view) for view in (page, row, buy, basket, checkout)]
