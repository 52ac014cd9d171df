"""Three sites and a requester without data. They train all chosen tasks once, and the events then befall north."""

import json
import shutil
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from bflnode import studies
from bflnode.consensus.chain.task import Phase
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.tables.loading import TableOptions
from bflnode.node.actions.datasets import open_datasets
from bflnode.node.config.settings import change_settings
from bflnode.node.owner.importing import store_dataset
from bflnode.node.privacy.policy import Policy
from bflnode.node.queries.reader import connect
from bflnode.node.reports.site_scores import is_scoring
from bflnode.node.testnets.folder import free_ports
from bflnode.node.testnets.site_data import read_sites
from tests.e2e.delivered_models.kinds import NOTEBOOKS, TOPICS, Kind, notebook, save_data, save_recipes
from tests.e2e.task_results.consortium import REQUESTER, SITES, WITNESS, Consortium
from tests.e2e.task_results.kinds import DICTIONARY, TABLE
from tests.e2e.test_first_year import ask, catch_up, do, home
from tests.fl.encoders.tiny import tiny_checkpoint
from tests.node.command_line import read
from tests.ready_python import ready_python, starting_at_once
from tests.waiting import DEADLINE_S, eventually

SITE = "north"

TEXT_OPTIONS = f"--encoder tiny/bert --text text --target topic --classes {','.join(TOPICS)}"

TERMS = "reward = 0.001\nparticipants = 3\nmin_participants = 3\nwait_for_all = true\ntimes.training = 1200\n"

LIBRARIES = {
    "cnn": "onnxscript",
    "bert": "transformers.models.bert.modeling_bert",
    "lora": "peft",
    "causal_lm": "transformers.models.gpt2.modeling_gpt2",
    "resnet": "timm",
    "lightning_module": "lightning",
}
"""A case starts a dozen recipe processes, so they are forked from one that has made these slow imports."""

BACKED_UP = ("config", "data/privacy", "data/own", "data/recipes")
"""As in docs/how-to/operations.md."""


class Network(Consortium):
    """`site` is the home that has north's models, and `first_scores` are its scores before any event."""

    patience_s = DEADLINE_S

    def __init__(self, kinds: Mapping[str, Kind]) -> None:
        super().__init__()
        self.validator, self.kinds, self.site = REQUESTER, kinds, SITE
        self.event, self.first_scores = "undisturbed", {}
        self._libraries = ["bflnode.fl.train.own_check", *(LIBRARIES[name] for name in kinds if name in LIBRARIES)]

    def found(self) -> None:
        members = (REQUESTER, *SITES)
        Path("dictionary.toml").write_text(DICTIONARY)
        agreed = f'name = "first"\nfounders = {json.dumps(members)}\nvalidators = ["{REQUESTER}", "{WITNESS}"]\n'
        Path("network.toml").write_text(f"{agreed}reward = 3000\nrounds = 1\n{TABLE}")
        ports = iter(free_ports(0, 2 * len(members)))
        for seed, name in enumerate(members):
            save_data(name, seed)
            data = f"--data table:{name}.csv" if name in SITES else ""
            do(name, f"init --network network.toml --name {name} {data} --port {next(ports)} --rpc-port {next(ports)}")
        read("found", "network.toml", *(f"{name}/{name}.member" for name in members), "-o", "genesis.json")
        for name in members:
            do(name, "join genesis.json --yes --approval manual")
            change_settings(home(name), {"training": {"control": name == SITE, "epsilon": 100, "sandbox": False}})
        save_recipes()
        if any(kind.dataset == "tickets" for kind in self.kinds.values()):
            read("encoder", "fetch", "tiny/bert", "--from", tiny_checkpoint("bert", Path("bert").absolute()))
        for site in SITES:
            do(site, "data policy shard --privacy optional")
            self._add_data(site)
        self.start(*members)
        self.wait_for_end("first")
        do(WITNESS, f"transfer --to {REQUESTER} --amount 100")

    def _add_data(self, site: str) -> None:
        sources = {
            "points": f"{site}-points.npz --classes 0,1,2",
            "tickets": f"{site}-tickets.csv {TEXT_OPTIONS}",
            "incomes": f"folder:{site}-incomes",
        }
        for name in sorted(NOTEBOOKS.keys() & self.kinds.keys()):  # stored as `start_testnet` does
            store, context, _ = open_datasets(home(site))
            data = {one: notebook(name).data(seed) for seed, one in enumerate(SITES, 1)}
            # Approval for a classifier head needs the task's class names; otherwise north numbers its own classes.
            samples = read_sites(data, TableOptions(), 0)[site] if name == "string_labels" else load_memory(data[site])
            policy = Policy(privacy="optional")
            store_dataset(store, context, name, samples, policy=policy, chosen=["privacy"], ask=lambda _: False)
        for name in sorted(sources.keys() & {kind.dataset for kind in self.kinds.values()}):
            do(site, f"data add {name} {sources[name]} --privacy optional --disjoint")

    def train(self, name: str) -> None:
        """Run a task once. North is killed after round 1, and its own models of that moment go into `early/`."""
        if name in self.first_scores:
            return
        kind, self.first_scores[name] = self.kinds[name], None
        self.recover()
        task = self._publish_notebook(name) if name in NOTEBOOKS else self._publish_file(name)
        for site in SITES if kind.recipe else ():
            python = f"--python {ready_python(*self._libraries)}" if name in NOTEBOOKS else ""
            do(site, f"recipe add {kind.recipe} --data {kind.dataset} {python}")
        self.set_trap(SITE, 2, Phase.COMMIT)
        for site in SITES:
            self._approve(site, task, kind)
        self.wait_for_death(SITE)
        Path("early").mkdir(exist_ok=True)
        for file in Path(SITE, "data/own").glob(f"{task}*"):
            if ".pending-new-" not in file.name:  # the dying worker may still rename such a file
                shutil.copy(file, "early")
        self.start(SITE)
        assert self.wait_for_end(task)["status"] == "done"
        self.first_scores[name] = self.models(name)["scores"]

    def _publish_file(self, name: str) -> str:
        Path("task.toml").write_text(f'name = "{name}"\n{TERMS}{self.kinds[name].settings}\n')
        return ask(REQUESTER, "task publish task.toml --yes")["id"]

    def _publish_notebook(self, name: str) -> str:
        """A site publishes it, because the trial needs data."""
        lines, settings = [], {**tomllib.loads(TERMS), "rounds": 2, "learning_rate": 0.02, **notebook(name).TRAIN}
        with starting_at_once(*self._libraries):
            task = studies.connect(WITNESS, report=lines.append).train(name=name, data=name, **settings)
        assert not [line for line in lines if "not compared" in line]
        shutil.copytree(task.code, name)
        catch_up(REQUESTER, WITNESS)
        return task.id

    def _approve(self, site: str, task: str, kind: Kind) -> None:
        catch_up(site, REQUESTER)
        with connect(site) as node:
            needed = ("schema", "manifest")
            eventually(
                "the files", lambda: all(one["is_stored"] for one in node.models(task=task) if one["kind"] in needed)
            )
        do(site, f"task approve {task} {kind.approval}")

    def models(self, task: str) -> Any:
        """North's final scores, as `model list` reports them."""
        with connect(self.site) as node:
            eventually(f"{task} is scored", lambda: not is_scoring(node.model(task=task)["site"]))
        return ask(self.site, f"model list --scores --task {task}")

    def undergo(self, event: str) -> None:
        if event == self.event:
            return
        for task in self.kinds:
            self.train(task)
        self.event = event
        if event == "continued":
            self._continue()
        else:
            self._restore(is_early=event == "early-backup")

    def _restore(self, *, is_early: bool) -> None:
        self.stop(SITE)
        if not Path("backup").exists():
            for folder in (one for one in BACKED_UP if Path(SITE, one).exists()):
                shutil.copytree(Path(SITE, folder), Path("backup", folder))
        shutil.rmtree(SITE)
        shutil.copytree("backup", SITE, ignore=shutil.ignore_patterns(*["own"] * is_early))
        if is_early:
            shutil.copytree("early", Path(SITE, "data/own"))
        do(SITE, f"data add shard {SITE}.csv --schema dictionary.toml")
        self._add_data(SITE)
        do(SITE, "data withdraw --confirm-list --yes")
        self.start(SITE)
        catch_up(SITE, WITNESS)

    def _continue(self) -> None:
        for task in filter(self.first_scores.get, self.kinds):
            self.models(task)
        self.stop(*self.nodes)
        do(REQUESTER, f"found --continue --founders {REQUESTER} -o consent --yes")
        read("found", "--continue", "consent", "-o", "continued.json")
        self.site = ask(SITE, "join continued.json --yes")["previous_home"]
