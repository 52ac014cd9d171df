"""Loads data through a pretrained encoder, for other benchmarks."""

from dataclasses import replace
from pathlib import Path

from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.partition import subset
from bflnode.fl.data.samples import Shard
from bflnode.fl.data.splitting import all_records
from bflnode.fl.encoders import resolve_encoder
from bflnode.fl.loaders.datasets import read_records
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.tables.loading import TableOptions


def options(encoder: str) -> LoadOptions:
    preprocessing = Preprocessing(encoder=resolve_encoder(encoder))
    columns = {"text": "text", "table": TableOptions(target="label")} if encoder == "minilm" else {}
    return LoadOptions(preprocessing=preprocessing, **columns)


def banking77(train: Path, test: Path) -> Shard:
    records = read_records("table", train, options("minilm"))
    used = replace(
        records.shard, train=subset(all_records(records.shard), 4000, 0), test=subset(records.shard.test, 1, 0)
    )
    tests = read_records("table", test, replace(options("minilm"), class_names=used.train.class_names)).encode()
    return replace(records.encode(used), test=all_records(tests))
