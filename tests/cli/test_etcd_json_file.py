"""A configuration file of etcd in JSON gives the texts that it contains."""

import json

import pytest

from totora.cli.etcd.config_file import read_file
from totora.cli.support.exits import Unusable


def values_in(folder, text):
    file = folder / "etcd.json"
    file.write_text(text, encoding="utf-8")
    return read_file(file).values


@pytest.mark.parametrize("is_escaped", [True, False])
@pytest.mark.parametrize("name", ["\U00020bb7-1", "a\x85b", "a \u2028 b", "a\x7fb", 'a\t"\\/b', "\\ud842"])
def test_text_is_read_as_it_was_written(tmp_path, name, is_escaped):
    assert values_in(tmp_path, json.dumps({"name": name}, ensure_ascii=is_escaped)) == {"name": name}


def test_numbers_and_switches_stay_as_they_are_written(tmp_path):
    text = '{"name": 1.50, "client-transport-security": {"auto-tls": true}, "data-dir": null}'
    assert values_in(tmp_path, text) == {"name": "1.50", "auto-tls": "true"}


def test_two_escapes_are_one_character_also_with_comments(tmp_path):
    assert values_in(tmp_path, '# A comment.\n{"name": "\\ud842\\udfb7"}') == {"name": "\U00020bb7"}


def test_half_of_a_character_is_refused(tmp_path):
    with pytest.raises(Unusable, match="half of a character"):
        values_in(tmp_path, '{"name": "\\ud842"}')
