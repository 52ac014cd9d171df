"""Asking a running node: JSON-RPC over HTTP or HTTPS, and the files of models."""

import ssl
from typing import Any, Self

import httpx

from bflnode.fl.tensors.weights import MAX_FILE_SIZE
from bflnode.node.formatting import without_password

from .chain_types import Snapshot
from .errors import InspectionError, RpcError, UnreachableError
from .methods import Questions
from .task_kinds import complete_answer

TIMEOUT_S = 10.0
"""A node that is busy with a large block answers within a second; one that takes longer is stuck."""

CONNECT_TIMEOUT_S = 3.0

MAX_SHOWN = 500
"""Characters that a message repeats of an answer."""


def _http(url: str, timeout: httpx.Timeout, token: str | None = None) -> httpx.Client:
    # For plain HTTP, a context that trusts nobody spares the 60 ms that loading the system's certificates takes.
    is_tls = url.lower().startswith("https:")
    context = ssl.create_default_context() if is_tls else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Loopback traffic must not go through a proxy that the environment names.
    headers = {} if token is None else {"authorization": f"Bearer {token}"}
    return httpx.Client(timeout=timeout, verify=context, trust_env=False, headers=headers)


def _unreachable(url: str, error: Exception, advice: str) -> UnreachableError:
    if "CERTIFICATE_VERIFY_FAILED" in str(error):
        advice = "use the host name in its certificate, and set SSL_CERT_FILE if a private authority issued it"
    shown = without_password(url)
    if isinstance(error, httpx.InvalidURL):  # its message may quote a part of the password as the port
        return UnreachableError(f"{shown} is not a valid URL: check the port, and percent-encode a password")
    return UnreachableError(f"the node at {shown} cannot be reached ({error}): {advice}")


def _with_final_slash(response: httpx.Response) -> str | None:
    """The URL to use if a reverse proxy redirects `/prefix` to `/prefix/`. No other redirect is followed."""
    path = f"{response.url.path}/"
    is_wanted = response.next_request is not None and response.next_request.url.path == path
    return str(response.url.copy_with(path=path)) if is_wanted and not path.endswith(("//", "/model/")) else None


def fetch_model(url: str, **choice: Any) -> bytes:
    """The file of a model from a node, which says how to use it.

    Args:
        url: of the node's RPC; `/model` and what follows it may be left out.
        choice: parameters of the method `model`, besides those in the URL.

    Raises:
        UnreachableError: no node answers there.
        InspectionError: it has no such model.
    """
    shown = without_password(url)
    try:
        wanted = httpx.URL(url).copy_merge_params({name: value for name, value in choice.items() if value is not None})
    except httpx.InvalidURL as error:
        raise _unreachable(url, error, "") from None
    if wanted.path.endswith("/") or (choice and not wanted.path.endswith("/model")):
        wanted = wanted.copy_with(path=f"{wanted.path.rstrip('/')}/model")
    content = bytearray()
    try:
        with (
            _http(url, httpx.Timeout(TIMEOUT_S, connect=CONNECT_TIMEOUT_S)) as http,
            http.stream("GET", wanted) as response,
        ):
            for piece in response.iter_bytes():
                content += piece
                if len(content) > MAX_FILE_SIZE:
                    raise UnreachableError(f"{shown} sent more than the maximum model size: is that a bflnode?")
    except (httpx.HTTPError, httpx.InvalidURL) as error:
        raise _unreachable(url, error, "check that it is running") from error
    if (corrected := _with_final_slash(response)) is not None:
        return fetch_model(corrected)
    if response.status_code != httpx.codes.OK:
        said = content[:MAX_SHOWN].decode(errors="replace").strip()
        if response.status_code in (httpx.codes.BAD_REQUEST, httpx.codes.NOT_FOUND) and said:
            raise InspectionError(said)
        raise UnreachableError(f"{shown} answers {response.status_code} ({said}): is that a bflnode?")
    return bytes(content)


class RpcClient(Questions):
    """A connection to one node."""

    def __init__(self, url: str, token: str | None = None) -> None:
        """Prepare to ask the node at `url`, with its home's token to change it from afar; nothing is sent yet."""
        self._url = url
        self._http = _http(url, httpx.Timeout(TIMEOUT_S, connect=CONNECT_TIMEOUT_S), token)

    def call(self, method: str, *, timeout_s: float | None = TIMEOUT_S, **params: Any) -> Any:
        """Ask a method. The answer of an older node gets the keys of `task_kinds.complete_answer`.

        Args:
            method: its name.
            timeout_s: longest wait for the answer; None waits as long as the node works on it.
            params: by name.

        Raises:
            UnreachableError: no answer.
            RpcError: the answer is an error.
        """
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        timeout = httpx.Timeout(timeout_s, connect=CONNECT_TIMEOUT_S)
        try:
            response = self._http.post(self._url, json=request, timeout=timeout)
            if (corrected := _with_final_slash(response)) is not None:
                self._url = corrected
                response = self._http.post(self._url, json=request, timeout=timeout)
            answer = response.json() if response.status_code == httpx.codes.OK else None
        except httpx.TimeoutException as error:
            raise UnreachableError(
                f"the node at {without_password(self._url)} did not answer in time: it may be busy, look at its log"
            ) from error
        except (httpx.HTTPError, httpx.InvalidURL, ValueError, RecursionError) as error:
            raise _unreachable(self._url, error, "check that it is running with `bflnode status`") from error
        match answer:
            case {"error": {"code": int(code), "message": str(message), **details}}:
                raise RpcError(code, message, details.get("data"))
            case {"result": result}:
                return complete_answer(method, result)
        text = response.text.strip()[:200]
        raise UnreachableError(
            f"{without_password(self._url)} answers {response.status_code} ({text}): is that a bflnode?"
        )

    def create_snapshot(self) -> Snapshot:
        """Have the node make one, however long it takes."""
        answer: Snapshot = self.call("create_snapshot", timeout_s=None)
        return answer

    def close(self) -> None:
        """Close the connection."""
        self._http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
