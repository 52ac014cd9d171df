"""The entrance of the RPC port: the one check that every request passes.

An address is never a credential, because all users of a machine and every local proxy share its loopback address. A
request has the home's token or a login, or it reaches only the routes that are listed as open.
"""

import ipaddress
import secrets
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Match, Route
from starlette.types import ASGIApp, Receive, Scope, Send

from bflnode.node.api.errors import FORBIDDEN, ForbiddenError
from bflnode.node.api.token import TOKEN_HEADER, TOKEN_VARIABLE, metrics_token, plain_address, read_token
from bflnode.node.config.home import Home, HomeError
from bflnode.node.dashboard.forms import USER
from bflnode.node.dashboard.public_pages import Pages
from bflnode.node.queries.awaiting_owner import INBOX_PATH
from bflnode.storage.durable import write_durably

from .logins import Logins, without_session_folder

Handler = Callable[[Request], Awaitable[Response]]

Endpoint = tuple[str, str, Handler]
"""A method, a path and their handler."""

TOKEN_ADVICE = (
    f"name a copy of run/rpc.token from the node's home in --rpc-token-file or {TOKEN_VARIABLE}, or send its content "
    "as `Authorization: Bearer TOKEN`. For a browser, run `bflnode page`"
)

CHALLENGE = {"www-authenticate": 'Bearer realm="bflnode"'}
"""The header that RFC 9110 (15.5.2) requires with status 401."""


@dataclass(frozen=True, slots=True)
class Endpoints:
    """The routes, by the credential that they need.

    Attributes:
        open: for everybody.
        anonymous: for callers that send no token. A wrong token is refused instead, so that a scraper with an old
            copy does not silently lose most series.
        authenticated: for callers with the token or a login. They replace open ones of the same method and path.
    """

    open: list[Endpoint]
    anonymous: list[Endpoint]
    authenticated: list[Endpoint]


class Entrance:
    """The ASGI application of a node."""

    def __init__(
        self, endpoints: Endpoints, token: str | None, logins: Logins, host_names: Collection[str], pages: Pages
    ) -> None:
        """`pages` renders refusals, and so must show nothing private."""
        self.endpoints = endpoints
        self._token, self._logins, self._pages = token, logins, pages
        self._metrics_token = token and metrics_token(token)
        self._host_names = (*map(_host_name, host_names), *filter(None, [logins.public_host]))
        self._open = _application(endpoints.open)
        self._anonymous = _application([*endpoints.open, *endpoints.anonymous])
        self._authenticated = _application([*endpoints.open, *endpoints.authenticated])
        self._authenticated.add_exception_handler(404, self._not_found)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a request. No route takes a WebSocket."""
        if scope["type"] == "http":
            scope = without_session_folder(scope)
        application = await self._admit(Request(scope)) if scope["type"] == "http" else self._open
        await application(scope, receive, send)

    async def _admit(self, request: Request) -> ASGIApp:
        """The routes that a request may use, or its refusal."""
        given = _given_token(request)
        path = request.scope["path"]
        has_token = _is_token(given, self._token) or (path == "/metrics" and _is_token(given, self._metrics_token))
        if path == "/livez" and "challenge" in request.query_params:  # a client with the token may use any host name
            return self._open
        if refusal := await self._refuse_foreign_page(request, has_token=has_token):
            return refusal
        request.scope[USER] = user = self._logins.user(request)
        if has_token or (user is not None and not _is_rpc(request)):  # a login is for browsers, and cannot write
            return self._authenticated
        allowed = self._anonymous if given is None else self._open
        if any(route.matches(request.scope)[0] is not Match.NONE for route in allowed.routes):
            return allowed
        return await self._refuse(request, given)

    async def _refuse_foreign_page(self, request: Request, *, has_token: bool) -> Response | None:
        """Refuse what a browser sends on behalf of another site's page, which never has the token."""
        host, origin = request.headers.get("host", ""), request.headers.get("origin")
        names = (_host_name(host),) if has_token else self._host_names
        fault = browser_fault(host, None if origin == self._logins.public_origin else origin, names)
        if fault is None:
            return None
        is_form = request.method == "POST" and not _is_rpc(request)
        if is_form and browser_fault(host, None, names) is None:  # under a foreign host, a page is readable
            return await self._pages.refuse_foreign(request, fault)
        return PlainTextResponse(f"{fault}\n", status_code=403)

    async def _not_found(self, request: Request, _: Exception) -> Response:
        if not is_browser(request):
            return PlainTextResponse("Not Found", 404)
        return await self._pages.render("missing.html", request, {"fault": "This node has no such page."}, status=404)

    async def _refuse(self, request: Request, given: str | None) -> Response:
        if not _is_rpc(request) and (is_browser(request) or request.scope["path"].startswith(INBOX_PATH)):
            return await self._logins.ask_to_log_in(self._pages, request)
        cause = "this request needs the RPC token"
        headers = {**CHALLENGE, "connection": "close"}  # the request's body stays unread
        if given is not None:
            is_for_metrics = _is_token(given, self._metrics_token)
            cause = "this token opens only /metrics" if is_for_metrics else "the RPC token is not this node's"
            headers["www-authenticate"] += ', error="invalid_token"'  # RFC 6750, section 3.1
        message = f"{cause}: {TOKEN_ADVICE}"
        if _is_rpc(request):
            error = {"code": FORBIDDEN, "message": message}
            return JSONResponse({"jsonrpc": "2.0", "id": None, "error": error}, 401, headers)
        return PlainTextResponse(f"{message}\n", 401, headers)


def _application(endpoints: Iterable[Endpoint]) -> Starlette:
    """One route per path, so that a 405 lists all of the path's methods."""
    by_path: dict[str, dict[str, Handler]] = {}
    for method, path, handler in endpoints:
        by_path.setdefault(path, {})[method] = handler

    def route(path: str, handlers: dict[str, Handler]) -> Route:
        async def handle(request: Request) -> Response:
            return await handlers["GET" if request.method == "HEAD" else request.method](request)

        return Route(path, handle, methods=list(handlers))

    return Starlette(routes=[route(path, handlers) for path, handlers in by_path.items()])


def is_browser(request: Request) -> bool:
    """Whether a request asks for a page, and so gets its error as one."""
    return "text/html" in request.headers.get("accept", "")


def _is_rpc(request: Request) -> bool:
    return request.method == "POST" and request.scope["path"] in ("/", "/\n")  # a route's `$` also matches a final \n


def _given_token(request: Request) -> str | None:
    kind, _, given = request.headers.get("authorization", "").partition(" ")
    return given.strip() if kind.lower() == "bearer" else request.headers.get(TOKEN_HEADER)


def _is_token(given: str | None, token: str | None) -> bool:
    return bool(token and given and secrets.compare_digest(given.encode(), token.encode()))


def token_of(home: Home) -> str:
    """The RPC token of a home whose node starts. It is made if there is none, and so is the token for metrics.

    Raises:
        HomeError: the disk is at fault.
    """
    path = home.rpc_token_file
    token = _stored_token(path, secrets.token_hex(32), replaces=False)
    _stored_token(path.with_name("metrics.token"), metrics_token(token), replaces=True)
    return token


def _stored_token(path: Path, token: str, *, replaces: bool) -> str:
    """Write a token's file, unless it has this token, or another one that is to stay. Returns the file's token."""
    with suppress(ForbiddenError):
        if (stored := read_token(path)) == token or not replaces:
            return stored
    try:
        write_durably(path, f"{token}\n".encode(), mode=0o600)
    except OSError as error:
        raise HomeError(f"cannot store the token in {path}: {error.strerror}") from error
    return token


def node_addresses(listener: tuple[str, int], host_names: Collection[str], public_url: str) -> list[str]:
    """The addresses at which clients may send this node's token, as `address_proof` takes them.

    Args:
        listener: the IP address and the port at which a connection has arrived.
        host_names: the setting `rpc.host_names`. Without a port, a name has the node's, or a proxy's default port.
        public_url: the setting `dashboard.public_url`.
    """
    addresses = [plain_address(*listener)]
    for authority in filter(None, (*host_names, urlsplit(public_url).netloc)):
        parts = urlsplit(f"//{authority}")
        host = (parts.hostname or "").rstrip(".")
        ports = [parts.port] if parts.port else [listener[1], 80]
        addresses += [f"https://{host}", *(plain_address(host, port) for port in ports)]
    return addresses


def browser_fault(host: str, origin: str | None, host_names: Collection[str] = ()) -> str | None:
    """Why a request could come from a page of another site, or None.

    An attacker's DNS may point any name at this machine, except localhost and the operator's own `host_names`. No
    browser omits the host, but health checks over HTTP/1.0 do.
    """
    name = _host_name(host)
    if host and not is_literal_host(name) and name.rstrip(".") not in host_names and name not in host_names:
        return f"host {host[:80]!r} is not an address of this machine: use an IP address, or add it to rpc.host_names"
    if origin not in (None, f"http://{host}", f"https://{host}"):
        return f"requests from pages of {origin[:80]!r} are refused"
    return None


def _host_name(host: str) -> str:
    """The Host header in lower case, without its port."""
    try:
        return urlsplit(f"//{host}").hostname or ""
    except ValueError:  # brackets without an address of IPv6
        return ""


def is_literal_host(name: str) -> bool:
    """Whether a host is reached without DNS."""
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return name == "localhost"
    return True
