"""An attribute with a union of dataclasses is refused with the remedy."""

from dataclasses import make_dataclass

import pytest

from totora import ConfigurationError, Node, Replicated


def test_refused_union_in_an_attribute_names_its_remedy():
    def create():
        class Orders(Replicated):
            last: make_dataclass("Buy", []) | make_dataclass("Sell", []) | None = None

        Node(1, "1=127.0.0.1:1", objects=[Orders()], data_dir=":memory:")

    with pytest.raises(ConfigurationError, match=r"msgspec\.Struct, tag=True"):
        create()
