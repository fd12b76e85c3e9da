"""Follows the links of the web page and submits its forms, as a visitor who tries everything."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from html.parser import HTMLParser
from urllib.parse import parse_qs, urlencode, urlsplit

from .page import Page
from .waiting import wait_until

# The parameters that say what a page is about. The others only change how it is shown.
SUBJECT = ("topic", "name", "group", "id", "mqtt", "user")
REFUSALS = ("not authorized", "This listener is reached without a login", "This listener has no")

type Form = dict[str, str]


@dataclass
class Control:
    """A link, or a form with the values that it has before anything is typed."""

    target: str
    label: str = ""
    fields: Form = field(default_factory=dict)
    is_post: bool = False

    @property
    def url(self) -> str:
        """What a browser requests."""
        has_query = self.fields and not self.is_post
        return f"{self.target}?{urlencode(self.fields)}" if has_query else self.target

    @property
    def identity(self) -> tuple[object, ...]:
        """Equal for the controls that do the same with the same subject."""
        url = urlsplit(self.url)
        parameters = parse_qs(url.query)
        return url.path, self.label, *(tuple(parameters.get(name, ())) for name in SUBJECT)


class _Controls(HTMLParser):
    def __init__(self, path: str) -> None:
        super().__init__()
        self.path = path
        self.found: list[Control] = []
        self.labelled: Control | None = None

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        values = {name: value or "" for name, value in attrs}
        if values.get("href", "").startswith("#"):
            return
        if tag == "a":
            self.found.append(Control(values["href"]))
        elif tag == "form":
            is_post = values.get("method") == "post"
            self.found.append(Control(values.get("action", self.path), is_post=is_post))
        elif tag in {"input", "textarea"}:
            self.found[-1].fields[values["name"]] = values.get("value", "")
        is_labelled = tag in {"a", "button"} and "id" not in values and self.found
        self.labelled = self.found[-1] if is_labelled else None

    def handle_data(self, data: str) -> None:
        if self.labelled:
            self.labelled.label += data

    def handle_endtag(self, _tag: str) -> None:
        self.labelled = None


def controls(url: str, page: Page) -> list[Control]:
    """The links and forms of the page at this URL."""
    parser = _Controls(urlsplit(url).path)
    if page.headers.get_content_type() == "text/html":
        parser.feed(page.body)
    return parser.found


def is_refusal(page: Page) -> bool:
    """An error, or a page that explains why it is empty.

    The page of MQTT clients ends with the retained messages, which may be all that it lacks.
    """
    text = page._replace(body=page.body.partition('id="retained"')[0]).text
    is_html = page.headers.get_content_type() == "text/html"
    return page.status != 200 or (is_html and any(refusal in text for refusal in REFUSALS))


def crawl(send: Callable[[str, Form | None], Page]) -> tuple[list[str], list[str]]:
    """Returns the URLs that were requested from the overview on, and the refusals among them.

    Actions come last, because they remove what other pages link to.
    """

    def respond(control: Control) -> Page:
        if control.is_post:
            return send(control.url, control.fields)

        def attempt() -> Page | None:
            page = send(control.url, None)
            return None if page.status == 503 or "checking…" in page.body else page

        return wait_until(attempt, control.url)

    pages, actions = deque([("", Control("/"))]), deque[tuple[str, Control]]()
    known, requested, refusals = set(), [], []
    while pages or actions:
        origin, control = (pages or actions).popleft()
        page = respond(control)
        requested.append(control.url)
        if is_refusal(page):
            refusals.append(f"{control.label!r} on {origin}: {control.url}: HTTP {page.status}")
            continue
        for found in controls(control.url, page):
            if found.identity not in known:
                known.add(found.identity)
                (actions if found.is_post else pages).append((control.url, found))
    return requested, refusals
