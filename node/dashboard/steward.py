"""The routes of the steward's pages. The server lets only logged-in users reach them.

    /steward                  the inbox: what needs attention
    /steward/tasks/T          a task's review, and later its result and downloads
    /steward/datasets         policies, budgets, and the confirmation of labels
    /steward/withdraw         withdrawal of people: a preview, then a confirmation
    /steward/decisions[/K]    the members' pending decisions
    /steward/audit            the audit report

A GET changes nothing. A POST needs the token of a form that this user was given for this path.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar
from urllib.parse import quote

import trio
from starlette.requests import Request
from starlette.responses import Response

from bflnode.consensus.codec.rejection import Rejection
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.node.api.errors import InspectionError, ParameterError
from bflnode.node.api.methods import NodeApi
from bflnode.node.config.home import Home, HomeError
from bflnode.node.keys.signer_messages import SignerError
from bflnode.node.membership.decisions.pending import decision_key
from bflnode.node.owner import descriptions
from bflnode.node.privacy.actors import acting_as
from bflnode.node.privacy.datasets.withdrawing import plan_json
from bflnode.node.queries.awaiting_owner import INBOX_PATH, decision_path, task_path
from bflnode.storage.errors import StorageError

from .advice import page_advice
from .forms import USER, Fields, FormError, Forms, User, read_fields
from .public_pages import HEADERS, Call, Pages, redirect
from .steward_actions import StewardActions
from .steward_views import LISTED, Content, StewardViews

Handler = Callable[[Request], Awaitable[Response]]

Answer = TypeVar("Answer")

THREADS = 2
"""Requests that read datasets or wait for a block at the same time."""

MAX_NOTICES = 64

WITHDRAW, DECISIONS = f"{INBOX_PATH}/withdraw", f"{INBOX_PATH}/decisions"

_MISSING = (InspectionError, ParameterError)
_REFUSED = (HomeError, DatasetError, UnknownArchitecture, Rejection, StorageError, SignerError)


class _ThreadReader(NodeApi):
    """Asks the node from a worker thread, as a command asks it over RPC."""

    def __init__(self, call: Call) -> None:
        self._call = call

    def call(self, method: str, **params: Any) -> Any:
        """The node's answer."""
        return trio.from_thread.run(self._call, method, params)


class StewardPages:
    """The steward's pages of one node."""

    def __init__(self, pages: Pages, call: Call, home: Home) -> None:
        self._pages, self._forms, self._threads = pages, Forms(), trio.CapacityLimiter(THREADS)
        self._views, self._actions = StewardViews(home, _ThreadReader(call)), StewardActions(home, _ThreadReader(call))
        self._notices: dict[tuple[User, str], Content] = {}

    def routes(self) -> list[tuple[str, str, Handler]]:
        """The method, path and handler of each route."""
        views, actions, task, decision = self._views, self._actions, task_path("{task}"), decision_path("{key}")
        pages: dict[str, Handler] = {
            INBOX_PATH: partial(self._show, "inbox", views.inbox),
            task: self._task,
            f"{task}/results.zip": partial(self._download, views.analysis_archive),
            f"{task}/model": self._model,
            f"{task}/model-in-service": partial(self._download, views.served_model),
            f"{task}/proof": self._proof,
            f"{INBOX_PATH}/datasets": partial(self._show, "datasets", views.datasets),
            WITHDRAW: partial(self._show, "withdraw", views.withdrawals),
            DECISIONS: partial(self._show, "decisions", views.decisions),
            decision: self._decision,
            f"{decision}/file": partial(self._download, views.decision_copy),
            f"{INBOX_PATH}/audit": partial(self._show, "audit", views.audit_page),
            f"{INBOX_PATH}/audit/report.json": partial(self._download, views.audit_file),
        }
        forms: dict[str, Handler] = {
            f"{task}/approve": partial(self._act, actions.approve),
            f"{task}/reject": partial(self._act, actions.reject),
            f"{INBOX_PATH}/datasets/confirm-labels": partial(self._act, actions.confirm_labels),
            f"{INBOX_PATH}/datasets/undo-labels": partial(self._act, actions.undo_labels),
            WITHDRAW: self._preview_withdrawal,
            f"{WITHDRAW}/confirm": partial(self._act, actions.withdraw),
            DECISIONS: self._add_decision,
            f"{decision}/sign": partial(self._act, actions.sign),
            f"{decision}/apply": partial(self._act, actions.apply, done=DECISIONS),
            f"{decision}/discard": partial(self._act, actions.discard, done=DECISIONS),
        }
        return [
            (method, path, partial(self._explaining, handler))
            for method, handlers in (("GET", pages), ("POST", forms))
            for path, handler in handlers.items()
        ]

    async def first_page(self) -> str:
        """The page that a login opens: the overview, unless the inbox has an item or a fault to explain."""
        try:
            inbox = await trio.to_thread.run_sync(self._views.inbox, limiter=self._threads)
        except (*_MISSING, *_REFUSED):
            return INBOX_PATH
        return INBOX_PATH if inbox["count"] else "/"

    async def _explaining(self, handler: Handler, request: Request) -> Response:
        try:
            return await handler(request)
        except (FormError, *_MISSING, *_REFUSED) as error:
            is_missing = isinstance(error, _MISSING)
            content = {"fault": str(error), "is_missing": is_missing}
            return await self._render("refused", request, content, 404 if is_missing else 409)

    async def _run(self, request: Request, work: Callable[..., Answer], *arguments: object) -> Answer:
        with acting_as(request.scope[USER].actor):
            return await trio.to_thread.run_sync(work, *arguments, limiter=self._threads)

    async def _render(self, name: str, request: Request, content: Content, status: int = 200) -> Response:
        user = request.scope[USER]
        shared: Content = {"form_token": partial(self._forms.issue, user), "texts": descriptions, "most": LISTED}
        shared |= {"advice": page_advice, "is_steward_page": True}
        notice = self._notices.pop((user, request.scope["path"]), {})
        return await self._pages.render(f"steward_{name}.html", request, {**shared, **notice, **content}, status)

    def _go_on(self, request: Request, path: str, query: str = "", **notice: str) -> Response:
        """Redirect to a page that shows a `notice` or an `error` once, so that no text travels in a URL."""
        self._notices[request.scope[USER], path] = notice
        self._notices = dict(list(self._notices.items())[-MAX_NOTICES:])
        return redirect(request, path + query)

    async def _submitted(self, request: Request) -> tuple[Any, Fields]:
        fields = await read_fields(request)
        return self._forms.redeem(request.scope[USER], request.scope["path"], fields.get("token", "")), fields

    async def _show(self, name: str, view: Callable[[], Content], request: Request) -> Response:
        return await self._render(name, request, await self._run(request, view))

    async def _task(self, request: Request) -> Response:
        query = request.query_params
        view = partial(
            self._views.task, request.path_params["task"], query.get("data", ""), is_reopened="data" in query
        )
        return await self._show("task", view, request)

    async def _decision(self, request: Request) -> Response:
        return await self._show("decision", partial(self._views.decision, request.path_params["key"]), request)

    async def _act(self, action: Callable[[Any, Fields], str], request: Request, done: str = "") -> Response:
        shown, fields = await self._submitted(request)
        page = request.scope["path"].rpartition("/")[0]
        try:
            return self._go_on(request, done or page, notice=await self._run(request, action, shown, fields))
        except _REFUSED as error:
            dataset = getattr(shown, "dataset", "")
            return self._go_on(request, page, f"?data={quote(dataset)}" if dataset else "", error=str(error))

    async def _preview_withdrawal(self, request: Request) -> Response:
        _, fields = await self._submitted(request)
        try:
            plan = await self._run(request, self._actions.plan_withdrawal, fields)
        except _REFUSED as error:
            content = {**await self._run(request, self._views.withdrawals), "error": str(error), "entered": fields}
            return await self._render("withdraw", request, content, 400)
        has_work = bool(plan.after != plan.before or plan.removals)
        content = {"plan": plan if has_work else None, "lines": descriptions.withdrawal_consequences(plan_json(plan))}
        return await self._render("withdrawal", request, content)

    async def _add_decision(self, request: Request) -> Response:
        _, fields = await self._submitted(request)
        try:
            file = await self._run(request, self._actions.add_decision, fields)
        except _REFUSED as error:
            return self._go_on(request, DECISIONS, error=str(error))
        return self._go_on(request, decision_path(decision_key(file)), notice="The file was added.")

    async def _download(self, view: Callable[..., tuple[str, bytes]], request: Request) -> Response:
        name, content = await self._run(request, view, *request.path_params.values())
        return Response(content, headers=_attachment(name), media_type="application/octet-stream")

    async def _proof(self, request: Request) -> Response:
        number, cluster = (request.query_params.get(key, "") for key in ("round", "cluster"))
        return await self._download(partial(self._views.proof, number=number, cluster=cluster), request)

    async def _model(self, request: Request) -> Response:
        number, cluster = (request.query_params.get(key, "") for key in ("round", "cluster"))
        return await self._download(partial(self._views.model, number=number, cluster=cluster), request)


def _attachment(name: str) -> dict[str, str]:
    return {**HEADERS, "content-disposition": f"attachment; filename*=UTF-8''{quote(name)}"}
