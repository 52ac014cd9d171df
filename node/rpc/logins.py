"""Logins to the dashboard: sessions from `bflnode page`, and users whom the site's proxy has authenticated.

An address is never a login, not even the proxy's: every user of a machine has its loopback address. Every POST must
come from the dashboard's own origin, and each action also needs a token of `dashboard.forms`.

Browsers send a cookie to every port of a host (RFC 6265, section 8.5). A session therefore has the whole dashboard in a
folder with a secret name, `/session-HEX/`, and its cookie is valid only there.
"""

import ipaddress
import re
import secrets
import time
from collections.abc import Awaitable, Callable
from hashlib import sha256
from urllib.parse import parse_qs, urlencode, urlsplit

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Scope

from bflnode.node.config.home import Home, HomeError, expanded
from bflnode.node.config.settings import Dashboard
from bflnode.node.dashboard.forms import USER, FormError, User, read_fields
from bflnode.node.dashboard.login_links import redeem_code
from bflnode.node.dashboard.public_pages import Pages, redirect
from bflnode.node.queries.awaiting_owner import INBOX_PATH

Handler = Callable[[Request], Awaitable[Response]]

FirstPage = Callable[[], Awaitable[str]]
"""Gives the path that a login opens if the user has asked for no page."""

SESSION_LIFETIME_S = 8 * 3600
"""A working day. A restart of the node also ends all sessions."""

MAX_SESSIONS = 64

RETURN_LIFETIME_S = 1800
"""How long a browser remembers the page that needed a login."""

SECRET_HEADER = "x-bflnode-proxy-secret"

SESSION_FOLDER = "bflnode.session_folder"
"""The key of a request's scope that has the name of its session's folder."""

_SECRET = re.compile(r"[!-~]{32,256}")

_IN_SESSION_FOLDER = re.compile(r"/(session-[0-9a-f]{32})(/.*)", re.DOTALL)

_OWN_PAGE = re.compile(
    rf"{INBOX_PATH}(/(tasks|decisions)/[0-9a-f]{{1,64}}\b|/(datasets|withdraw|decisions|audit))?"
    r"|/(tasks|blocks|accounts|tx)/[0-9a-f]{1,64}$|/(me|members|tasks|blocks)$"
)
"""The only pages that a request can name as the target of the redirect after a login."""


class Logins:
    """The users of one node's dashboard."""

    def __init__(self, home: Home, settings: Dashboard) -> None:
        """Raises `HomeError` if single sign-on is configured without a usable secret."""
        self._home, self._settings = home, settings
        self._secret = _read_secret(home, settings.proxy_secret_file) if settings.stewards else b""
        self._sessions: dict[tuple[str, str], tuple[User, float]] = {}
        # Browsers do not separate cookies by port, and a testnet has several nodes on one host.
        self._cookie = f"bflnode-{home.load_account().hex()[:12]}"
        self._return_cookie = f"{self._cookie}-return"
        public = urlsplit(settings.public_url.lower())
        default_port = ":443" if public.scheme == "https" else ":80"
        self.public_host = public.hostname
        self.public_origin = f"{public.scheme}://{public.netloc.removesuffix(default_port)}" if public.netloc else None

    def user(self, request: Request) -> User | None:
        """The steward who sent a request, if any."""
        if (name := self._signed_on(request)) in self._settings.stewards:
            return User(name)
        user, expires_s = self._sessions.get(self._session_key(request), (None, 0.0))
        return user if time.monotonic() < expires_s else None

    def routes(self, pages: Pages, first_page: FirstPage | None = None) -> list[tuple[str, str, Handler]]:
        """The method, path and handler of logging in and out. Without `first_page`, a login opens the inbox."""

        async def destination(wanted: str) -> str:
            return _own_page(wanted) if wanted or first_page is None else await first_page()

        async def show(request: Request) -> Response:
            if "code" in request.query_params:
                return await self._log_in(pages, request, request.query_params["code"], destination)
            wanted = request.query_params.get("next", "")
            if self.user(request):
                return redirect(request, await destination(wanted))
            if SESSION_FOLDER in request.scope:  # the next login link must find the return cookie
                return _to_login(request, next=wanted)
            response = await self._login_page(pages, request)
            if "next" in request.query_params:
                self._set_cookie(request, response, self._return_cookie, _own_page(wanted), RETURN_LIFETIME_S)
            return response

        async def submit(request: Request) -> Response:
            try:
                link = (await read_fields(request)).get("link", "").strip()
            except FormError as error:
                return await self._login_page(pages, request, str(error))
            code = parse_qs(link.partition("?")[2]).get("code", [link])[0]
            return await self._log_in(pages, request, code, destination)

        async def log_out(request: Request) -> Response:
            self._sessions.pop(self._session_key(request), None)
            response = _to_login(request)
            self._set_cookie(request, response, self._cookie, "", 0)
            return response

        return [
            ("GET", "/login", show),
            ("POST", "/login", _same_origin(pages, submit)),
            ("POST", "/logout", _same_origin(pages, log_out)),
        ]

    def required(self, pages: Pages, handler: Handler) -> Handler:
        """A handler for stewards only. Others get the login page, which leads back to the requested page."""

        async def checked(request: Request) -> Response:
            if (user := self.user(request)) is not None:
                request.scope[USER] = user
                return await handler(request)
            return await self.ask_to_log_in(pages, request)

        return _same_origin(pages, checked)

    async def ask_to_log_in(self, pages: Pages, request: Request) -> Response:
        """The answer to a browser without a login."""
        if request.method == "POST":
            return await self._login_page(pages, request, "you are not logged in, so nothing was changed")
        wanted = _OWN_PAGE.match(request.scope["path"])
        return _to_login(request, next=wanted[0] if wanted else "")

    def _session_key(self, request: Request) -> tuple[str, str]:
        return request.scope.get(SESSION_FOLDER, ""), request.cookies.get(self._cookie, "")

    def _signed_on(self, request: Request) -> str:
        """The user whom the configured proxy names; empty for any other sender, and for an ambiguous header."""
        given, names = request.headers.get(SECRET_HEADER, ""), request.headers.getlist(self._settings.user_header)
        if not (self._secret and secrets.compare_digest(given.encode("latin-1"), self._secret) and len(names) == 1):
            return ""
        try:
            address = ipaddress.ip_address(request.client.host if request.client else "")
            name = names[0].encode("latin-1").decode()
        except ValueError:
            return ""
        address = getattr(address, "ipv4_mapped", None) or address
        return name if any(address in ipaddress.ip_network(one) for one in self._settings.proxy_addresses) else ""

    async def _log_in(
        self, pages: Pages, request: Request, code: str, destination: Callable[[str], Awaitable[str]]
    ) -> Response:
        """Use up a code in its session's folder, which follows from the code: nobody else can choose or know it."""
        folder = "session-" + sha256(f"folder {code}".encode(errors="replace")).hexdigest()[:32]
        if code and request.scope.get(SESSION_FOLDER) != folder:
            response = _to_login(request, f"/{folder}", code=code, next=request.cookies.get(self._return_cookie, ""))
            self._set_cookie(request, response, self._return_cookie, "", 0)
            return response
        name = None if request.method == "HEAD" else redeem_code(self._home, code)
        if name is None:
            return await self._login_page(pages, request, "this login link has been used or has expired: get a new one")
        user = User(name, secrets.token_urlsafe(32))
        self._sessions[folder, user.session] = user, time.monotonic() + SESSION_LIFETIME_S
        self._sessions = dict(list(self._sessions.items())[-MAX_SESSIONS:])
        response = redirect(request, await destination(request.query_params.get("next", "")))
        self._set_cookie(request, response, self._cookie, user.session, None)
        return response

    async def _login_page(self, pages: Pages, request: Request, fault: str = "") -> Response:
        stranger = self._signed_on(request)
        context = {"fault": fault, "stranger": stranger, "has_sign_on": bool(self._secret)}
        return await pages.render("login.html", request, context, status=403 if fault or stranger else 200)

    def _set_cookie(self, request: Request, response: Response, name: str, value: str, age_s: int | None) -> None:
        """Without a path, a browser limits the cookie to the request's folder, which includes a proxy's prefix."""
        is_public = request.url.hostname == self.public_host and self._settings.public_url.startswith("https:")
        is_secure = is_public or request.headers.get("x-forwarded-proto") == "https"
        # Lax rather than Strict, so that a link in a notification opens logged in.
        response.set_cookie(name, value, age_s, path=None, secure=is_secure, httponly=True, samesite="lax")


def without_session_folder(scope: Scope) -> Scope:
    """An HTTP request's scope, with any session's folder moved from its path to `SESSION_FOLDER`."""
    match = _IN_SESSION_FOLDER.fullmatch(scope["path"])
    return scope if match is None else {**scope, SESSION_FOLDER: match[1], "path": match[2]}


def _to_login(request: Request, folder: str = "", **parameters: str) -> Response:
    """Redirect to the login page outside all sessions, or in one session's folder. Empty parameters are left out."""
    up = "/.." if SESSION_FOLDER in request.scope else ""
    query = urlencode({name: value for name, value in parameters.items() if value}, safe="/")
    return redirect(request, f"{up}{folder}/login?{query}".removesuffix("?"))


def _same_origin(pages: Pages, handler: Handler) -> Handler:
    """Require the Origin header in a POST; the server has checked its value."""

    async def checked(request: Request) -> Response:
        is_foreign = request.headers.get("sec-fetch-site", "same-origin") != "same-origin"
        if request.method == "POST" and (is_foreign or "origin" not in request.headers):
            return await pages.refuse_foreign(request, "forms are accepted only from the dashboard's own pages")
        return await handler(request)

    return checked


def _own_page(path: str) -> str:
    """The dashboard's page at or above a path; the inbox for any other path."""
    found = _OWN_PAGE.match(path)
    return found[0] if found else INBOX_PATH


def _read_secret(home: Home, name: str) -> bytes:
    path = home.root / expanded(name)
    remedy = "write one with `openssl rand -hex 32`, or correct dashboard.proxy_secret_file"
    try:
        secret = path.read_text("ascii", errors="replace").strip()
    except OSError as error:
        raise HomeError(f"cannot read the proxy's secret in {path}: {error.strerror}: {remedy}") from error
    if not _SECRET.fullmatch(secret):
        raise HomeError(f"{path} has no secret of 32 to 256 ASCII characters without spaces: {remedy}")
    return secret.encode()
