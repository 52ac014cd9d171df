"""The dashboard's read-only pages, which need no script and no external resource. `steward` has the others.

    /                   the node's health and current activity
    /me                 this node's gain from taking part
    /rounds/N?task=T    a learning round: who was left out and why
    /tasks, /tasks/T    a task's metric, model, clusters, packing queue, pay and rounds
    /tasks/T/files/F    a table or a figure of an analysis
    /members, /accounts/A, /blocks/H, /tx/T    the records, linked with each other
    /search?q=…         leads to any of these by id, number or name

Templates name each value that they show, so keys, samples, paths and peers' addresses never reach a page.
"""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote

from jinja2 import DictLoader, Environment, StrictUndefined
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from bflnode.node.api import member_types
from bflnode.node.api.bars import bars_text
from bflnode.node.api.chain_types import QUEUE_ROLES
from bflnode.node.api.errors import ForbiddenError, InspectionError, ParameterError
from bflnode.node.api.learning_types import OPEN, JournalEntry, Task, TaskLine
from bflnode.node.api.methods import NodeApi
from bflnode.node.api.named_metrics import (
    format_metric,
    has_baseline_metrics,
    has_custom_metrics,
    metric_names,
    stage_metrics,
    stage_values,
)
from bflnode.node.api.private_findings import private_finding_texts
from bflnode.node.api.selection_types import selection_facts
from bflnode.node.api.site_model_types import Verdict
from bflnode.node.api.statement import Statement, legend_text, sorted_sites, statement_table
from bflnode.node.api.wait_types import download_text, phase_text, wait_texts
from bflnode.node.config.account_labels import account_label, with_names
from bflnode.node.reports import analysis_files, comparison_text, site_model_text
from bflnode.node.reports.cluster_text import EXACT_CLIENTS, centroid_facts, evidence_facts, matrices
from bflnode.node.reports.comparison_text import verdict_headline
from bflnode.node.reports.sections import report_sections
from bflnode.storage.task_archives import MissingArchiveError

from . import contribution, formatting
from .calibration import calibration_plot
from .chart import chart, loss_chart, pooled_chart
from .curves import CurveSections
from .forms import USER
from .links import linked_content
from .mechanisms import member_marks
from .round_search import SEARCHED_ROUNDS, round_with_hash

Call = Callable[[str, dict[str, Any]], Awaitable[Any]]
"""Asks the node by a method's name, as JSON-RPC does."""

Answer = TypeVar("Answer")

Context = Mapping[str, Any]

HERE = Path(__file__).parent

HEADERS = {
    "content-security-policy": (
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-store",
}

FILES = {"page.css": "text/css", "page.js": "text/javascript"}

FOLDERS = re.compile(r"(?<![^\s'\"(])/(?:[^/:;,'\"\n]+/)+")
"""Of an absolute path in a text."""

LISTED = 25
"""Blocks, rounds or scored tasks on a page: a round of 64 clients takes 2 ms to read."""

MEASURED_ROUNDS = 200
"""The latest rounds of a chart, all of which it shows. Of earlier ones it has a sample."""

STATEMENT_REQUESTS = 4
"""Requests for one page's pay statement: enough for 2,000 rounds that the node has not added up before."""

FEATURED_CANDIDATES = 3
"""Recent tasks in which the first page looks for a chart."""

SHOWN_CHARTS = 4
"""Metrics of a recipe that get a chart; the table has all of them."""

SHOWN_TASKS = 10

SHOWN_ROUNDS = 10
"""On pages that lead to the list of all."""

MAX_DIGITS = 16
"""Of a number in an address."""

LARGEST_MAP = 64
"""Clients whose similarities are drawn."""


class _Asked(NodeApi):
    """What a question asks, instead of its answer."""

    def call(self, method: str, **params: Any) -> Any:
        """The method and its parameters."""
        return method, params


class Pages:
    """The pages of one node."""

    def __init__(
        self, call: Call, accounts: Callable[[], Mapping[str, str]] = dict, *, is_anonymous: bool = False
    ) -> None:
        """Pages of who answers `call`, with the accounts that have names. `is_anonymous` pages lack local metrics."""
        self._call = call
        self._accounts = accounts
        self._curves = CurveSections()
        self._templates = Environment(
            # Read now: an upgrade may replace the files while the node runs.
            loader=DictLoader({path.name: path.read_text("utf-8") for path in (HERE / "templates").glob("*.html")}),
            autoescape=True,
            undefined=StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        self._templates.filters |= {**formatting.FILTERS, "said": self._said}
        self._templates.globals.update(
            has_baseline_metrics=has_baseline_metrics, private_finding_texts=private_finding_texts
        )
        self._templates.globals.update(contribution=contribution, stage_values=stage_values, queue_roles=QUEUE_ROLES)
        self._templates.globals.update(
            selection_facts=selection_facts, pooled_chart=pooled_chart, format_metric=format_metric
        )
        self._templates.globals.update(comparison_text=comparison_text, calibration_plot=calibration_plot)
        self._templates.globals.update(
            site_model_text=site_model_text, member_text=member_types, name_of=self._name, wait_texts=wait_texts
        )
        self._templates.globals.update(download_text=download_text, phase_text=phase_text, headline=verdict_headline)
        self._templates.globals.update(report_sections=report_sections, table_files=analysis_files.table_files)
        self._templates.globals.update(
            statement_table=statement_table, sorted_sites=sorted_sites, pay_legend=legend_text
        )
        self._templates.globals.update(evidence_facts=evidence_facts, centroid_facts=centroid_facts)
        self._templates.globals.update(is_anonymous=is_anonymous, open_statuses=OPEN, scored_tasks=LISTED)
        self._templates.globals.update(exact_clients=EXACT_CLIENTS, bars_text=bars_text, loss_chart=loss_chart)
        self._pages: dict[str, Callable[[Request], Awaitable[Context]]] = {
            "/": self._home,
            "/me": self._me,
            "/rounds": self._rounds,
            "/rounds/{number}": self._round,
            "/tasks": self._tasks,
            "/tasks/{task}": self._task,
            "/members": self._members,
            "/validators": self._members,
            "/accounts/{account}": self._account,
            "/blocks": self._blocks,
            "/blocks/{block}": self._block,
            "/tx/{transaction}": self._transaction,
        }

    def routes(self) -> dict[str, Callable[[Request], Awaitable[Response]]]:
        """What answers each path."""
        answers = {path: self._answering(path, context) for path, context in self._pages.items()}
        answers |= {f"{path}/": _without_trailing_slash for path in self._pages if path != "/"}
        answers["/tasks/{task}/files/{name}"] = self._download
        return {**answers, "/search": self._search, **{f"/{name}": self._file(name) for name in FILES}}

    def _answering(
        self, path: str, context: Callable[[Request], Awaitable[Context]]
    ) -> Callable[[Request], Awaitable[Response]]:
        name = path.split("/{")[0].strip("/") or "home"
        template = f"{name.removesuffix('s') if '{' in path else name}.html"

        async def answer(request: Request) -> Response:
            try:
                return await self.render(template, request, await context(request))
            except (InspectionError, ParameterError) as error:
                return await self.render("missing.html", request, {"fault": str(error)}, status=404)
            except MissingArchiveError as error:
                return await self.render(
                    "missing.html", request, {"fault": f"{error.cause}. {error.remedy}"}, status=404
                )

        return answer

    async def render(self, template: str, request: Request, context: Context, status: int = 200) -> Response:
        """A template as a page, with the node's name and the navigation."""
        now = context["status"] if "status" in context else await self._ask(NodeApi.status)
        user = request.scope.get(USER)
        frame: dict[str, Any] = {
            "own": now["account"],
            "path": request.scope["path"],
            "root": _root(request),
        }
        frame |= {"user": user.name if user else "", "has_session": bool(user and user.session)}
        frame["has_login"] = USER in request.scope
        values = {**frame, "task": "", **context, "status": await self._with_task_numbers(now)}
        page = self._templates.get_template(template).render(values)
        # Under no-referrer, a browser sends a form with `Origin: null`.
        headers = HEADERS | {"referrer-policy": "same-origin"} if user or template == "login.html" else HEADERS
        return Response(page, status, headers, "text/html; charset=utf-8")

    async def _with_task_numbers(self, status: Context) -> Context:
        """The status, whose pending tasks have their numbers for their titles."""
        if not (pending := status.get("pending_tasks")):
            return status
        numbers = {task["id"]: task["number"] for task in await self._ask(lambda node: node.tasks(LISTED))}
        if any(one["task"] not in numbers for one in pending):  # an old task has just ended
            numbers = {task["id"]: task["number"] for task in await self._ask(NodeApi.tasks)}
        return {**status, "pending_tasks": [{**one, "task_number": numbers[one["task"]]} for one in pending]}

    async def refuse_foreign(self, request: Request, fault: str) -> Response:
        """The answer to a form that did not come from this dashboard."""
        advice = (
            "Nothing was changed. Open the dashboard and use its own form. If you did, have the node's operator set "
            "`dashboard.public_url` to the address in your browser"
        )
        return await self.render(
            "steward_refused.html", request, {"fault": f"{fault}. {advice}", "is_missing": False}, 403
        )

    def _account_called(self, name: str) -> str:
        """The account with a name; else what was given, which may be its digits."""
        return self._accounts().get(name, name)

    def _name(self, account: str) -> str:
        return account_label(account, self._accounts())

    def _said(self, text: str) -> str:
        """What the node says, for everybody: accounts by their names, files without their folders."""
        return FOLDERS.sub("", with_names(text, self._accounts()))

    def _file(self, name: str) -> Callable[[Request], Awaitable[Response]]:
        content = (HERE / name).read_bytes()

        async def answer(_: Request) -> Response:
            return Response(content, headers=HEADERS, media_type=FILES[name])

        return answer

    async def _ask(self, question: Callable[[NodeApi], Answer]) -> Answer:
        """What the node says to a question, such as `lambda node: node.round(3)`."""
        asked: Any = question(_Asked())
        answer: Answer = await self._call(*asked)
        return answer

    async def _maybe(self, question: Callable[[NodeApi], Answer]) -> Answer | None:
        """An answer, or None where there is none yet, or none without a login."""
        try:
            return await self._ask(question)
        except ForbiddenError, InspectionError, ParameterError, MissingArchiveError:
            return None

    async def _home(self, _: Request) -> Context:
        tasks = await self._ask(lambda node: node.tasks(LISTED))
        recent = sorted(tasks, key=lambda task: (task["status"] not in OPEN, -task["number"]))[:SHOWN_TASKS]
        found = await self._featured(tasks)
        return {
            "roster": await self._ask(NodeApi.members),
            "health": await self._ask(NodeApi.health),
            "recent": recent,
            "has_more": len(tasks) > len(recent),
            "scores": await self._scores(recent),
            **({"found": None, **await self._measured(None)} if found is None else await self._overview(found)),
        }

    async def _featured(self, tasks: Sequence[TaskLine]) -> Task | None:
        """The current task; while that has just begun, a recent one with a chart, or else with a settled round."""
        current = await self._maybe(NodeApi.task)
        if current is None or not current["has_model"]:
            return current
        others = [task for task in tasks if task["id"] != current["id"] and task["has_model"] and task["round"] > 1]
        candidates: list[TaskLine] = [current, *sorted(others, key=lambda task: -task["number"])[:FEATURED_CANDIDATES]]
        chosen = next((task for task in candidates if task["round"] > 1 or task["status"] == "done"), current)
        chosen = await self._first_with_chart(candidates) or chosen
        return current if chosen is current else await self._maybe(lambda node: node.task(chosen["id"])) or current

    async def _first_with_chart(self, tasks: Sequence[TaskLine]) -> TaskLine | None:
        for task in tasks:
            if sum(bool(stage_metrics(entry, "post")) for entry in await self._journal(task, SHOWN_ROUNDS)) > 1:
                return task
        return None

    async def _overview(self, found: Task, before: int | None = None) -> Context:
        """A task's metrics at this node, its pictures and its last rounds."""
        task = found["id"]
        timeline = await self._maybe(lambda node: node.timeline(task, before))
        statement = await self._statement(task)
        barred = {bar["account"] for bar in found["attendance"].get("barred", ())}
        return {
            "found": found,
            "task": task,
            "rounds": (await self._maybe(lambda node: node.rounds(task, count=SHOWN_ROUNDS)) or [])[::-1],
            "timeline": timeline,
            "statement": statement,
            "members": {} if timeline is None else member_marks(timeline, self._name, barred),
            "queue": await self._maybe(lambda node: node.queue(task)),
            **await self._measured(found),
        }

    async def _statement(self, task: str) -> Statement | None:
        """None if a long task needs further requests, which the page's next refresh makes."""
        for _ in range(STATEMENT_REQUESTS):
            if found := await self._maybe(lambda node: node.statement(task)):
                return found
        return None

    async def _journal(self, task: TaskLine, count: int) -> list[JournalEntry]:
        return await self._maybe(lambda node: node.journal(count, task["id"])) or []

    async def _history(self, task: TaskLine) -> tuple[list[JournalEntry], list[JournalEntry]]:
        """A task's latest journal entries, and the same preceded by a sample of the earlier ones."""
        journal = await self._journal(task, MEASURED_ROUNDS)
        if not journal or journal[0]["number"] == 1:
            return journal, journal
        sample = await self._ask(lambda node: node.learning_curve(task["id"]))
        return journal, [*(entry for entry in sample if entry["number"] < journal[0]["number"]), *journal]

    async def _scores(self, tasks: Sequence[TaskLine]) -> dict[str, str]:
        """Each task's metric at this node, or else its pooled one. Only the latest tasks get this node's."""
        scores = {task["id"]: task.get("best_label", "") for task in tasks}
        for task in sorted(tasks, key=lambda task: -task["number"])[:LISTED]:
            if task["has_model"]:
                scores[task["id"]] = await self._score(task) or scores[task["id"]]
        return scores

    async def _score(self, task: TaskLine) -> str:
        """The verdict's metric. Only a task without a verdict needs the journal, and mostly just its last entries."""
        if (verdict := await self._verdict(task)) is not None:
            return comparison_text.score((), verdict)
        journal = await self._journal(task, SHOWN_ROUNDS)
        return comparison_text.score(journal) or (
            comparison_text.score(await self._journal(task, MEASURED_ROUNDS)) if journal else ""
        )

    async def _verdict(self, task: TaskLine) -> Verdict | None:
        """Only the owner gets one."""
        return await self._maybe(lambda node: node.verdict(task["id"]))

    async def _measured(self, task: TaskLine | None) -> Context:
        """What this node measured in one task."""
        journal, curve = ([], []) if task is None else await self._history(task)
        verdict = None if task is None else await self._verdict(task)
        custom = metric_names(journal) if any(map(has_custom_metrics, journal)) else []
        compared = _last_compared(journal)
        plotted = custom[:SHOWN_CHARTS] or ["accuracy", "loss"]
        if compared and compared["comparison"]:
            plotted = list(comparison_text.main_metrics(compared["comparison"]))
        charts = [chart(curve, name) for name in plotted]
        return {
            "learned": task,
            "charts": [one for one in charts if one is not None],
            "custom_metrics": custom,
            "compared": compared,
            "verdict": verdict,
            "gain": formatting.gain(curve, verdict),
            "worth": comparison_text.gain_text(curve, verdict),
            "journal": journal[::-1],
        }

    async def _me(self, _: Request) -> Context:
        now, account = await self._ask(NodeApi.status), await self._ask(NodeApi.account)
        tasks = {task["id"]: task for task in await self._ask(NodeApi.tasks)}
        own_tasks = [tasks[one["task"]] for one in reversed(account["tasks"])][:SHOWN_TASKS]
        last = now["accuracy"]["task"] if now["accuracy"] else ""
        learned = tasks.get(last)
        if learned is not None and learned["status"] in OPEN:
            learned = await self._first_with_chart([learned, *own_tasks[:FEATURED_CANDIDATES]]) or learned
        return {
            **await self._measured(learned),
            "status": now,
            "account": account,
            "own_tasks": own_tasks,
            "scores": await self._scores(own_tasks),
            "validator": await self._ask(NodeApi.validator),
            "reward": await self._maybe(lambda node: node.reward(task=learned["id"] if learned else "")),
            "model": await self._maybe(NodeApi.model),
            "tasks": {task["id"]: task for task in await self._ask(NodeApi.tasks)},  # one may have begun meanwhile
        }

    async def _rounds(self, request: Request) -> Context:
        found = await self._ask(lambda node: node.task(request.query_params.get("task", "")))
        rounds = await self._ask(lambda node: node.rounds(found["id"], count=LISTED, before=_before(request)))
        return {"rounds": rounds[::-1], "found": found, "task": found["id"]}

    async def _round(self, request: Request) -> Context:
        number, task = request.path_params["number"], request.query_params.get("task", "")
        found = await self._ask(lambda node: node.round(number, task))
        clusters = await self._maybe(lambda node: node.clusters(number, task))
        rewards = await self._maybe(lambda node: node.rewards(number, task))
        listed = {client["account"] for client in found["clients"]}
        registered = (await self._ask(lambda node: node.task(found["task"])))["participants"]
        client = self._account_called(request.query_params.get("client", ""))
        drawn = matrices(clusters, self._name) if clusters and len(clusters["clients"]) <= LARGEST_MAP else []
        absent = [client for client in registered if client["account"] not in listed]
        return {
            "round": found,
            "absent": absent,
            "statement": await self._statement(found["task"]) if absent else None,
            "task": found["task"],
            "clusters": clusters,
            "matrices": [(one, formatting.matrix_figure(one, self._said)) for one in drawn],
            "payments": {one["account"]: one for one in rewards["clients"]} if rewards else {},
            "reward": await self._maybe(lambda node: node.reward(number, client, task)),
        }

    async def _tasks(self, _: Request) -> Context:
        own, tasks = await self._ask(NodeApi.account), await self._ask(NodeApi.tasks)
        joined = {one["task"] for one in own["tasks"]}
        return {"joined": joined, "scores": await self._scores(tasks), **formatting.ranked(tasks[::-1])}

    async def _task(self, request: Request) -> Context:
        found = await self._ask(lambda node: node.task(request.path_params["task"]))
        model = await self._maybe(lambda node: node.model(task=found["id"]))
        result = await self._maybe(lambda node: node.result(found["id"]))
        if result is not None and (own := result.get("own_cluster")) is not None:
            result = await self._maybe(lambda node: node.result(found["id"], cluster=own))
        return {
            **await self._overview(found, _before(request)),
            "model": model,
            "curves": await self._curves.of(model),
            "result": result,
            "analysis": await self._maybe(lambda node: node.analysis(found["id"])),
        }

    async def _download(self, request: Request) -> Response:
        name = request.path_params["name"]
        found, suffix = await self._maybe(lambda node: node.analysis(request.path_params["task"])), name[-4:]
        files = {}
        if found is not None and found["status"] == "finished":
            files = analysis_files.result_files(found, tables=suffix == ".csv", figures=suffix == ".svg")
        if name not in files:
            fault = f"The task has no file {name[:100]!r}: its page lists the files of a finished analysis."
            return await self.render("missing.html", request, {"fault": fault}, status=404)
        headers = {**HEADERS, "content-disposition": f"attachment; filename*=UTF-8''{quote(name)}"}
        return Response(files[name], headers=headers, media_type=analysis_files.MEDIA_TYPES[suffix])

    async def _members(self, _: Request) -> Context:
        return {
            "roster": await self._ask(NodeApi.members),
            "can_invite": (await self._ask(NodeApi.decisions))["is_retired"],
            "validators": await self._ask(NodeApi.validators),
        }

    async def _account(self, request: Request) -> Context:
        reference = self._account_called(request.path_params["account"])
        before = _before(request, "paid_before")
        paid = await self._ask(lambda node: node.account_transactions(reference, before, payments=True))
        payments: list[Context] = [*({**one, "id": None} for one in paid["other_changes"]), *paid["transactions"]]
        return {
            "payments": sorted(payments, key=lambda one: -one["height"]),
            "paid_before": paid["before"],
            "account": await self._ask(lambda node: node.account(reference)),
            "validator": await self._ask(lambda node: node.validator(reference)),
            "reputation": await self._maybe(lambda node: node.reputation(reference)),
            "sent": await self._ask(lambda node: node.account_transactions(reference, _before(request))),
        }

    async def _blocks(self, request: Request) -> Context:
        return {"blocks": await self._ask(lambda node: node.blockchain(count=LISTED, before=_before(request)))}

    async def _block(self, request: Request) -> Context:
        return {"block": await self._ask(lambda node: node.block(request.path_params["block"]))}

    async def _transaction(self, request: Request) -> Context:
        found = await self._ask(lambda node: node.tx(request.path_params["transaction"]))
        accounts = {one["account"]: self._name(one["account"]) for one in await self._ask(NodeApi.accounts)}
        tasks = {task["id"]: formatting.titled(task) for task in await self._ask(NodeApi.tasks)}
        return {"transaction": found, "content": linked_content(found["body"], accounts, tasks)}

    async def _search(self, request: Request) -> Response:
        """Lead to the record that somebody names: the first that there is."""
        wanted = request.query_params.get("q", "").strip()
        found = await self._found(wanted) if wanted else "/"
        if found is None:
            known = "a block height, an ID or ID prefix, the name of a task or account, or a hash from the latest "
            known += f"{SEARCHED_ROUNDS} rounds"
            fault = f"No results for {wanted[:100]!r}: enter {known}."
            return await self.render("missing.html", request, {"fault": fault}, status=404)
        return RedirectResponse(f".{found}", 303, HEADERS)

    async def _found(self, wanted: str) -> str | None:
        wanted = self._account_called(wanted)
        block = await self._maybe(lambda node: node.block(wanted))
        its_page = f"/blocks/{block['height']}" if block else None
        if wanted.isdecimal() and its_page:
            return its_page
        if task := await self._maybe(lambda node: node.task(wanted)):
            return f"/tasks/{task['id']}"
        if (account := await self._maybe(lambda node: node.account(wanted))) and account["exists"]:
            return f"/accounts/{account['account']}"
        if transaction := await self._maybe(lambda node: node.tx(wanted)):
            return f"/tx/{transaction['id']}"
        return its_page or await round_with_hash(self._maybe, await self._ask(NodeApi.tasks), wanted)


def redirect(request: Request, path: str) -> Response:
    """See another page of this dashboard."""
    return RedirectResponse(f"{_root(request)}{path}", 303, HEADERS)


def _root(request: Request) -> str:
    """The dashboard's root as a relative link, which also works under a proxy's path prefix."""
    return "/".join([".."] * (request.scope["path"].count("/") - 1)) or "."


async def _without_trailing_slash(request: Request) -> Response:
    """Starlette's own redirect is absolute, and would leave a proxy's path prefix."""
    name, query = quote(request.scope["path"].split("/")[-2], safe=""), request.url.query
    return RedirectResponse(f"../{name}?{query}" if query else f"../{name}", 307, HEADERS)


def _last_compared(journal: list[JournalEntry]) -> JournalEntry | None:
    return next((entry for entry in reversed(journal) if entry.get("comparison")), None)


def _before(request: Request, name: str = "before") -> int | None:
    """Where an earlier part of a long list ends."""
    before = request.query_params.get(name, "")
    return int(before) if before.isascii() and before.isdigit() and len(before) < MAX_DIGITS else None
