"""A client decodes pages of models in one pass, and gets the same as with the usual decoder."""

from datetime import date

import pytest
from pydantic import BaseModel

from totora import Page
from totora.facade.value_decoder import ValueDecoder
from totora.schema.decoding import decoder_of
from totora.schema.models import encode


class Visit(BaseModel):
    day: date
    note: str = ""


@pytest.mark.parametrize(
    ("kind", "holding"),
    [
        (Page[Visit], lambda items: Page(items, "next", None)),
        (dict[tuple[str, int], Visit], lambda items: {("a", at): each for at, each in enumerate(items)}),
    ],
)
def test_page_of_models_keeps_values_and_unset_fields(kind, holding):
    for items in [], [Visit(day=date.min), Visit(day=date.max, note="")]:
        data = encode(page := holding(items))
        found = ValueDecoder().decode(data, kind)
        assert found == page == decoder_of(kind)(data)
        assert encode(found) == data
    with pytest.raises(ValueError, match="day"):
        ValueDecoder().decode(encode(holding([{"day": 1}])), kind)
