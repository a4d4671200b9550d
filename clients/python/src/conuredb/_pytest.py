"""The plugin that pytest loads from the installed package."""

from collections.abc import AsyncIterator, Iterator
from importlib import import_module
from importlib.util import find_spec
from typing import cast

import pytest

from ._async.client import AsyncClient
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


@pytest.fixture
def conure_async_db(request: pytest.FixtureRequest, conure_node: TemporaryNode) -> AsyncClient:
    """An asynchronous client of `conure_node`, for a test that pytest-asyncio or AnyIO runs."""
    runs_on_anyio = "anyio_backend" in request.fixturenames or not _HAS_PYTEST_ASYNCIO
    return cast(AsyncClient, request.getfixturevalue("_conure_anyio_db" if runs_on_anyio else "_conure_asyncio_db"))


# The client must be closed in the test's event loop, and each plugin runs only the fixtures of its own kind.
async def _async_db(conure_node: TemporaryNode) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(conure_node.url) as db:
        yield db


@pytest.fixture
async def _conure_anyio_db(conure_node: TemporaryNode) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(conure_node.url) as db:
        yield db


if _HAS_PYTEST_ASYNCIO := find_spec("pytest_asyncio") is not None:
    _conure_asyncio_db = import_module("pytest_asyncio").fixture(_async_db, name="_conure_asyncio_db")
