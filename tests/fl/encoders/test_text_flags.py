"""Truncated and unreadable texts are counted, and noted in the predictions that they affect."""

import numpy as np
import pytest

from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.samples import save_shard
from bflnode.fl.data.text_flags import TRUNCATED, UNREADABLE, stored_text_warnings
from bflnode.fl.encoders import Encoder, load_encoder
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.scoring.decision_rule import prediction_of
from bflnode.fl.serving.predictions import Predictions
from bflnode.fl.serving.unlabelled import encode_sentence, read_unlabelled
from bflnode.fl.tables.loading import TableOptions

from .tiny import DIMENSION, install_tiny

LONG, THAI = "a " * 63, "บัตรของฉันยังไม่มา"
"""The tiny encoder reads 64 tokens, including [CLS] and [SEP]."""


@pytest.fixture
def preprocessing(tmp_path, monkeypatch):
    monkeypatch.setattr(Encoder, "encode_stream", encode_stream)
    return Preprocessing(encoder=install_tiny("bert", tmp_path, monkeypatch))


def encode_stream(_, records, store):
    """Constant embeddings of the right norm: the flags need no inference, which takes seconds to import."""
    for key, _ in records:
        store([key], np.full((1, 1, 1, DIMENSION), 2, np.float32))


def test_texts_are_flagged_from_the_first_lost_token_and_by_their_unknown_characters(preprocessing):
    expected = {
        "a " * 62: 0,
        LONG: TRUNCATED,
        "": 0,
        "thanks a lot 👍": 0,
        f"a b c {THAI}": UNREADABLE,
        "\N{ZERO WIDTH SPACE}": UNREADABLE,
        f"{THAI} " * 70: TRUNCATED + UNREADABLE,
    }

    assert load_encoder(preprocessing.encoder).text_flags(list(expected) * 10).tolist() == list(expected.values()) * 10


def test_a_dataset_counts_them_also_when_its_embeddings_are_cached(preprocessing, tmp_path, caplog):
    path = tmp_path / "tickets.csv"
    path.write_text(f"text,label\n{LONG},a\n{LONG}b,a\n{THAI},b\nfine,b\n", encoding="utf-8")
    options = LoadOptions(preprocessing=preprocessing, text="text", table=TableOptions(target="label"))
    for _ in ("encoded", "cached"):
        caplog.clear()
        save_shard(tmp_path / "shard.npz", load("table", path, options))

        truncated, unreadable = stored_text_warnings(tmp_path / "shard.npz")
        assert truncated.startswith("2 of 4 texts are truncated")
        assert unreadable.startswith("1 of 4 texts consist largely of unknown tokens")
        assert caplog.messages == [f"{path}: {truncated}", f"{path}: {unreadable}"]


def test_predictions_note_them_for_tables_lines_and_sentences(preprocessing, tmp_path):
    (tmp_path / "new.txt").write_text(f"fine\n{LONG}\n{THAI}\n", encoding="utf-8")
    (tmp_path / "new.csv").write_text(f"id,text\n1,fine\n2,{LONG}\n3,{THAI}\n", encoding="utf-8")
    expected = [[], ["the text is truncated"], ["much of the text is outside the encoder's vocabulary"]]

    def notes(samples):
        prediction = prediction_of(lambda inputs: inputs[:, 0, 0, :2], samples.inputs, (), None)
        return [record["notes"] for record in Predictions(samples, prediction, ("a", "b")).records()]

    for name in ("new.txt", "new.csv"):
        assert notes(read_unlabelled(tmp_path / name, (1, 1, DIMENSION), preprocessing=preprocessing)) == expected
    assert notes(encode_sentence(LONG, preprocessing)) == expected[1:2]
