import contextlib
import itertools

import pytest

from driver import COMMANDS, Driver, Failure
from network import machines_in
from nodes import nginx, running

names = itertools.count()


@contextlib.contextmanager
def fails(code=None, kind=None, applied="no"):
    with pytest.raises(Failure) as raised:
        yield
    error = raised.value.args[0]
    assert code in (None, error["error"]) and error["applied"] == applied, error
    assert kind in (None, error["type"]), error


def pytest_collection_modifyitems(items):
    items[:] = [it for it in items if not it.get_closest_marker("direct") or it.callspec.params["cluster"] == "direct"]


ROUTES = ["direct", *(pytest.param(it, marks=pytest.mark.long) for it in ("nginx", "certificates"))]


@pytest.fixture(scope="module", params=ROUTES)
def cluster(request, tmp_path_factory):
    with (
        running(tmp_path_factory.mktemp("cluster"), secure=request.param == "certificates") as nodes,
        contextlib.ExitStack() as stack,
    ):
        if request.param == "nginx":
            nodes.entrances = [stack.enter_context(nginx(nodes))]
        if request.param == "certificates":
            nodes.change_access(set_user={"name": "ada", "roles": ["admin"]})
            nodes.entrances = [f"https://{node.https}" for node in nodes]
        yield nodes


@pytest.fixture(params=COMMANDS)
def library(request):
    return request.param


@pytest.fixture
def connect(request):
    tls = {}
    if "cluster" in request.fixturenames and (nodes := request.getfixturevalue("cluster")).urls[0].startswith("https"):
        tls = nodes.identity("ada")
    with contextlib.ExitStack() as stack:
        yield lambda *args, **config: stack.enter_context(contextlib.closing(Driver(*args, **tls, **config)))


@pytest.fixture
def db(connect, library, cluster):
    return connect(library, cluster.urls)


@pytest.fixture
def key():
    """A key that no other test uses, also as a prefix."""
    return b"k%04d" % next(names)


@pytest.fixture
def network(tmp_path):
    with machines_in(tmp_path) as machines:
        yield machines
