"""The blocking client. It runs the coroutines of `AsyncClient` on blocking I/O: see `_io`."""

import functools
import ssl
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Sequence
from contextlib import closing
from typing import Any, Concatenate, ParamSpec, TypeVar

from ._async import DEFAULT_SERVER, AsyncClient, election_prefix, lock_prefix
from ._io import Blocking, run
from ._lease import AsyncLease, AsyncLock
from ._model import Data, Event, target
from ._watch import follow

P = ParamSpec("P")
T = TypeVar("T")


def _iterate(items: AsyncGenerator[T, None]) -> Generator[T, None, None]:
    try:
        while True:
            yield run(items.asend(None))
    except StopAsyncIteration:
        return
    finally:
        run(items.aclose())


def _blocking(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    @functools.wraps(method)
    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run(method(self._inner, *args, **kwargs))

    return call


def _iterating(
    method: Callable[Concatenate[Any, P], AsyncGenerator[T, None]],
) -> Callable[Concatenate[Any, P], Generator[T, None, None]]:
    @functools.wraps(method)
    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        return _iterate(method(self._inner, *args, **kwargs))

    return call


class _BlockingCore(AsyncClient):
    _io_class = Blocking


class Lease:
    """A lease that a thread renews until it is released or lost. A `with` block releases it."""

    def __init__(self, inner: AsyncLease) -> None:
        self._inner = inner
        self.id = inner.id

    @property
    def held(self) -> bool:
        """Whether the lease is certainly alive, unless someone has revoked it since its last renewal."""
        return self._inner.held

    wait_lost = _blocking(AsyncLease.wait_lost)
    release = _blocking(AsyncLease.release)

    def __enter__(self: T) -> T:
        return self

    def __exit__(self, error_class: object, *_: object) -> None:
        run(self._inner._exit(error_class is not None))


class Lock(Lease):
    """A lock or a leadership.

    `fencing_token` is greater than those of all earlier holders. `guard` is a comparison for `Client.txn` that holds
    only as long as the lock does.
    """

    def __init__(self, inner: AsyncLock) -> None:
        super().__init__(inner)
        self.key, self.fencing_token, self.guard = inner.key, inner.fencing_token, inner.guard

    proclaim = _blocking(AsyncLock.proclaim)


class Client:
    """A client that fails over between `servers`, and retries each call for `timeout`. Threads may share it.

    With `user` and `password` it logs in, and again when its token expires. `tls` holds the CA and any client
    certificate.
    """

    def __init__(
        self,
        servers: str | Sequence[str] = DEFAULT_SERVER,
        *,
        user: str | None = None,
        password: str = "",
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 15,
    ) -> None:
        self._inner = _BlockingCore(servers, user=user, password=password, token=token, tls=tls, timeout=timeout)

    get = _blocking(AsyncClient.get)
    put = _blocking(AsyncClient.put)
    put_json = _blocking(AsyncClient.put_json)
    delete = _blocking(AsyncClient.delete)
    delete_prefix = _blocking(AsyncClient.delete_prefix)
    update = _blocking(AsyncClient.update)
    txn = _blocking(AsyncClient.txn)
    revision = _blocking(AsyncClient.revision)
    leader = _blocking(AsyncClient.leader)
    close = _blocking(AsyncClient.close)
    scan = _iterating(AsyncClient.scan)
    history = _iterating(AsyncClient.history)
    observe = _iterating(AsyncClient.observe)

    def watch(
        self, key: Data | None = None, *, prefix: Data | None = None, from_revision: int | None = None
    ) -> Generator[Event, None, None]:
        """Yields each change of a key or prefix once, from `from_revision` or from the time of this call."""
        events = _iterate(
            follow(self._inner._transport, target("/watch", key=key, prefix=prefix, from_revision=from_revision))
        )
        next(events)

        def changes() -> Generator[Event, None, None]:
            with closing(events):
                yield from filter(None, events)

        return changes()

    def lease(self, ttl: float = 10) -> Lease:
        """Grants a lease, and keeps it alive."""
        lease = AsyncLease(self._inner, ttl)
        run(lease._start())
        return Lease(lease)

    def lock(self, name: Data, *, ttl: float = 10, timeout: float | None = None) -> Lock:
        """Acquires a lock. Raises `TimeoutError` after waiting for `timeout`."""
        return self._acquire(lock_prefix(name), b"", ttl, timeout)

    def campaign(self, name: Data, value: Data, *, ttl: float = 10, timeout: float | None = None) -> Lock:
        """Like `lock`, for the leadership of an election. Observers see `value`."""
        return self._acquire(election_prefix(name), value, ttl, timeout)

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _acquire(self, prefix: bytes, value: Data, ttl: float, timeout: float | None) -> Lock:
        lock = AsyncLock(self._inner, ttl)
        run(lock._acquire(prefix, value, timeout))
        return Lock(lock)
