import copy
import inspect
import json
import pickle
import pprint

import pytest

import hizo

FIELDS = hizo.Fields("ml/db", 7, {"password": b"hunter2", "key": b"hunter2\xff"})
PASSWORD = FIELDS["password"]


def test_it_does_not_print():
    assert str(PASSWORD) == repr(PASSWORD) == "<secret ml/db#password@7>"
    assert "hunter2" not in pprint.pformat([FIELDS, dict(FIELDS), vars(FIELDS), inspect.getmembers(PASSWORD)])


@pytest.mark.parametrize("accident", ["postgres://{}@db".format, "x".__add__, json.dumps, bytes])
def test_it_does_not_format(accident):
    with pytest.raises(TypeError):
        accident(PASSWORD)


@pytest.mark.parametrize("protocol", [0, pickle.HIGHEST_PROTOCOL])
def test_it_does_not_pickle_without_a_reference(protocol):
    with pytest.raises(TypeError, match="no reference"):
        pickle.dumps(FIELDS, protocol)


def test_it_can_be_copied():
    assert copy.deepcopy(FIELDS)["password"].reveal() == copy.copy(PASSWORD).reveal() == "hunter2"


def test_bytes_are_not_in_the_error():
    with pytest.raises(hizo.Invalid, match="reveal_bytes") as caught:
        FIELDS["key"].reveal()
    assert caught.value.__context__ is None


def test_missing_field():
    assert FIELDS.get("user") is None
    with pytest.raises(hizo.NotFound, match="one of: key, password"):
        FIELDS["user"]
