import contextlib
import itertools

import pytest

from driver import COMMANDS, Driver, Failure
from nodes import running

names = itertools.count()


@contextlib.contextmanager
def fails(code=None, kind=None, applied="no"):
    with pytest.raises(Failure) as raised:
        yield
    error = raised.value.args[0]
    assert code in (None, error["error"]) and error["applied"] == applied, error
    # The errors of the Rust library have codes instead of types.
    assert kind in (None, error.get("type", kind)), error


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("cluster")) as nodes:
        yield nodes


@pytest.fixture(params=COMMANDS)
def library(request):
    return request.param


@pytest.fixture
def connect():
    with contextlib.ExitStack() as stack:
        yield lambda *args, **config: stack.enter_context(contextlib.closing(Driver(*args, **config)))


@pytest.fixture
def db(connect, library, cluster):
    return connect(library, cluster.urls)


@pytest.fixture
def key():
    """A key that no other test uses, also as a prefix."""
    return b"k%04d" % next(names)
