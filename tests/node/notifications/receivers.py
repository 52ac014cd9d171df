"""A webhook and a mail server on the loopback interface."""

import base64
import datetime
import email.policy
import ipaddress
import json
import ssl
from contextlib import asynccontextmanager, suppress
from functools import partial
from types import SimpleNamespace

import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


def certificate(folder):
    """A server's TLS context for 127.0.0.1 and hook.test, and the file of its self-signed certificate."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "test")])
    hosts = [x509.IPAddress(ipaddress.ip_address("127.0.0.1")), x509.DNSName("hook.test")]
    day = datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    signed = builder.add_extension(x509.SubjectAlternativeName(hosts), False).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    (folder / "ca.pem").write_bytes(signed.public_bytes(pem))
    plain = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (folder / "key.pem").write_bytes(plain)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "ca.pem", folder / "key.pem")
    return context, str(folder / "ca.pem")


async def read_until(stream, end):
    data = b""
    while not data.endswith(end):
        if not (byte := await stream.receive_some(1)):
            raise trio.BrokenResourceError
        data += byte
    return data


@asynccontextmanager
async def listening(handle, **state):
    server = SimpleNamespace(received=[], **state)

    async def guarded(stream):
        with suppress(trio.BrokenResourceError):
            await handle(server, stream)

    async with trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, guarded, 0, host="127.0.0.1"))
        server.port = listener.socket.getsockname()[1]
        yield server
        nursery.cancel_scope.cancel()


def webhook(tls=None, status=204, *, is_tunnelled=False):
    """`received` has the bodies that it took. With `is_tunnelled` it first plays the proxy. Status 0 never answers."""

    async def handle(server, stream):
        if is_tunnelled:
            server.heads.append(await read_until(stream, b"\r\n\r\n"))
            await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
        stream = trio.SSLStream(stream, tls, server_side=True) if tls else stream
        head, body = await read_until(stream, b"\r\n\r\n"), b""
        while len(body) < int(head.split(b"Content-Length: ")[1].split()[0]):
            body += await stream.receive_some()
        server.heads.append(head)
        if not server.status:
            await trio.sleep_forever()
        if server.status == 204:
            server.received.append(json.loads(body))
        await stream.send_all(b"HTTP/1.1 %d %s\r\nContent-Length: 0\r\n\r\n" % (server.status, head.split()[1]))

    return listening(handle, status=status, heads=[])


def mail_server(tls=None, *, is_implicit=False):
    """Takes the password "right-password", and refuses recipients called nobody. Defers the addresses in `deferred`."""

    async def handle(server, stream):
        stream = trio.SSLStream(stream, tls, server_side=True) if is_implicit else stream
        await stream.send_all(b"220 test\r\n")
        while (line := await read_until(stream, b"\r\n")).upper() != b"QUIT\r\n":
            verb, answer = line.split()[0].upper(), b"250 ok"
            if verb == b"EHLO":
                answer = b"250-test\r\n" + (b"250-STARTTLS\r\n" if tls else b"") + b"250 AUTH PLAIN"
            elif verb == b"AUTH":
                server.logins.append(login := base64.b64decode(line.split()[2]))
                answer = b"235 ok" if login.endswith(b"\0right-password") else b"535 " + login
            elif verb == b"RCPT" and b"nobody" in line:
                answer = b"550 unknown"
            elif verb == b"RCPT":
                address = line.decode().partition("<")[2].partition(">")[0]
                if address in server.deferred:
                    answer = b"450 try again later"
                else:
                    server.accepted.append(address)
            elif verb == b"STARTTLS":
                answer = b"220 go on"
            elif verb == b"DATA":
                await stream.send_all(b"354 go on\r\n")
                content = (await read_until(stream, b"\r\n.\r\n"))[:-3]
                server.received.append(email.message_from_bytes(content, policy=email.policy.default))
            await stream.send_all(answer + b"\r\n")
            stream = trio.SSLStream(stream, tls, server_side=True) if verb == b"STARTTLS" else stream

    return listening(handle, logins=[], deferred=set(), accepted=[])
