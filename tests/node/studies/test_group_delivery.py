"""Each group's model reaches a command and a program on real nodes, and passes the gate like an update."""

import re
from functools import partial
from html import unescape
from pathlib import Path

import httpx
import numpy as np
import pytest
import trio

from bflnode import load_model
from bflnode.node.config.settings import change_settings
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.server import make_application
from bflnode.node.studies.errors import SettingsError, StudyError
from bflnode.studies import connect
from tests.node.command_line import complaint, read, run
from tests.node.duties.test_final_scoring import scored
from tests.node.nodes import by_command, by_program, running, small_network, until_done
from tests.node.rpc.test_logins import LOCAL, PROXY, PUBLIC, SECRET, TOKEN

pytestmark = pytest.mark.slow


async def test_each_groups_model_is_delivered_and_guarded(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    homes = small_network(tmp_path, validators=4, rounds=3, agreed={"clusters": 2}).homes
    (homes[0].root / "config" / "proxy.secret").write_text(SECRET)
    settings = {"public_url": f"{PUBLIC}/node", "stewards": ["ada"], "proxy_secret_file": "config/proxy.secret"}
    change_settings(homes[0], {"dashboard": settings})
    async with running(homes) as nodes:
        await until_done(nodes)
        for node in nodes:
            await scored(node)
        result = await by_command(nodes[0], "task", "result", 0, "--cluster", 1)
        assert result.exit_code == 0, result.output
        await check_pages(nodes[0], homes[0])
    await trio.to_thread.run_sync(check_stopped_homes, homes)


async def check_pages(node, home):
    """Every model that a page offers loads."""
    transport = httpx.ASGITransport(make_application(RpcMethods(node, ""), TOKEN), client=("127.0.0.1", 1))
    async with httpx.AsyncClient(transport=transport, base_url=LOCAL, headers=PROXY, follow_redirects=True) as browser:
        pages = "".join([(await browser.get(path)).text for path in ("/tasks/0", "/steward/tasks/0")])
        assert "can be much worse" not in pages
        links = {unescape(link) for link in re.findall(r'href="[./]*(/[^"]*)"', pages)}
        loaded = {}
        for link in sorted(one for one in links if re.search(r"/model\b", one)):
            answer = await by_program(node, partial(trio.from_thread.run, browser.get, link))
            assert answer.status_code == 200, answer.text
            loaded[re.sub("[0-9a-f]{64}", "0", link)] = load_model(answer.content).id
        for kind in ("model", "proof"):
            Path(kind).write_bytes((await browser.get(f"/steward/tasks/0/{kind}?cluster=1")).content)
        assert "must be a number" in (await browser.get("/steward/tasks/0/model?cluster=x")).text
    served = await by_program(node, lambda: read("model", "list", "--scores", "--home", home.root))
    result = await by_program(node, lambda: read("task", "result", 0, "-o", "own", "--home", home.root))
    await by_command(node, "model", "export", "--which", served["served"], "-o", "served.st")
    assert loaded == {
        "/model?task=0": result["id"],
        "/steward/tasks/0/model?round=": result["id"],
        "/steward/tasks/0/model-in-service": load_model("served.st").id,
        **{f"/steward/tasks/0/model?round=&cluster={one['cluster']}": one["model"] for one in result["groups"]},
    }


def check_stopped_homes(homes):
    place = ("--home", homes[0].root)
    result = read("task", "result", 0, "--cluster", 2, "-o", "result", *place)
    groups = result["groups"]
    assert sorted(name for one in groups for name in one["names"]) == [home.root.name for home in homes]
    assert "it has cluster 0 (node" in complaint(run("task", "result", 0, "--cluster", 3, *place), 1)
    (written,) = Path().glob("*-cluster-1.safetensors")
    assert load_model(written).id == groups[1]["model"] != groups[0]["model"]
    read("proof", "check", f"{written}.proof", "--genesis", homes[0].genesis_file, "--model", written)
    downloaded = read("proof", "check", "proof", "--genesis", homes[0].genesis_file, "--model", "model")
    assert downloaded["proven"]["output"] == groups[1]["model"]

    joint = re.search(r"`bflnode (task publish .*?)`", " ".join(result["cautions"]))[1]
    assert read(*joint.split(), "--dry-run", *place)["rounds"] == 3

    lines = []
    results = connect(homes[0].root, report=lines.append).training(0).wait()
    assert [row["sites"] for row in results.groups().records] == [", ".join(sorted(one["names"])) for one in groups]
    for number, group in enumerate(groups):
        saved = results.save(f"cluster{number}.st", cluster=number)
        assert results.model(cluster=number).id == load_model(saved).id == group["model"]
    with pytest.raises(StudyError, match="has no cluster 5: it has cluster 0"):
        results.model(cluster=5)
    with pytest.raises(SettingsError, match="not a site's own"):
        results.model(which="personalised", cluster=0)

    minority = next(one for one in groups if not one["is_result"])
    start = f'architecture = "{result["architecture"]}"\ninitial = "cluster{minority["cluster"]}.st"'
    Path("task.toml").write_text(f'name = "next"\nreward = 0.001\n{start}\n')
    np.savez("new.npz", inputs=np.zeros((2, 1, 8, 8), np.float32))
    for home in homes:
        plan = read("task", "publish", "task.toml", "--dry-run", "--home", home.root)
        is_guarded = any("that comes from dataset" in note for note in plan["notes"])
        assert is_guarded == (home.root.name in minority["names"]), plan["notes"]
        own = next(one for one in groups if home.root.name in one["names"])
        is_alone = len(own["sites"]) == 1
        expected = result["id"] if is_alone else own["model"]
        site = read("model", "list", "--scores", "--home", home.root)
        assert {one["id"] for one in site["scores"] if one["kind"] == "global"} == {expected}
        assert connect(home.root, report=lines.append).training(0).wait().model().id == expected
        chosen = ("--which", "global", "--home", home.root)
        for command in (("predict", "new.npz"), ("eval",), ("export", "-o", "out.safetensors"), ("get", "-o", "got")):
            shown = run("model", *command, *chosen)
            said = "`clusters = 1`" if is_alone else f"this is the model of cluster {own['cluster']} ("
            assert (shown.exit_code, " ".join(shown.stderr.split()).count(said)) == (0, 1), shown.output
        read("task", "result", 0, "-o", "own", "--force", "--home", home.root)
        read("proof", "check", "own.proof", "--genesis", home.genesis_file, "--model", "own")
        assert load_model("own").id == load_model("got").id == expected
        for file in ("out.safetensors", "got"):
            Path(file).unlink()
