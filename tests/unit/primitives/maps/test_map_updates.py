"""The marker with which a function of `modify()` deletes its key."""

import pickle  # noqa: TID251 - the subject of this test

import folkmoot


def test_a_pickle_of_delete_names_the_module_that_the_previous_release_has() -> None:
    data = pickle.dumps(folkmoot.DELETE, 0)
    assert b"folkmoot.primitives.maps.map\nDeletion" in data
    assert pickle.loads(data) is folkmoot.DELETE
