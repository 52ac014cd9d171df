"""A program on tables written against 0.9.0: `python released_program_10.py FOLDER` prints its findings as JSON.

It names no architecture, and relies on the default being logistic regression: it reads the saved file's tensors by
name, scores patients with NumPy, and continues from the task and from the file. Never adapt this file to a later
version.
"""

import json
import sys
from pathlib import Path

import numpy as np
from safetensors.numpy import load_file

import bflnode
from bflnode.client import connect
from bflnode.studies import start_testnet

DICTIONARY = """[schema]
target = "state"
[schema.classes]
healthy = ["healthy"]
ill = ["ill"]
[schema.columns]
age = { low = 0, high = 120, centre = 55, scale = 10 }
pulse = { low = 0, high = 300, centre = 80, scale = 12 }
"""


def save_patients(path, count, seed):
    age, pulse, onset = np.random.default_rng([10, seed]).normal((55, 80, 55), (10, 12, 3), (count, 3)).round(1).T
    states = np.where(age > onset, "ill", "healthy")
    rows = zip(age, pulse, states, strict=True)
    path.write_text("age,pulse,state\n" + "".join(",".join(map(str, row)) + "\n" for row in rows))
    return states == "ill"


def main(folder):
    sites = {f"node{site}": folder / f"node{site}.csv" for site in range(2)}
    for seed, path in enumerate(sites.values()):
        save_patients(path, 600, seed)
    is_ill = save_patients(folder / "new.csv", 200, 2)
    (dictionary := folder / "dictionary.toml").write_text(DICTIONARY)
    config = {"training": {"control": False}}

    with start_testnet(sites=sites, dictionary=dictionary, seed=1, config=config, directory=folder / "net") as net:
        results = {"first": net.train(name="first", schema=str(dictionary), rounds=3).wait()}
        files = {"first": results["first"].save(folder / "first.safetensors")}
        for name, initial in {"from-task": "first", "from-file": files["first"]}.items():
            results[name] = net.train(name=name, schema=str(dictionary), initial=str(initial), rounds=1).wait()
            files[name] = results[name].save(folder / f"{name}.safetensors")
        tables = {name: getattr(results["first"], name)().records for name in ("accuracy", "history", "pay")}
    with connect(folder / "net" / "node0") as node:
        tasks = {name: node.task(name) for name in files}
        starts = {name: node.round(1, task=name)["clients"][0]["base"] for name in files}

    findings = {"tables": tables, "accuracy": {}, "models": {}}
    for name, file in files.items():
        tensors, model = load_file(file), bflnode.load_model(file)
        rows = model.read(folder / "new.csv").numpy().reshape(len(is_ill), -1)
        logits = rows @ tensors["decision.weight"].T + tensors["decision.bias"]
        risks = 1 / (1 + np.exp(logits[:, 0] - logits[:, 1]))
        findings["accuracy"][name] = float(((risks > 0.5) == is_ill).mean())
        findings["models"][name] = {
            "architecture": tasks[name]["architecture"],
            "tensors": {key: [str(one.dtype), *one.shape] for key, one in tensors.items()},
            "strongest_input": int(np.diff(tensors["decision.weight"], axis=0).argmax()),
            "predicts_by_its_tensors": np.allclose(risks, model.predict_proba(folder / "new.csv")[:, 1], atol=1e-5),
            "continues_first": starts[name] == bflnode.load_model(files["first"]).id,
        }
    print(json.dumps(findings))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
