"""Every way from a task to a prediction reads a site's rows by its column mapping, which only the owner gets."""

import json
import re
import stat
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from PIL import Image

import bflnode
from bflnode.fl.data.samples import DatasetError, concatenated
from bflnode.fl.images.labels import LabelOptions
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.tables.loading import TableOptions, load_table
from bflnode.node.api.client import fetch_model
from bflnode.node.config.settings import change_settings
from bflnode.node.dashboard.steward_views import StewardViews
from bflnode.node.ingest.datasets import read_data
from bflnode.node.queries.reader import open_reader
from bflnode.studies import connect
from tests.node.command_line import read, run
from tests.node.nodes import by_program, running, until_scored
from tests.node.testnets.auto.trials import created

pytestmark = pytest.mark.slow

MAPPING = """
column.weight = "our_pounds"
factor.weight = 0.5
value.smoker = {1 = "0", 0 = "1"}
value.ill = {1 = "0", 0 = "1"}
leave_out.consent = ["no"]
"""


def patients(seed, rows=600):
    random = np.random.default_rng(seed)
    weight, smoker = random.normal(80, 15, rows).round(), random.integers(0, 2, rows)
    ill = ((weight - 80) / 10 + 4 * smoker + random.logistic(size=rows) > 2).astype(int)
    return pd.DataFrame({"patient": np.arange(rows) + 1000 * seed, "weight": weight, "smoker": smoker, "ill": ill})


def in_own_codes(table):
    recoded = table.assign(weight=table.weight * 2, smoker=1 - table.smoker, ill=1 - table.ill)
    return recoded.rename(columns={"weight": "our_pounds"})


def check_every_way(home):
    def command(line):
        return read(*line.split(), "--home", home.root)

    def probabilities(source, table="own.csv", **options):
        model = bflnode.load_model(source, **options)
        return pytest.approx(model(model.read(table)).softmax(1)[:, 1].detach().numpy(), abs=1e-5)

    url, token = json.loads(home.address_file.read_text())["rpc"], home.root / "run" / "rpc.token"
    predictions = command("model predict own.csv --which global")["predictions"]
    expected = np.array([one["probabilities"][1] for one in predictions])

    assert expected == probabilities(f"{url}/model", token_file=token)
    assert expected == probabilities(home.root, which="global")
    assert "contains this site's column mapping" in run("task", "result", 0, "-o", "result", "--home", home.root).stderr
    command("model export --which global -o exported")
    command("model get --which global -o got")
    read("model", "get", "--rpc", url, "--rpc-token-file", token, "-o", "fetched")
    connect(home.root).training(0).wait().save("saved.safetensors")
    for file in ("result", "exported", "got", "fetched", "saved.safetensors"):
        assert expected == probabilities(file), file
        assert stat.S_IMODE(Path(file).stat().st_mode) == 0o600, file
        assert b"consent" not in Path(file).read_bytes()
    with open_reader(home) as reader:
        assert expected == probabilities(StewardViews(home, reader).model("0", "")[1])
    command("model export --which personalised -o personal")
    assert "our_pounds" in bflnode.load_model("personal").column_mapping.decode()

    command("task result 0 --no-mapping -o plain")
    public = fetch_model(url)
    for content in (Path("plain").read_bytes(), public):
        assert (b"our_pounds" in content, b"column_mapping" in content) == (False, False)
        assert expected == probabilities(content, "schema.csv")

    accuracy = pytest.approx(((expected > 0.5) == pd.read_csv("schema.csv").ill).mean())
    assert command("model eval --which global --data own.csv")["accuracy"] == accuracy
    Path("own.toml").write_text("missing.our_pounds = [-1]")  # it adds to the stored mapping
    assert command("model eval --which global --data own.csv")["accuracy"] == accuracy
    check_evaluation(home, command)


def check_evaluation(home, command):
    later = in_own_codes(patients(4, 300)).assign(consent=["no"] * 40 + ["yes"] * 260).astype({"smoker": str})
    later.loc[:9, "smoker"] = "pipe"  # only in rows without consent
    later.to_csv("later.csv", index=False)
    for kind in ("global", "personalised"):
        answer = command(f"model eval --which {kind} --data later.csv")
        assert (answer["samples"], answer["comparison"]["verdict"]["model"]) == (260, kind)
    later[10:].to_csv("everybody.csv", index=False)
    assert len(command("model predict everybody.csv --which global")["predictions"]) == 290

    command("data withdraw 2005 --yes")
    result = run("model", "eval", "--which", "global", "--data", "later.csv", "--home", home.root)
    assert "People who have withdrawn are not left out of later.csv" in result.stderr


async def test_every_way_to_a_prediction_applies_the_mapping_and_only_the_owner_gets_it(short_path, monkeypatch):
    monkeypatch.chdir(short_path)
    Path("sites").mkdir()
    patients(1, 900).to_csv("sites/north.csv", index=False)
    in_own_codes(patients(2)).assign(consent=["no", *["yes"] * 599]).to_csv("sites/south.csv", index=False)
    Path("sites/south.toml").write_text(MAPPING)
    patients(3, 100).to_csv("schema.csv", index=False)
    in_own_codes(patients(3, 100)).to_csv("own.csv", index=False)
    data = ("--sites", "sites", "--outcome", "ill", "--unit", "patient")
    homes = created("net", *data, "--no-control", "--wait-for-all").homes
    change_settings(homes[1], {"rpc": {"public_queries": True}})
    async with running(homes) as nodes:
        await until_scored(nodes)
        await by_program(nodes[1], lambda: check_every_way(homes[1]))


@pytest.fixture
def evaluated(tmp_path):
    """Load `later.csv`, in which ten rows have an unlisted value, by a stored mapping."""
    table = patients(1).drop(columns="patient").assign(smoker=lambda rows: rows.smoker.map({0: "never", 1: "daily"}))
    table.to_csv(tmp_path / "first.csv", index=False)
    schema = load_table(tmp_path / "first.csv", TableOptions(target="ill")).schema
    table = table.replace({"smoker": {"daily": "täglich"}}).assign(consent=["no"] * 40 + ["yes"] * 560)
    table.loc[:9, "smoker"] = "pipe"
    table.to_csv(tmp_path / "later.csv", index=False)

    def load(rule=""):
        stored = f'value.smoker."täglich" = "daily"\n{rule}'.encode()
        return load_table(tmp_path / "later.csv", TableOptions(schema=schema, finds_unit=False, stored=stored))

    return load


def test_the_advice_on_an_unlisted_value_keeps_the_stored_entries(evaluated, tmp_path):
    with pytest.raises(DatasetError, match=r"into \S+later\.toml") as refusal:
        evaluated()
    assert "data check" not in str(refusal.value)
    lines = re.findall("`(.*?)`", str(refusal.value))
    assert lines == ['value.smoker.pipe = "other"']
    (tmp_path / "later.toml").write_text(lines[0])
    assert len(evaluated().data) == 600


def test_a_stored_filter_applies_where_the_table_has_its_column(evaluated, caplog):
    assert len(evaluated('leave_out.consent = ["no"]\nleave_out.ward = ["x"]').data) == 560
    assert "560 rows; left out: 40 by the column mapping" in caplog.text
    assert "the stored rule leave_out.ward leaves out no row" in caplog.text


def test_an_erased_filter_needs_its_values_again(evaluated, tmp_path):
    with pytest.raises(DatasetError, match=r"values of leave_out\.consent are not stored.*later\.toml"):
        evaluated("leave_out.consent = []")
    (tmp_path / "later.toml").write_text('leave_out.consent = ["no"]')
    assert len(evaluated("leave_out.consent = []").data) == 560


def test_a_later_labels_table_is_read_by_the_stored_mapping(tmp_path):
    pixels = np.random.default_rng(0).integers(256, size=(20, 8, 8), dtype=np.uint8)
    for number, image in enumerate(pixels):
        Image.fromarray(image).save(tmp_path / f"{number}.png")
    (tmp_path / "labels.csv").write_text("\n".join(("file,label", *(f"{at}.png,{int(at < 5)}" for at in range(20)))))
    (tmp_path / "labels.toml").write_text('value.label = {0 = "1", 1 = "0"}')

    def counts(stored):
        shard = read_data(str(tmp_path), LoadOptions(labels=LabelOptions(finds_unit=False, stored=stored)))
        return shard.answers, concatenated([shard.train, shard.test]).histogram()

    stored, mapped = counts(b"")
    (tmp_path / "labels.toml").unlink()
    assert (mapped, counts(stored)[1], counts(b"")[1]) == ((5, 15), (5, 15), (15, 5))
    assert counts(b'leave_out.file = ["0.png", "1.png"]')[1] == (15, 3)
