"""What Prometheus and Grafana are given: rules that fire, and metrics, labels and pages that exist."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import httpx
import pytest
import trio

from bflnode.node.rpc.server import serve
from tests.consensus.harness import Harness
from tests.node.nodes import bearer, opened
from tests.node.stored_homes import home_of
from tests.test_docs import _link_fault
from tests.waiting import DEADLINE_S

ROOT = Path(__file__).parent.parent.parent
ALERTS = ROOT / "contrib" / "prometheus" / "alerts.yml"
DASHBOARD = ROOT / "contrib" / "grafana" / "bflnode.json"

NAME = re.compile(r"\b(?:bflnode|process)_[a-z_]+\b")
CHOICE = re.compile(r'(bflnode_\w+)\{[^}]*?(\w+)!?="([^"]+)"')


async def test_metrics_of_alerts_and_dashboard_exist_with_their_labels(tmp_path: Path) -> None:
    harness = Harness()
    harness.block()
    async with opened([home_of(tmp_path / "home", harness)]) as [node], trio.open_nursery() as nursery:
        url = await nursery.start(serve, node)
        async with httpx.AsyncClient(base_url=url, trust_env=False, timeout=DEADLINE_S) as client:
            text, anonymous = [(await client.get("/metrics", headers=one)).text for one in (bearer(node.home), {})]
        nursery.cancel_scope.cancel()
    known, basic = (set(re.findall(r"^# TYPE (\S+)", one, flags=re.MULTILINE)) for one in (text, anonymous))
    panels = json.loads(DASHBOARD.read_text(encoding="utf-8"))["panels"]
    asked = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    alerts = re.findall(r"expr: (.+?)\n +(?:for|labels):", ALERTS.read_text(encoding="utf-8"), flags=re.DOTALL)
    assert set(NAME.findall(" ".join(alerts))) - basic == set(), "the shipped configuration sends no token"
    for panel in panels:
        needs_token = not basic.issuperset(NAME.findall(str(panel.get("targets"))))
        assert ("the node's token" in panel.get("description", "")) == needs_token, panel["title"]
    asked += alerts
    assert len(asked) > 30
    used = {name for expression in asked for name in NAME.findall(expression)}
    assert used - known == set()
    for name, label, value in CHOICE.findall("\n".join(asked)):
        assert re.search(rf'^{name}{{[^}}]*\b{label}="{value}"', text, flags=re.MULTILINE), (name, label, value)


def test_each_alert_leads_to_what_to_do() -> None:
    text = ALERTS.read_text(encoding="utf-8")
    targets = re.findall(r"runbook: (\S+)", text)
    assert len(targets) == text.count("- alert:")
    assert [fault for target in targets if (fault := _link_fault(ROOT / "README.md", target))] == []
    pages = [target.removeprefix("docs").replace(".md", ".html") for target in targets]
    assert re.findall(r"runbook_url: '{{.*}}(\S+)'", text) == pages


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool (Debian's package prometheus) isn't installed")
@pytest.mark.parametrize(
    "arguments",
    [
        ("check", "config", ALERTS.with_name("prometheus.yml")),
        ("test", "rules", Path(__file__).with_name("alerts_test.yml")),
    ],
    ids=["config", "rules"],
)
def test_promtool_is_content(arguments: tuple[object, ...]) -> None:
    done = subprocess.run(["promtool", *map(str, arguments)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool (Debian's package prometheus) isn't installed")
def test_the_panel_of_model_metrics_shows_the_last_task_by_its_short_id(tmp_path: Path) -> None:
    panels = json.loads(DASHBOARD.read_text(encoding="utf-8"))["panels"]
    [query] = [one["targets"][0]["expr"] for one in panels if one["title"].startswith("Model metrics")]
    query, series = query.replace("$instance", ".*"), 'bflnode_model_metric{{instance="a",task="{}"}}'.format
    inputs = [
        {"series": series("a" * 64), "values": "1 1 stale"},
        {"series": series("b" * 64), "values": "_ _ 2 2"},
    ]
    over_range = {"labels": f'{{instance="a",task="{"b" * 12}"}}', "value": 2}
    check = {"expr": f"max_over_time(({query})[4m:1m])", "eval_time": "3m", "exp_samples": [over_range]}
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [check]}
    (path := tmp_path / "panel.json").write_text(json.dumps({"tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", path], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
