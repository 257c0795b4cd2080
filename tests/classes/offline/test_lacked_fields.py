"""An import by the previous release resets no field."""

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.classes.offline.shop import Ledger, Running, saved
from totora import Node, Settings
from totora.objects import Dict

pytestmark = pytest.mark.slow

Old = msgspec.defstruct("Price", [("cents", int)])
New = msgspec.defstruct("Price", [("cents", int), ("note", str, "")])


def objects(kind=Old):
    return [Ledger(), Dict(kind, "prices")]


def test_import_into_a_dictionary_needs_all_its_fields(tmp_path):
    for kind in Old, New, Old:
        made, nodes = objects(kind), free_addresses(1)
        with Node(
            1, nodes, objects=made, data_dir=tmp_path / "data", settings=Settings(request_timeout_s=HANG_S)
        ):
            with pytest.raises(ValueError, match="declared"):
                made[0].fail.wait("the types are declared")
            if kind is New:
                made[1].put.wait("pear", New(1, "ripe"))
            elif made[1].get.wait("pear"):
                host, port = nodes[1]
                shop = Running(
                    made, (f"--nodes=1={host}:{port}", f"--objects={__name__}:objects", f"--timeout={HANG_S}")
                )
                records = shop.records()
                records[-1]["value"] = {"cents": 2}
                file = saved(tmp_path / "records.jsonl", records)
                assert "could reset `Price.note`" in shop.run("import", file, code=1).stderr
                return
    pytest.fail("the value is lost")
