"""The commands of the founding page, typed by five or six parties, each with its own folder and network namespace.

Only invitations and join codes pass between the parties. `test_trial_to_network` runs this module in a namespace, with
the folder, "once", "retrain" or "reject", and further options for the trial.
"""

import csv
import os
import random
import re
import select
import shutil
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from bflnode import load_model
from tests.partitions.consortium import PATIENCE_S, Party
from tests.partitions.namespaces import Switch, is_inside

PAGE = (Path(__file__).parents[2] / "docs/how-to/founding.md").read_text()

SITES = {
    "north": (900, ",", ("medical", "surgical", "emergency")),
    "south": (500, ";", ("medical", "surgical", "emergency", "cardiac")),
    "east": (300, "\t", ("medical", "surgical")),
    "west": (200, ",", ("medical", "emergency", "geriatric")),
    "coast": (150, ";", ("surgical", "emergency", "day")),
    "harbour": (250, ",", ("medical", "surgical", "emergency")),
}
"""Each site's rows, separator and wards."""


def steps(section):
    """The heading and the commands of each numbered step of a section."""
    text = re.search(rf"(?ms)^## {section}\n(.*?)^## ", PAGE)[1]
    parts = re.split(r"(?m)^### \d\. (.*)\n", text)[1:]
    return [
        (title, re.findall(r"(?m)^\$ bflnode (.*)", body)) for title, body in zip(parts[::2], parts[1::2], strict=True)
    ]


def write_table(path, name, rows, seed=""):
    """A site's export; a larger one with the same seed starts with the same rows. Returns the diagnoses."""
    _, separator, wards = SITES[name]
    generator, columns = random.Random(name + seed), ["patient_id", "age", "weight", "ward", "diagnosis"]
    generator.shuffle(columns)
    diagnoses = []
    with path.open("w", newline="") as file:
        writer = csv.DictWriter(file, columns, delimiter=separator)
        writer.writeheader()
        for number in range(rows):
            age, weight = round(generator.gauss(60, 12), 1), round(generator.gauss(80, 12), 1)
            diagnoses.append("ill" if age > generator.gauss(60, 5) else "healthy")
            row = {"age": age, "weight": weight, "ward": generator.choice(wards), "diagnosis": diagnoses[-1]}
            writer.writerow({"patient_id": f"{name}-{seed}{number}", **row})
    return diagnoses


class Site(Party):
    def converse(self, line):
        """Run a command with all its streams at a terminal, agree to each question, and return the screen."""
        screen, terminal = os.openpty()
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
        process = subprocess.Popen(self._command(line), **streams, **self._place)
        shown, deadline = b"", time.monotonic() + PATIENCE_S
        try:
            while (has_output := select.select([screen], [], [], 0.2)[0]) or process.poll() is None:
                assert time.monotonic() < deadline, f"{self.name}: {line} does not end"
                shown += os.read(screen, 4096) if has_output else b""
                if has_output and shown.lower().endswith(b"[y/n]: "):
                    os.write(screen, b"y\n")
            while select.select([screen], [], [], 0)[0]:
                shown += os.read(screen, 4096)
        finally:
            process.kill()
            os.close(screen)
            os.close(terminal)
            text = re.sub(r"\x1b\[[0-9;?]*\w|\r", "", shown.decode())
            self._record(line, text)
        assert process.wait() == 0, f"{self.name}: {line}: {text}"
        return text

    def first_line(self, line):
        """The first notice of a command that waits."""
        with subprocess.Popen(self._command(line), stderr=subprocess.PIPE, text=True, **self._place) as process:
            try:
                return process.stderr.readline()
            finally:
                process.kill()


class Consortium:
    """Types the page's commands, and counts them. The test's own questions to the nodes do not count."""

    def __init__(self, parties):
        self.founder, *self.sites = parties
        self.codes, self.counts, self.outputs = [], Counter(), {}

    def type(self, party, line):
        line = re.sub(r"\w+\.example\.org", party.address, line).replace("south.invitation", f"{party.name}.invitation")
        line = line.replace("3a47 90be c2d1 77f0", " ".join(self.codes))
        if "--join" in line:
            shutil.move(self.founder.folder / f"{party.name}.invitation", party.folder)
        if line.startswith("task approve"):
            party.wait("status", lambda status: status["pending_tasks"])
        shown = " ".join(party.converse(line).split())
        self.codes += re.findall(r"read the code (\w{4})", shown)
        self.counts[party.name] += 1
        self.outputs[party.name, " ".join(line.split()[:2])] = shown

    def follow(self, numbered):
        for title, lines in numbered:
            parties = [self.founder] * title.startswith("North") + self.sites * ("each site" in title.lower())
            for line in lines:
                is_approval = line.startswith("task approve")
                with ThreadPoolExecutor() as pool:
                    list(pool.map(self.type, parties[:-1] if is_approval else parties, [line] * len(parties)))
                if is_approval:
                    self.check_wait(parties[-1])
                    self.decide_last(parties[-1], line)

    def decide_last(self, party, line):
        self.type(party, line)

    def check_wait(self, late):
        """More than two thirds have approved, and the task still waits for the last site."""
        number = self.founder.ask("task list")[-1]["number"]
        self.founder.wait(f"task show {number}", lambda task: task["clients"] == len(self.sites))
        shown = " ".join(self.founder.run(f"task show {number}").split())
        assert "status registration" in shown, shown
        assert f"not registered yet {late.name} " in shown, shown
        assert "after 7.0 days" in shown, shown
        assert f"`bflnode task cancel {number}`" in shown, shown
        assert f"waiting for sites to register ({late.name})" in self.founder.first_line("model export --wait -o early")

    def check_models(self, number):
        task = self.founder.ask(f"task show {number}")
        assert (task["status"], task["clients"]) == ("done", 1 + len(self.sites)), task
        awaited = re.search(r"not registered yet: ([\w, ]+)\. ", self.outputs["north", "task publish"])[1]
        assert set(awaited.split(", ")) >= {site.name for site in self.sites}
        for party in (self.founder, *self.sites):
            assert f"({task['id'][:12]})" in self.outputs[party.name, "model export"]
            truth = write_table(party.folder / "new.csv", party.name, 100, "new")
            predicted = load_model(party.folder / "patients.safetensors").predict_labels(party.folder / "new.csv")
            right = sum(one == other for one, other in zip(predicted, truth, strict=True))
            assert right >= 70, (party.name, right)  # the best possible model has about 87, and guessing 50


class Rejected(Consortium):
    """The last site rejects the task, and the founder follows the advice to start without it."""

    def decide_last(self, party, line):
        shown = " ".join(party.converse(line.replace("approve", "reject")).split())
        assert "A rejection does not end the task's wait" in shown, shown
        self.check_wait(party)
        self.sites.remove(party)
        cancel, option = re.search(
            r"`bflnode (task cancel \d)`, and publishes it again with (\S+ \S+)\.", shown
        ).groups()
        self.type(self.founder, cancel)
        self.type(self.founder, f"task publish patients-trial --approve {option}")
        for site in self.sites:
            site.wait("task list", lambda tasks: tasks[-1]["number"] == 1)
            self.type(site, line)


def retrain(consortium, newcomer):
    north, south, *others = members = [consortium.founder, *consortium.sites]
    south.type("model use 0")
    north.type("invite harbour -o harbour.invitation")
    consortium.type(newcomer, "start --join south.invitation --data patients.csv --unit patient_id --background")
    code = consortium.codes[-1]
    for member in members[:4]:
        member.wait("decision list", lambda chain: any(one["code"].startswith(code) for one in chain["pending"]))
        member.type(f"decision approve {code}")
    north.wait("decision list", lambda chain: not chain["pending"])
    consortium.sites.append(newcomer)
    for party in (*members, newcomer):
        write_table(party.folder / "patients.csv", party.name, SITES[party.name][0] + 100)
    consortium.counts.clear()

    consortium.follow(steps("Retraining"))

    assert set(consortium.counts.values()) == {3}
    consortium.check_models(1)
    assert "task 1 has a newer one" in " ".join(south.type("model predict new.csv").split())
    assert others[0].ask("model use")["model"]["task"] == north.ask("task show 1")["id"]


def main(root, mode, *options):
    assert is_inside(), "this must not change the machine's own network"
    names = list(SITES)[: 5 + (mode == "retrain")]
    with Switch(len(names)) as switch, ExitStack() as stack:
        parties = [Site(name, machine, root) for name, machine in zip(names, switch.machines, strict=True)]
        for party in parties:
            stack.callback(party.stop)
            write_table(party.folder / "patients.csv", party.name, SITES[party.name][0])
        trial = re.search(r"\$ bflnode (testnet run .*)", PAGE)[1]
        if mode != "retrain":  # the folder is the same before the trial's own training
            trial = trial.replace("run", "init -o patients-trial")
        if "--architecture" in options:
            trial = re.sub(r" --architecture \S+", "", trial)
        parties[0].type(" ".join([trial, *options]))
        consortium = (Rejected if mode == "reject" else Consortium)(parties[:5])

        consortium.follow(steps("From a trial to five sites"))

        if mode == "reject":
            consortium.check_models(1)
            return
        assert consortium.counts == {"north": 5, "south": 3, "east": 3, "west": 3, "coast": 3}
        assert "Count them as " in consortium.outputs["west", "start --join"]
        consortium.check_models(0)
        if mode == "retrain":
            retrain(consortium, parties[-1])


if __name__ == "__main__":
    main(Path(sys.argv[1]), *sys.argv[2:])
