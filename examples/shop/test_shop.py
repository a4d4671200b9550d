"""Each test gets an empty node of its own from the fixture `conure_db`, which comes with the library."""

from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from shop import MAX_PRODUCTS, Shop


@pytest.fixture
def shop(conure_db):
    conure_db.put("stock/pen", "3")
    conure_db.put("stock/ink", "1")
    return Shop(conure_db)


def customer(shop, *products):
    http = httpx.Client(transport=httpx.WSGITransport(shop), base_url="http://shop")
    http.headers["Authorization"] = f"Bearer {http.post('/session').json()}"
    for product in products:
        http.post(f"/cart/{product}").raise_for_status()
    return http


def order_at_once(customers):
    with ThreadPoolExecutor(len(customers)) as pool:
        return sorted(pool.map(lambda http: http.post("/order").status_code, customers))


def test_order_takes_all_or_nothing(shop):
    http = customer(shop, "pen", "ink", "ink")
    assert http.post("/order").json() == {"error": "only 1 of ink left"}
    assert http.get("/stock").json() == {"ink": 1, "pen": 3}


def test_concurrent_orders_never_oversell(shop, conure_db):
    assert order_at_once([customer(shop, "pen") for _ in range(5)]) == [200, 200, 200, 409, 409]
    assert conure_db.count("order/") == 3


def test_double_click_orders_once(shop):
    http = customer(shop, "pen")
    assert order_at_once([http, http]) == [200, 409]
    assert http.get("/cart").json() == {} and shop.stock()["pen"] == 2


def test_stock_lists_more_products_than_a_cart_holds(shop, conure_db):
    for number in range(MAX_PRODUCTS):
        conure_db.put(f"stock/item-{number}", "1")
    assert len(customer(shop).get("/stock").json()) == MAX_PRODUCTS + 2


def test_product_name_is_utf8(shop, conure_db):
    conure_db.put("stock/café", "1")
    # Unlike a WSGI server, httpx does not decode the path as Latin-1.
    path = "/cart/café".encode().decode("latin-1")
    assert customer(shop).post(path).json() == {"café": 1}


def test_shopping_extends_the_session(shop, conure_db):
    conure_db.put("session/old", "{}", ttl=300)
    shop.add_to_cart("old", "pen")
    assert conure_db.get("session/old").ttl > 300


def test_logout_is_final(shop, conure_db):
    http = customer(shop, "pen")
    http.delete("/session")
    assert http.post("/cart/pen").status_code == 401 and conure_db.count("session/") == 0


def test_settings_apply_without_a_restart(shop, conure_db):
    http = customer(shop, "pen")
    conure_db.put("config/open", "0")
    shop.config.wait_for(conure_db.put("config/rate_limit", "3"))
    assert [http.post("/order").status_code for _ in range(2)] == [503, 429]
