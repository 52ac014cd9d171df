"""The commands of the example recipes' README on real nodes. A tiny random DistilBERT replaces the download."""

import json
import shlex
import sys

import pytest

from bflnode.node.testnets.folder import free_ports
from tests.contrib.test_recipe_sandbox import bubblewrap_obstacle
from tests.e2e.manual import PORTS, request_code, run_page, until
from tests.e2e.network import checks
from tests.ready_python import ready_python

SITES = ("north", "south", "east")
TEXTS = {"card": "my card", "fee": "a fee"}
EXAMPLE = "examples/recipes/distilbert_lora.py"

CONSORTIUM = f"""
export BFLNODE_HOME=north BFLNODE_TRAINING__CONTROL=false
bflnode found --name north --start --yes {PORTS}
for name in south east; do
  bflnode invite $name -o $name.invitation
  bflnode start --join $name.invitation --background --yes --home $name {PORTS}
done
{until("decision list", "named .east")}bflnode decision approve {request_code("south")} {request_code("east")} --yes
for name in north south east; do bflnode data add questions folder:data/$name --home $name; done
"""

APPROVALS = f"""
until grep -q '^Send ' requester; do kill -0 $! || {{ cat requester; exit 1; }}; sleep 0.5; done
recipe=$(grep -oP '^Send \\K.+(?= to the sites)' requester)
for name in north south east; do
  bflnode recipe add "$recipe" --data questions --no-sandbox --python "$preloaded" --home $name
  {until("task pending --home $name", "pending ")}bflnode task approve 0 --data questions --yes --home $name
done
wait $! || {{ cat requester; exit 1; }}
for name in north south east; do bflnode stop --home $name; done
"""
"""Only the requester uses the sandbox: each process in it takes over ten seconds to import transformers and PEFT."""


def write_base_model(folder):
    from transformers import DistilBertConfig, DistilBertModel, DistilBertTokenizer

    words = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "my", "card", "a", "fee"]
    DistilBertTokenizer(vocab={word: index for index, word in enumerate(words)}).save_pretrained(folder)
    config = DistilBertConfig(vocab_size=len(words), dim=16, hidden_dim=16, n_layers=1, n_heads=2)
    DistilBertModel(config).save_pretrained(folder)


def write_texts(folder):
    (folder / "intents.csv").write_text("\n".join(["label", *TEXTS]))
    rows = "text,label\n" + "".join(f"{text},{label}\n" for label, text in TEXTS.items()) * 4
    for site in SITES:
        (folder / "data" / site).mkdir(parents=True)
        for split in ("train", "test"):
            (folder / "data" / site / f"{split}.csv").write_text(rows)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """The folder in which the commands ran. `base` links to the base model."""
    made = tmp_path_factory.mktemp("recipes")
    write_texts(made)
    write_base_model(made / "tiny")
    edits = f's|distilbert/distilbert-base-uncased|{made}/tiny|; s/"rounds": 5/"rounds": 2/'
    edits += '; s/, "sandbox_read": "base"//' if bubblewrap_obstacle() else ""
    preparation = f"""
port={free_ports(0, 4)[0]} base=$PWD/tiny preloaded={ready_python("peft", "transformers.models.distilbert")}
export HF_HUB_OFFLINE=1
sed -i {shlex.quote(edits)} {EXAMPLE}
"""
    run_page(
        "examples/recipes/README.md",
        made,
        ("--learning-rate 0.01", "--learning-rate 0.01 --rounds 2 --keep net"),
        (f"python {EXAMPLE}", f"{CONSORTIUM}{shlex.quote(sys.executable)} {EXAMPLE} 2> requester &{APPROVALS}"),
        before=preparation,
    )
    return made


def test_four_sites_learn_to_segment_with_an_own_train(folder):
    report = json.loads((folder / "net/report.json").read_text())

    assert set(checks(report).values()) == {True}
    assert [line["rounds_paid"] for line in report["balances"]] == [2] * 4


def test_three_sites_train_an_adapter_that_peft_loads(folder):
    from peft import PeftModel
    from transformers import AutoModelForSequenceClassification

    base_model = AutoModelForSequenceClassification.from_pretrained(folder / "base", num_labels=len(TEXTS))
    loaded = PeftModel.from_pretrained(base_model, folder / "adapter")

    updates = [tensor for name, tensor in loaded.named_parameters() if "lora_B" in name]
    assert [bool(tensor.any()) for tensor in updates] == [True, True], "they start at zero"
