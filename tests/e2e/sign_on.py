"""The real nginx and oauth2-proxy with the manual's settings, and a minimal OpenID Connect provider."""

import base64
import json
import re
import secrets
import shutil
import socket
import subprocess
import time
import tomllib
import uuid
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from bflnode.node.config.settings import change_settings, load_configuration
from tests.contrib.test_nginx import CHECKOUT, NGINX
from tests.e2e.network import eventually

SECRET = "0123456789abcdef" * 2
STEWARD = "ada@example.org"

needs_oauth2_proxy = pytest.mark.skipif(not shutil.which("oauth2-proxy"), reason="oauth2-proxy is not installed")


def manual_block(first_line):
    section = (CHECKOUT / "docs/how-to/steward.md").read_text().partition("## Single sign-on")[2]
    return re.search(rf"(?ms)^{re.escape(first_line)}$.*?(?=^```)", section)[0]


def base64url(content):
    return base64.urlsafe_b64encode(content).rstrip(b"=").decode()


class Provider(ThreadingHTTPServer):
    """Signs everybody on at once, as `email` with `groups` random groups."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), ProviderHandler)
        self.issuer = f"http://127.0.0.1:{self.server_port}"
        self.key = rsa.generate_private_key(65537, 2048)
        self.email, self.groups, self.sign_ons = STEWARD, 0, 0

    def discovery(self):
        paths = {"issuer": "", "authorization_endpoint": "/authorize", "token_endpoint": "/token", "jwks_uri": "/keys"}
        return {name: self.issuer + path for name, path in paths.items()}

    def key_set(self):
        numbers = self.key.public_key().public_numbers()
        return {
            "keys": [{"kty": "RSA", "n": base64url(numbers.n.to_bytes(256)), "e": base64url(numbers.e.to_bytes(3))}]
        }

    def tokens(self):
        claims = {"iss": self.issuer, "aud": "bflnode", "exp": int(time.time()) + 600, "sub": "opaque-4711"}
        claims |= {"email": self.email, "groups": [str(uuid.uuid4()) for _ in range(self.groups)]}
        header = base64url(b'{"alg": "RS256"}')
        signed = f"{header}.{base64url(json.dumps(claims).encode())}"
        signature = self.key.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256())
        return {
            "id_token": f"{signed}.{base64url(signature)}",
            "access_token": secrets.token_hex(),
            "refresh_token": secrets.token_hex(),
            "token_type": "Bearer",
            "expires_in": 600,
        }


class ProviderHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        if url.path != "/authorize":
            self.answer(self.server.key_set() if url.path == "/keys" else self.server.discovery())
            return
        query = dict(parse_qsl(url.query))
        self.server.sign_ons += 1
        self.send_response(302)
        self.send_header("location", f"{query['redirect_uri']}?{urlencode({'state': query['state'], 'code': 1})}")
        self.end_headers()

    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        self.answer(self.server.tokens())

    def answer(self, document):
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())

    def log_message(self, *_):
        """Say nothing."""


@contextmanager
def serving(server):
    with server:
        Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def configure_node(home, port, sign_on_port):
    """Give a node the manual's settings, and return the nginx server that leads to it."""
    settings = tomllib.loads(manual_block("[dashboard]"))
    (home.root / settings["dashboard"]["proxy_secret_file"]).write_text(SECRET)
    change_settings(home, settings)
    return proxied(home, "bflnode-sso.conf", port, sign_on_port)


@contextmanager
def oauth2_proxy(folder, port, sign_on_port, *options):
    """Run it with the manual's file, in which only addresses and secrets are replaced. Yields its provider."""
    with serving(Provider()) as provider:
        text = manual_block("# oauth2-proxy.cfg").replace(":4180", f":{sign_on_port}").replace("REPLACE-ME", SECRET)
        text = text.replace("https://login.example.org", provider.issuer)
        (folder / "oauth2-proxy.cfg").write_text(text.replace("node.example.org", f"localhost:{port}"))
        with subprocess.Popen(["oauth2-proxy", "--config", "oauth2-proxy.cfg", *options], cwd=folder) as process:
            try:
                eventually("oauth2-proxy listens", lambda: is_listening(sign_on_port) or process.poll() is not None)
                assert process.poll() is None
                yield provider
            finally:
                process.kill()


def proxied(home, file, port, sign_on_port=0):
    """Set a node's public URL, and return the nginx server that leads to it."""
    change_settings(home, {"dashboard": {"public_url": f"https://localhost:{port}/bflnode"}})
    text = (CHECKOUT / "contrib/nginx" / file).read_text().replace("listen 443", f"listen 127.0.0.1:{port}")
    text = text.replace(":26657", f":{load_configuration(home).rpc.port}").replace(":4180", f":{sign_on_port}")
    return text.replace("/etc/bflnode/", "").replace("REPLACE-ME", SECRET)


@contextmanager
def nginx(folder, servers):
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost"
    subprocess.run(
        f"{request} -keyout key.pem -out certificate.pem".split(), cwd=folder, check=True, capture_output=True
    )
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(
        f"daemon off; master_process off; pid nginx.pid; events {{}}\nhttp {{ access_log off; {paths}\n{servers} }}"
    )
    with subprocess.Popen([str(NGINX), "-e", "stderr", "-p", folder, "-c", "nginx.conf"]) as process:
        try:
            eventually("nginx listens", lambda: (folder / "nginx.pid").exists() or process.poll() is not None)
            yield
        finally:
            process.kill()
