"""One attempt to hand a notification to the webhook or to the mail server.

No error quotes the webhook's path, a secret or a receiver's response, which may repeat them.
"""

import json
import re
import smtplib
import socket
import ssl
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import TypeVar
from urllib.parse import urlsplit

import trio

from bflnode.fl.support.text_file import TextFileError, read_text
from bflnode.node.config.home import MAX_SMALL_FILE, Home, HomeError, expanded
from bflnode.node.config.notification_settings import MAIL_PORTS, Notifications
from bflnode.node.config.proxy import Proxy, authority, choose_proxy
from bflnode.node.config.settings import Configuration
from bflnode.node.p2p.transport.failures import root_cause
from bflnode.node.p2p.transport.tunnel import ProxyError, connect_with_fallback, open_tunnel
from bflnode.node.queries.awaiting_owner import page_url

from .messages import Notification, mail_message, webhook_body

ATTEMPT_TIMEOUT_S = 60.0
"""For a whole attempt. Mail servers delay their greeting and scan a message; giving up too early duplicates it."""

_STRICT_X509_CODES = range(78, 95)
"""OpenSSL's errors for certificates that violate RFC 5280, which Python refuses from 3.13 on."""

Answer = TypeVar("Answer")


class DeliveryError(Exception):
    """A receiver did not take a notification."""

    def __init__(self, text: str, advice: str) -> None:
        self.text, self.advice = text, advice
        super().__init__(f"{text}: {advice}")


class RecipientsRefusedError(DeliveryError):
    """A mail went to some of its recipients only. Sending it again would repeat it for those.

    Attributes:
        pending: the recipients to try again; empty if all refusals are permanent.
    """

    def __init__(self, text: str, advice: str, pending: tuple[str, ...] = ()) -> None:
        super().__init__(text, advice)
        self.pending = pending


@dataclass(frozen=True, slots=True)
class Sender:
    """Delivers one node's notifications. Files with secrets are read at each attempt, so they can be rotated."""

    home: Home
    configuration: Configuration
    rpc_address: str

    @property
    def _settings(self) -> Notifications:
        return self.configuration.notifications

    def describe(self, receiver: str) -> str:
        """A receiver for messages, without secrets."""
        return f"the {'mail server' if receiver == 'mail' else 'webhook at'} {authority(*self._endpoint(receiver))}"

    def check_files(self, receiver: str) -> None:
        """Read the files that a delivery needs. Raises `DeliveryError`."""
        self._secret("mail_password_file" if receiver == "mail" else "webhook_token_file")
        if self._settings.ca_file:
            self._tls_context()

    async def send(self, receiver: str, notification: Notification) -> None:
        """Deliver to "webhook" or "mail". Raises `DeliveryError`."""
        who, setting = self.describe(receiver), "mail_host" if receiver == "mail" else "webhook_url"
        advice = f"check notifications.{setting}, the port and the firewall"
        talk = partial(self._mail if receiver == "mail" else self._post, notification)
        try:
            with trio.fail_after(ATTEMPT_TIMEOUT_S):
                await _in_thread(await self._connect(receiver), talk)
        except trio.TooSlowError:
            raise DeliveryError(f"{who} did not answer in {ATTEMPT_TIMEOUT_S:g} s", advice) from None
        except ProxyError as error:
            advice = "check p2p.proxy and the proxy's rules, or add the host to p2p.no_proxy to reach it directly"
            raise DeliveryError(error.text, advice) from None
        except ssl.SSLCertVerificationError as error:
            advice = "use the host name in its certificate, and set notifications.ca_file for a private CA"
            if error.verify_code in _STRICT_X509_CODES:
                advice = "have it or its CA's certificate reissued with the extensions that RFC 5280 requires"
            raise DeliveryError(f"the certificate of {who} is not valid ({error.verify_message})", advice) from None
        except ssl.SSLError as error:
            setting = "mail_security" if receiver == "mail" else setting
            advice = f"check notifications.{setting} and the port"
            raise DeliveryError(f"TLS with {who} failed ({error.reason})", advice) from None
        except smtplib.SMTPException as error:
            raise _mail_error(who, error) from None
        except HTTPException:
            raise DeliveryError(f"{who} sent no valid HTTP response", advice) from None
        except (OSError, UnicodeError) as error:
            raise DeliveryError(f"{who} cannot be reached ({root_cause(error)})", advice) from None

    def _endpoint(self, receiver: str) -> tuple[str, int]:
        settings = self._settings
        if receiver == "mail":
            return settings.mail_host, settings.mail_port or MAIL_PORTS[settings.mail_security]
        url = urlsplit(settings.webhook_url)
        return url.hostname or "", url.port or (443 if url.scheme == "https" else 80)

    async def _connect(self, receiver: str) -> trio.SocketStream:
        """Connect as to a peer. Mail and plain HTTP first try without the proxy: most proxies only tunnel HTTPS."""
        (host, port), p2p = self._endpoint(receiver), self.configuration.p2p
        proxy: Proxy | None = None
        with suppress(ValueError):  # an unusable variable, which the log and `doctor` report
            proxy = choose_proxy(p2p.proxy, p2p.no_proxy)
        direct = partial(trio.open_tcp_stream, host, port)
        if proxy is None or not proxy.applies_to(host, port):
            return await direct()
        if proxy.is_fallback or receiver == "mail" or urlsplit(self._settings.webhook_url).scheme == "http":
            return (await connect_with_fallback(direct, proxy, host, port))[0]
        return await open_tunnel(proxy, host, port)

    def _link(self, notification: Notification) -> str:
        return page_url(self.configuration, self.rpc_address, notification.path)

    def _post(self, notification: Notification, connection: socket.socket) -> None:
        """Redirects are not followed: they would take the token to another host."""
        settings, (host, port) = self._settings, self._endpoint("webhook")
        url = urlsplit(settings.webhook_url)
        body = webhook_body(notification, self.configuration.name, self._link(notification), settings.webhook_format)
        headers = {"Host": url.netloc, "Content-Type": "application/json", "User-Agent": "bflnode"}
        headers["Idempotency-Key"] = notification.id
        if token := self._secret("webhook_token_file"):
            headers["Authorization"] = f"Bearer {token}"
        with closing(HTTPConnection(host, port)) as client:
            is_tls = url.scheme == "https"
            client.sock = self._tls_context().wrap_socket(connection, server_hostname=host) if is_tls else connection
            target = (url.path or "/") + (f"?{url.query}" if url.query else "")
            client.request("POST", target, json.dumps(body).encode(), headers)
            with client.getresponse() as response:
                status = response.status
        if not HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
            raise DeliveryError(f"{self.describe('webhook')} answered HTTP {status}", _status_advice(status))

    def _mail(self, notification: Notification, connection: socket.socket) -> None:
        settings, password = self._settings, self._secret("mail_password_file")
        recipients = [one for one in settings.mail_to if one in (notification.recipients or settings.mail_to)]
        if not recipients:  # those who lack the mail were removed from the settings
            return
        message = mail_message(notification, self.configuration.name, self._link(notification), settings)
        if settings.mail_security == "tls":
            connection = self._tls_context().wrap_socket(connection, server_hostname=settings.mail_host)
        with closing(connection), closing(_ConnectedSmtp(connection, *self._endpoint("mail"))) as client:
            if settings.mail_security == "starttls":
                client.starttls(context=self._tls_context())
            if settings.mail_user:
                client.login(settings.mail_user, password)
            try:
                refused = client.send_message(message, to_addrs=recipients)
            except smtplib.SMTPRecipientsRefused as error:
                if not notification.recipients or error.recipients.keys() != set(recipients):
                    raise
                refused = error.recipients
            with suppress(OSError):  # the mail is accepted, so do not wait for the answer
                client.putcmd("quit")
        if refused:
            raise _recipients_error(self.describe("mail"), refused)

    def _secret(self, setting: str) -> str:
        """The one line in the file that a setting names; empty without the setting."""
        if not (name := getattr(self._settings, setting)):
            return ""
        advice = f"correct the file, or notifications.{setting}"
        try:
            secret = read_text(self.home.root / expanded(name), MAX_SMALL_FILE).strip("\n")
        except (OSError, TextFileError, HomeError) as error:
            cause = error.strerror if isinstance(error, OSError) else "it is not a text file"
            # Without the name, which may be the secret itself by mistake.
            raise DeliveryError(f"the file in notifications.{setting} cannot be read ({cause})", advice) from None
        if not re.fullmatch("[ -~]+", secret):
            raise DeliveryError(f"the file in notifications.{setting} must have one line of ASCII", advice)
        return secret

    def _tls_context(self) -> ssl.SSLContext:
        context = ssl.create_default_context()
        if name := self._settings.ca_file:
            try:
                context.load_verify_locations(self.home.root / expanded(name))
            except OSError, HomeError:
                advice = "set notifications.ca_file to a readable PEM file"
                raise DeliveryError(f"no certificate can be read from {name}", advice) from None
        return context


class _ConnectedSmtp(smtplib.SMTP):
    """SMTP on an open connection, which may be a tunnel."""

    def __init__(self, connection: socket.socket, host: str, port: int) -> None:
        self._connection = connection
        super().__init__(host, port)

    def _get_socket(self, *_: object) -> socket.socket:
        return self._connection


async def _in_thread(stream: trio.SocketStream, talk: Callable[[socket.socket], Answer]) -> Answer:
    """Run a blocking client on a connection. A cancellation shuts the connection down, which ends the thread."""
    try:
        connection = socket.fromfd(stream.socket.fileno(), stream.socket.family, stream.socket.type)
        connection.settimeout(2 * ATTEMPT_TIMEOUT_S)

        def run() -> Answer:
            with connection:
                return talk(connection)

        return await trio.to_thread.run_sync(run, abandon_on_cancel=True)
    finally:
        with suppress(OSError):
            stream.socket.shutdown(socket.SHUT_RDWR)
        stream.socket.close()


def _status_advice(status: int) -> str:
    if status < HTTPStatus.BAD_REQUEST:
        return "redirects are not followed, so set notifications.webhook_url to the final URL"
    if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        return "check notifications.webhook_url and notifications.webhook_token_file"
    if status == HTTPStatus.TOO_MANY_REQUESTS or status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return "check the receiver's log"
    return "check notifications.webhook_url and notifications.webhook_format"


def _is_temporary(refused: Mapping[str, tuple[int, bytes]]) -> bool:
    """Whether any reply is 4xx, which asks for another attempt (RFC 5321, 4.2.1)."""
    return any(code // 100 == 4 for code, _ in refused.values())


def _recipients_error(who: str, refused: Mapping[str, tuple[int, bytes]]) -> RecipientsRefusedError:
    """Permanent refusals stay pending beside temporary ones, so that the last attempt still reports them."""
    listed = ", ".join(f"{address} (SMTP {code})" for address, (code, _) in refused.items())
    if _is_temporary(refused):
        advice = "wait for another attempt, or check the server's log; the other recipients got the mail"
        return RecipientsRefusedError(f"{who} has not yet accepted the recipient {listed}", advice, tuple(refused))
    advice = "correct notifications.mail_to; the other recipients got the mail"
    return RecipientsRefusedError(f"{who} refuses the recipient {listed}", advice)


def _mail_error(who: str, error: smtplib.SMTPException) -> DeliveryError:
    code = f" (SMTP {error.smtp_code})" if isinstance(error, smtplib.SMTPResponseException) else ""
    match error:
        case smtplib.SMTPAuthenticationError():
            cause, settings = "rejects the login", "mail_user and mail_password_file"
        case smtplib.SMTPNotSupportedError():
            cause, settings = f"does not offer {'AUTH' if 'AUTH' in str(error) else 'STARTTLS'}", "mail_security"
            settings += ", mail_port and mail_user"
        case smtplib.SMTPSenderRefused():
            cause, settings = "refuses the sender", "mail_from and mail_user"
        case smtplib.SMTPRecipientsRefused() if _is_temporary(error.recipients):
            return DeliveryError(f"{who} defers the mail", "wait for another attempt, or check the server's log")
        case smtplib.SMTPRecipientsRefused():
            cause, settings = "refuses all recipients", "mail_to and mail_user"
        case smtplib.SMTPDataError():
            cause, settings = "refuses the message", "mail_from, and the server's log"
        case _:
            cause, settings = "did not complete the SMTP dialogue", "mail_port, mail_security and mail_user"
    return DeliveryError(f"{who} {cause}{code}", f"check notifications.{settings}")
