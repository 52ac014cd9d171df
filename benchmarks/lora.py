"""LoRA fine-tuning of SmolLM2-135M-Instruct on a real two-node network: upload size, memory and held-out loss.

    python -m benchmarks.lora banking77-train.csv banking77-test.csv

Both tables need a column `text`, and the base model must be in Hugging Face's cache (docs/how-to/recipes.md). The
loss is measured here, after peft has loaded the file from `bflnode model get`. Memory is peak resident size (VmHWM).

Recorded for two rounds on 32 short texts per node (seed 1, one run, one AMD EPYC thread per node): the loss per token
on 64 held-out texts fell from 4.39 to 3.54, and the largest bflnode process peaked at 606 MiB.
"""

import argparse
import csv
import json
import random
import runpy
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

RECIPE = Path(__file__).parents[1] / "examples" / "recipes" / "lora"
BFLNODE = (sys.executable, "-P", "-m", "bflnode.node.cli")
TRAINING = ("--rounds", "2", "--epochs", "1", "--batch-size", "4", "--learning-rate", "0.002")
SITES, TRAIN, TEST, HELD_OUT = ("north", "south"), 32, 4, 64


def sample(path: Path, count: int, seed: int) -> list[str]:
    with path.open(newline="", encoding="utf-8") as file:
        return random.Random(seed).sample([" ".join(row["text"].split()) for row in csv.DictReader(file)], count)


def write_sites(folder: Path, texts: list[str]) -> None:
    for site in SITES:
        (folder / site).mkdir(parents=True)
        for split, count in (("train", TRAIN), ("test", TEST)):
            (folder / site / f"{split}.txt").write_text("\n".join(texts.pop() for _ in range(count)), "utf-8")


def descendants(root: int) -> list[int]:
    children: dict[int, list[int]] = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError, IndexError):
            children.setdefault(int(path.read_bytes().rpartition(b")")[2].split()[1]), []).append(int(path.parent.name))
    found = [root]
    for process in found:
        found.extend(children.get(process, ()))
    return found


def run_network(folder: Path, seed: int) -> dict[str, int]:
    """Run the task; returns the peak memory of the largest recipe process and of the largest other process."""
    options = ("--sites", folder / "sites", "--recipe", RECIPE, "--keep", folder / "net", "--seed", str(seed))
    peaks = {"recipe_peak_mib": 0, "other_peak_mib": 0}
    with subprocess.Popen([*BFLNODE, "testnet", "run", *options, *TRAINING], stdout=sys.stderr) as network:
        while network.poll() is None:
            for process in descendants(network.pid):
                with suppress(OSError, IndexError):
                    size_kib = int(Path(f"/proc/{process}/status").read_text().split("VmHWM:")[1].split()[0])
                    if command := Path(f"/proc/{process}/cmdline").read_bytes():
                        kind = "recipe_peak_mib" if b"bflnode_runner" in command else "other_peak_mib"
                        peaks[kind] = max(peaks[kind], size_kib // 1024)
            time.sleep(0.5)
    if network.returncode:
        sys.exit(network.returncode)
    return peaks


def held_out_losses(adapter: Path, texts: list[str]) -> dict[str, float]:
    import torch
    from peft import PeftModel
    from transformers import AutoModelForCausalLM

    recipe, config = SimpleNamespace(**runpy.run_path(str(RECIPE / "recipe.py"))), SimpleNamespace(device="cpu")
    base = AutoModelForCausalLM.from_pretrained(recipe.BASE, dtype=torch.float32, **recipe.SOURCE)
    with torch.no_grad():
        before = recipe.evaluate(base, texts, config)["loss"].item()
        after = recipe.evaluate(PeftModel.from_pretrained(base, adapter), texts, config)["loss"].item()
    return {"loss_before": round(before, 3), "loss_after": round(after, 3)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("train", type=Path)
    parser.add_argument("test", type=Path)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    held_out = sample(arguments.test, HELD_OUT, arguments.seed)
    with tempfile.TemporaryDirectory() as name:
        folder, model = Path(name), Path(name) / "adapter_model.safetensors"
        write_sites(folder / "sites", sample(arguments.train, len(SITES) * (TRAIN + TEST), arguments.seed))
        peaks = run_network(folder, arguments.seed)
        export = [*BFLNODE, "model", "get", "--home", folder / "net" / SITES[0], "-o", model]
        subprocess.run(export, check=True, stdout=sys.stderr)
        shutil.copy(RECIPE / "adapter_config.json", folder)
        print(json.dumps({"model_bytes": model.stat().st_size, **peaks, **held_out_losses(folder, held_out)}, indent=2))


if __name__ == "__main__":
    main()
