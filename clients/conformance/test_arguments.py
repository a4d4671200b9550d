"""The arguments of the clients' constructors. Go's are tested in its own package."""

import re
import subprocess

import pytest
from conuredb import AsyncClient, Client, Item, Page

from driver import INSTALLED


@pytest.mark.parametrize("client", [Client, AsyncClient])
@pytest.mark.parametrize(
    "name, arguments",
    [
        ("servers", {"servers": None}),
        ("servers", {"servers": 8081}),
        ("servers", {"servers": b"node1:8081"}),
        ("servers", {"servers": {"servers": ["node1:8081"]}}),
        ("servers[0]", {"servers": [("node1", 8081)]}),
        ("servers[1]", {"servers": "node1:8081,ftp://node2"}),
        ("user", {"user": ("ada", "secret")}),
        ("password", {"user": "ada", "password": b"secret"}),
        ("token", {"token": b"secret"}),
        ("tls", {"tls": True}),
        ("tls", {"tls": "ca.crt"}),
        ("timeout", {"timeout": "5s"}),
        ("timeout", {"timeout": None}),
        ("timeout", {"timeout": 0}),
    ],
)
def test_python_names_the_wrong_argument(client, name, arguments):
    with pytest.raises((TypeError, ValueError), match=re.escape(name) + "[ :]") as raised:
        client(**arguments)
    assert "secret" not in str(raised.value)


def test_python_accepts_what_it_can_use():
    Client(iter(["node1:8081"]), user="ada", password=1234, token="", tls=False, timeout=float("inf")).close()


def test_python_page_yields_its_items():
    items = [Item(b"a", b"1", 2, 2, 1), Item(b"b", b"2", 3, 3, 1)]
    assert list(Page(items, "token")) == items


@pytest.mark.parametrize(
    "message, arguments",
    [
        ("servers must be .* options come second", '{ servers: ["node1:8081"] }'),
        ("servers must be", "8081"),
        ("servers must be", "null"),
        (r"servers\[0] must be", '[new URL("http://node1:8081")]'),
        (r"servers\[1]", '"node1:8081,ftp://node2"'),
        ("options must be", '"node1:8081", null'),
        ("password must be", '"node1:8081", { user: "ada", password: Promise.resolve("secret") }'),
        ("token must be", '"node1:8081", { token: 7 }'),
        ("fetch must be", '"node1:8081", { fetch: {} }'),
        ("timeout must be", '"node1:8081", { timeout: "5s" }'),
        ("^accepted", '"http://node1:8081", { timeout: "5", token: null, user: "ada", password: 1234 }'),
    ],
)
def test_typescript_names_the_wrong_argument(message, arguments):
    program = f"""try {{ new (require("conuredb").Client)({arguments}).close(); console.log("accepted") }}
        catch (error) {{ console.log(error.message) }}"""
    assert re.search(message, subprocess.check_output(["node", "-e", program], cwd=INSTALLED, text=True))
