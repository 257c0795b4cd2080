"""A retry with an idempotency key gets the first result or `OutcomeUnknown`, whatever became of its type."""

import re
from dataclasses import make_dataclass

import pytest

from tests.classes.upgrades.bookings import Service
from totora import OutcomeUnknown, Replicated, command, evolved

pytestmark = pytest.mark.slow

PAID, CENTS, NOTE = ("paid", int, 0), ("cents", int, 0), ("note", str, "")


def receipt(*fields, **declarations):
    return evolved(**declarations)(make_dataclass("Receipt", fields))


def release(result):
    class Shop(Replicated):
        total: int

        @command
        def pay(self, cents: int) -> result:
            if cents < 0:
                raise ValueError("negative")
            self.total += cents
            return result(cents)

    return Shop


def pay(service, key, cents=4900):
    """The result, or the text of the error."""

    async def ask(_):
        try:
            return await service.objects[1].pay.using(key=key)(cents)
        except (OutcomeUnknown, ValueError) as error:
            return f"{type(error).__name__}: {error}"

    return service.call(ask, at=1)


@pytest.mark.parametrize(
    ("later", "is_kept"),
    [
        (receipt(PAID), True),
        (receipt(PAID, NOTE), True),
        (receipt(("paid", int | None, 0)), True),
        (receipt(CENTS, renamed={"cents": "paid"}), True),
        (receipt(CENTS), False),
        (receipt(("paid", str, "")), False),
        (int, False),
    ],
)
def test_retry_after_an_edit_of_the_result(later, is_kept):
    first = receipt(PAID)
    with Service(1) as service:
        pay(service.deploy(release(first)), "old")
        pay(service, "failed", -1)
        for _ in range(2):  # The second start restores what the edited program has saved.
            service.stop(1).deploy(release(later))
            if is_kept:
                assert pay(service, "old") == later(4900)
            else:
                assert re.match(
                    r"OutcomeUnknown.*was executed, but the result of Shop\.pay", pay(service, "old")
                )
            assert pay(service, "failed", -1) == "ValueError: negative"
            assert service.objects[1].total == 4900
        assert pay(service.stop(1).deploy(release(first)), "old") == first(4900)
