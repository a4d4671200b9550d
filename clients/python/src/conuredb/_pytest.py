"""The plugin that pytest loads from the installed package."""

from collections.abc import Iterator

import pytest

from ._sync.client import Client
from .testing import TemporaryNode


@pytest.fixture
def conure_node() -> Iterator[TemporaryNode]:
    """An empty ConureDB node for one test."""
    with TemporaryNode() as node:
        yield node


@pytest.fixture
def conure_db(conure_node: TemporaryNode) -> Client:
    """A client of `conure_node`."""
    return conure_node.client
