"""Updates beside touches, other writes and logouts."""

import re

import pytest

from nodes import Proxy, running

pytestmark = pytest.mark.direct


@pytest.fixture
def disturbed(connect, library, cluster, key):
    """Returns a client before each of whose writes another client sends the next of `requests` for the key."""

    def start(requests, node=cluster[0]):
        def disturb(data):
            if re.match(rb"(PUT|POST) ", data) and requests:
                method, query = requests.pop(0)
                node.call(method, f"/kv?key={key.decode()}{query}")

        node.call("PUT", f"/kv?key={key.decode()}&value=cart&ttl=1h")
        return connect(library, [Proxy(node, before=disturb).url])

    return start


def hours_left(node, key):
    return round(int(node.call("GET", f"/kv/{key.decode()}").headers["x-conure-ttl"].removesuffix("ms")) / 3_600_000)


TOUCH = "POST", "&ttl=5h"


def test_update_succeeds_between_touches(disturbed, cluster, key):
    touches = [TOUCH] * 5
    assert disturbed(touches).append(key, b"+pen") == "cart+pen"
    assert len(touches) == 3 and hours_left(cluster[0], key) == 5


@pytest.fixture(scope="module")
def node_with_small_bodies(tmp_path_factory):
    """Has the limit that nginx has by default."""
    with running(tmp_path_factory.mktemp("bodies"), 1, flags=["--set=limits.max_txn_bytes=1MiB"]) as [node]:
        yield node


@pytest.mark.parametrize("byte", [b"\0", b'"'])
def test_value_that_json_escapes_is_updated_between_touches(disturbed, node_with_small_bodies, key, byte):
    touches, value = [TOUCH] * 5, byte * ((256 << 10) - 1)
    db = disturbed(touches, node_with_small_bodies)
    node_with_small_bodies.call("PUT", f"/kv/{key.decode()}", content=value)
    db.append(key, b"+")
    assert len(touches) == 3 and db.get(key).value == value + b"+"


@pytest.mark.parametrize("library", ["typescript"])
def test_function_that_reads_metadata_is_called_again(disturbed, key):
    """Only this library passes the function more than the value."""
    assert disturbed([TOUCH] * 2).store_version(key) == "3"


def test_write_after_a_touch_is_not_lost(disturbed, key):
    db = disturbed([TOUCH, ("PUT", "&value=other")])
    assert db.append(key, b"+pen") == db.get(key).value.decode() == "other+pen"


@pytest.mark.parametrize("touches", [0, 1])
def test_update_does_not_undo_a_logout(disturbed, key, touches):
    db = disturbed([TOUCH] * touches + [("DELETE", "")])
    assert db.append(key, b"+pen", existing=True) is None and db.get(key) is None


def test_ttl_applies_only_to_a_new_key(db, cluster, key):
    assert [db.append(key, b"x", ttl=3600 * hours) for hours in (2, 9)] == ["x", "xx"]
    assert db.append(key, b"x", existing=True) == "xxx" and hours_left(cluster[0], key) == 2


def test_unchanged_value_on_a_store_without_transactions(disturbed, key, tmp_path):
    with running(tmp_path, size=1, kvs=True) as [node]:
        db = disturbed([("PUT", "&value=cart")], node)
        assert db.append(key, b"+pen") == db.get(key).value.decode() == "cart+pen"
