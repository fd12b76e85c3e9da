"""The web page without a browser: its responses, and the text and tables in them."""

import base64
import html
import http.client
import re
import ssl
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import urlencode

from .broker import Broker
from .kafka import Connection
from .waiting import PATIENCE_SECONDS, wait_until

SECTIONS = ["/"] + [
    f"/ui/{name}"
    for name in ("topics", "groups", "mqtt", "mirrors", "transforms", "cluster", "users", "doctor")
]


def text_of(markup: str) -> str:
    """What a reader sees, with single spaces."""
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", markup)).split())


class Page(NamedTuple):
    """A response."""

    status: int
    body: str
    headers: http.client.HTTPMessage

    @property
    def text(self) -> str:
        """The text of the whole page."""
        return text_of(self.body)

    @property
    def rows(self) -> list[list[str]]:
        """The cells of the rows of all tables."""
        rows = re.findall(r"<tr[^>]*><td.*?</tr>", self.body, re.DOTALL)
        return [list(map(text_of, re.findall(r"<td.*?</td>", row, re.DOTALL))) for row in rows]

    def link(self, label: str) -> str | None:
        """The target of the first link with this text."""
        found = re.search(rf'<a [^>]*?href="([^"]*)"[^>]*>{re.escape(label)}</a>', self.body)
        return html.unescape(found[1]) if found else None


def request(
    port: int,
    path: str,
    form: Mapping[str, object] | None = None,
    headers: Mapping[str, str] | None = None,
    tls: ssl.SSLContext | None = None,
) -> Page:
    """A GET request to a port of this machine, or a POST request if there is a form."""
    connection = (
        http.client.HTTPSConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS, context=tls)
        if tls
        else http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)
    )
    try:
        method, body = ("GET", None) if form is None else ("POST", urlencode(form))
        connection.request(method, path, body, dict(headers or {}))
        response = connection.getresponse()
        return Page(response.status, response.read().decode(), response.headers)
    finally:
        connection.close()


def get(broker: Broker, path: str, **parameters: object) -> Page:
    """A page that must be served. A broker that is too slow for it is asked again."""
    url = f"{path}?{urlencode(parameters)}" if parameters else path

    def attempt() -> Page | None:
        page = request(broker.admin_port, url)
        return None if page.status == 503 else page

    page = wait_until(attempt, url)
    if page is None or page.status != 200:
        raise AssertionError(f"GET {url}: {page}")
    return page


def commit(bootstrap: str, group: str, topic: str, offset: int) -> None:
    """Commits an offset of partition 0 at the broker that coordinates the group."""
    topics = [{"name": topic, "partitions": [{"partition_index": 0, "committed_offset": offset}]}]
    with Connection(bootstrap) as connection:

        def attempt() -> bool:
            connection.ask("FindCoordinator", 2, key=group, key_type=0)
            response = connection.ask(
                "OffsetCommit", 5, group_id=group, generation_id_or_member_epoch=-1, topics=topics
            )
            return bool(response.topics[0].partitions[0].error_code == 0)

        wait_until(attempt, f"a commit of {group}")


def basic_login(user: str, password: str) -> dict[str, str]:
    """The header with which a browser logs in."""
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}
