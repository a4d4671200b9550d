"""A web shop that keeps all of its state in ConureDB, so any number of its processes can run. See README.md."""

import json
import math
import os
import re
import secrets
from collections.abc import Callable
from http import HTTPStatus
from typing import Any
from wsgiref.simple_server import make_server

from conuredb import Client, OutOfBounds, Unavailable, txn

SESSION_TTL = 1800
RATE_WINDOW = 60
DEFAULT_RATE_LIMIT = 100
# An order is one transaction, which has at most 128 operations.
MAX_PRODUCTS = 100

Cart = dict[str, int]


class Refusal(Exception):
    def __init__(self, status: HTTPStatus, reason: str) -> None:
        super().__init__(reason)
        self.status = status


class LoggedOut(Refusal):
    def __init__(self) -> None:
        super().__init__(HTTPStatus.UNAUTHORIZED, "log in first")


class Shop:
    """A WSGI application."""

    def __init__(self, db: Client) -> None:
        self.db = db
        # Reads of the settings need no request, and continue during an outage.
        self.config = db.mirror("config/")

    def setting(self, name: str, default: int) -> int:
        item = self.config.get(f"config/{name}")
        return int(item.value) if item and item.value.strip().isdigit() else default

    def limit_rate(self, address: str) -> None:
        """Counts a request. The first one creates the counter, whose TTL is the window."""
        try:
            self.db.add(f"rate/{address}", max=self.setting("rate_limit", DEFAULT_RATE_LIMIT), ttl=RATE_WINDOW)
        except OutOfBounds as error:
            wait = math.ceil(error.ttl or RATE_WINDOW)
            raise Refusal(HTTPStatus.TOO_MANY_REQUESTS, f"try again in {wait} s") from None

    def log_in(self) -> str:
        token = secrets.token_urlsafe()
        self.db.put_json(f"session/{token}", {}, ttl=SESSION_TTL)
        return token

    def cart(self, token: str) -> bytes:
        """Returns the cart of a session as JSON, and extends the session."""
        if not (session := self.db.touch(f"session/{token}", SESSION_TTL)):
            raise LoggedOut
        return session.value

    def add_to_cart(self, token: str, product: str) -> Cart:
        def add(old: bytes) -> str:
            cart = json.loads(old)
            cart[product] = cart.get(product, 0) + 1
            if len(cart) > MAX_PRODUCTS:
                raise Refusal(HTTPStatus.CONFLICT, "the cart is full")
            return json.dumps(cart)

        self.cart(token)  # extends the session
        if not self.db.get(f"stock/{product}"):
            raise Refusal(HTTPStatus.NOT_FOUND, f"there is no product {product}")
        # Without create=False, a request that overlaps a logout would bring the session back.
        if (cart := self.db.update(f"session/{token}", add, create=False)) is None:
            raise LoggedOut
        return dict(json.loads(cart))

    def order(self, token: str) -> str:
        """Takes the stock, records the order and empties the cart: all of it, or nothing."""
        if not self.setting("open", 1):
            raise Refusal(HTTPStatus.SERVICE_UNAVAILABLE, "the shop is closed")
        cart, order, session = self.cart(token), secrets.token_hex(8), f"session/{token}"
        takes = [txn.add(f"stock/{product}", -count, min=0) for product, count in json.loads(cart).items()]
        if not takes:
            raise Refusal(HTTPStatus.CONFLICT, "the cart is empty")
        writes = [*takes, txn.put(f"order/{order}", cart), txn.put(session, "{}", ttl="keep")]
        try:
            # The comparison turns a double click into one order.
            if not self.db.txn([txn.value(session, "=", cart)], writes).succeeded:
                raise Refusal(HTTPStatus.CONFLICT, "the cart has changed")
        except OutOfBounds as shortage:
            product = shortage.key.decode().removeprefix("stock/")
            raise Refusal(HTTPStatus.CONFLICT, f"only {shortage.current} of {product} left") from None
        return order

    def stock(self) -> Cart:
        return {item.key.decode().removeprefix("stock/"): int(item.value) for item in self.db.scan("stock/")}

    def route(self, method: str, path: str, token: str) -> object:
        match method, path.strip("/").split("/"):
            case "GET", ["stock"]:
                return self.stock()
            case "POST", ["session"]:
                return self.log_in()
            case _ if not re.fullmatch(r"[\w-]{1,64}", token):
                raise LoggedOut
            case "DELETE", ["session"]:
                return self.db.delete(f"session/{token}")
            case "GET", ["cart"]:
                return json.loads(self.cart(token))
            case "POST", ["cart", product] if len(product) <= 64:
                return self.add_to_cart(token, product)
            case "POST", ["order"]:
                return self.order(token)
        raise Refusal(HTTPStatus.NOT_FOUND, "no such page")

    def __call__(self, request: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
        token = request.get("HTTP_AUTHORIZATION", "").removeprefix("Bearer ")
        # WSGI decodes the path as Latin-1, but browsers send UTF-8.
        path = request["PATH_INFO"].encode("latin-1").decode(errors="replace")
        try:
            self.limit_rate(request["REMOTE_ADDR"])
            status, body = HTTPStatus.OK, self.route(request["REQUEST_METHOD"], path, token)
        except Refusal as refusal:
            status, body = refusal.status, {"error": str(refusal)}
        except Unavailable:
            status, body = HTTPStatus.SERVICE_UNAVAILABLE, {"error": "check your cart, and try again"}
        start_response(f"{status.value} {status.phrase}", [("Content-Type", "application/json")])
        return [json.dumps(body).encode() + b"\n"]


def main() -> None:
    shop = Shop(Client(os.environ.get("CONURE_SERVER") or "http://127.0.0.1:8081"))
    with make_server("127.0.0.1", 8000, shop) as server:
        print("serving http://127.0.0.1:8000", flush=True)
        server.serve_forever()


if __name__ == "__main__":
    main()
