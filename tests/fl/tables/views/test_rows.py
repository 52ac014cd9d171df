"""A view of a registered table against an import of the same file with the task's schema."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import Shard, load_shard, save_shard
from bflnode.fl.data.splitting import all_records, held_out, split_by_key
from bflnode.fl.loaders.options import split_off_tests
from bflnode.fl.support import mapped_arrays
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.loading import TableOptions, read_site
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views import keys, rows
from bflnode.fl.tables.views.derivation import NotDerivableError, derivation
from bflnode.fl.tables.views.roles import as_table, dictionary_of, offered
from tests.fl.tables.tables import csv_of

KEY, SPLIT_KEY = b"keys", b"split"

AGE = NumberColumn(name="age", low=0, high=110, centre=60, scale=10)
CHOL = NumberColumn(name="chol", unit="mg/dl", centre=200, scale=40, missing=(0.0,))
DAYS, SCORE = NumberColumn(name="days", centre=300, scale=200), NumberColumn(name="score", centre=5, scale=3)
ARM = CategoryColumn(name="arm", levels=("a", "b", "c"), missing=("refused",))
WARD = CategoryColumn(name="ward", levels=("east", "west", "other"))
STATUS, SEX = CategoryColumn(name="status", levels=("0", "1", "2")), CategoryColumn(name="sex", levels=("f", "m"))
DICTIONARY = Schema(target="", classes=(), columns=(AGE, CHOL, ARM, WARD, SEX, STATUS, DAYS, SCORE), version=2)
DIED = (TargetClass(name="no", values=("0", "1")), TargetClass(name="yes", values=("2",)))


def export(path: Path, seed: int, *, has_unit: bool, count: int = 120) -> Path:
    draw = np.random.default_rng(seed)

    def among(*values):
        return [values[at] for at in draw.integers(len(values), size=count)]

    mapping = 'column.chol = "Cholesterin"\nfactor.chol = 38.67\nvalue.sex.w = "f"\nleave_out.consent = ["no"]\n'
    return csv_of(
        path,
        mapping + 'unit = "pid"\n' * has_unit,
        pid=[f"P{number}" for number in draw.integers(count * 2 // 3, size=count)],
        age=among(*range(20, 95, 3), 200, "", "unknown"),
        Cholesterin=among(0, 3.1, 4.5, 5.2, 6.75, 9.9, 31.0, ""),
        arm=among("a", "B", "c", "a", "d", "refused", ""),
        ward=among("east", "west", "north", ""),
        sex=among("w", "m", ""),
        status=among(0, 1, 2, 2, ""),
        days=among(*range(10, 900, 70), ""),
        score=among(*range(11), 2.5, ""),
        consent=among("yes", "yes", "yes", "no"),
    )


def imported(path: Path, schema: Schema) -> Shard:
    """As `data add` reads a file, but without refusing the many impossible values of `export`."""
    site = read_site(path, TableOptions(schema=schema))
    data = encoded(site.table, schema, site.answers)
    about = {"answers": site.answers_text, "unit": site.table.unit, "dropped": site.table.rows - len(data)}
    return replace(split_off_tests(data), schema=schema.to_bytes(), **about)


def table_of(path: Path, dictionary: Schema = DICTIONARY, previous: Shard | None = None) -> Shard:
    return keys.registered(imported(path, dictionary), KEY, SPLIT_KEY, previous)


def view(table: Shard, schema: Schema) -> Shard:
    return rows.view_of(table, derivation(Schema.from_bytes(table.schema), schema))


def generated_schema(seed: int) -> Schema:
    draw = np.random.default_rng(seed)

    def pick(*values):
        return values[draw.integers(len(values))]

    inputs = [
        replace(AGE, low=pick(0, 30), high=pick(110, 80), centre=pick(60, 41.5), missing=pick((), (50.0,))),
        replace(CHOL, scale=pick(40, 7), transform=pick("", "asinh"), missing=pick((0.0,), (0.0, 9.9))),
        replace(ARM, levels=pick(("a", "b", "c"), ("c", "a", "b"), ("b", "other"), ("a", "c"), ("a", "b", "other"))),
        pick(WARD, replace(WARD, levels=("west", "east")), replace(WARD, levels=("east", "other"), missing=("west",))),
        replace(SEX, levels=pick(("f", "m"), ("m", "f"))),
    ]
    columns = tuple(replace(inputs[at], has_indicator=pick(False, True)) for at in draw.permutation(5)[: pick(2, 4, 5)])
    cut = (TargetClass(name="low", below=3), TargetClass(name="high", at_least=pick(3, 6)))
    roles = pick(
        {"target": "status", "classes": DIED},
        {"target": "status", "classes": DIED, "time": replace(DAYS, high=pick(None, 500))},
        {"target": "status", "classes": (TargetClass(name="x", values=("2",)), TargetClass(name="y", below=1))},
        {"target": "score", "classes": cut},
        {"target": "score", "classes": (TargetClass(name="none", values=("0",)), TargetClass(name="any", at_least=0))},
        {"target": "score", "classes": (), "numeric_target": replace(SCORE, low=pick(None, 2))},
    )
    return Schema(columns=columns, version=2, clip=pick(5, 1.5), **roles)


def matrix(data) -> np.ndarray:
    targets = data.labels if data.targets is None else data.targets
    return np.column_stack(
        [data.inputs[:, 0, 0], data.labels, targets, np.nan_to_num(data.exact, nan=-7), data.changes]
    )


@pytest.mark.parametrize("has_unit", [True, False])
@pytest.mark.slow
def test_view_equals_an_import_with_the_tasks_schema(tmp_path, monkeypatch, has_unit):
    monkeypatch.setattr(rows, "BLOCK_CELLS", 200)
    for seed in range(40):
        path, schema = export(tmp_path / "site.csv", seed, has_unit=has_unit), generated_schema(seed)
        own, expected = view(table_of(path), schema), split_by_key(imported(path, schema), SPLIT_KEY)
        assert (own.schema, own.dropped, own.split, own.unit) == (
            (expected.schema, expected.dropped, expected.split, expected.unit)
        )
        if has_unit:
            own = keys.with_unkeyed_units(own, KEY)
            for one, other in ((own.train, expected.train), (own.test, expected.test)):
                assert np.array_equal(one.units, other.units)
                assert np.array_equal(matrix(one), matrix(other)), seed
        else:  # the split differs, and an undeclared identifier counts as repeated in the whole table
            one, other = (sorted(matrix(all_records(shard))[:, :-1].tolist()) for shard in (own, expected))
            assert one == other, seed


@pytest.mark.parametrize(
    ("target", "first", "second"), [("sex", ("m",), ("f",)), ("arm", ("c",), ("a",)), ("status", ("0", "1"), ("2",))]
)
def test_a_categorical_outcome_is_labelled_by_its_levels_and_not_by_their_positions(tmp_path, target, first, second):
    dictionary = replace(DICTIONARY, columns=(AGE, CHOL, ARM, SEX, replace(STATUS, levels=("2", "0", "1"))))
    classes = (TargetClass(name="first", values=first), TargetClass(name="second", values=second))
    path, schema = export(tmp_path / "site.csv", 0, has_unit=True), task(AGE, target=target, classes=classes)

    own, expected = view(table_of(path, dictionary), schema), split_by_key(imported(path, schema), SPLIT_KEY)

    assert set(expected.train.labels) == {0, 1}
    assert own.train.labels.tolist() == expected.train.labels.tolist()


def task(*columns, **roles) -> Schema:
    return Schema(**{"target": "status", "classes": DIED, "version": 2, **roles}, columns=columns)


@pytest.mark.parametrize(
    ("schema", "reason"),
    [
        (task(replace(AGE, name="bmi")), "does not offer the column bmi"),
        (task(replace(AGE, name="age2", source="age[1]")), "does not offer the column age2"),
        (task(replace(AGE, high=None)), "keeps age only from 0 to 110, but the task takes values from 0 to inf"),
        (task(replace(CHOL, missing=())), "stores chol = 0 as missing"),
        (task(replace(CHOL, unit="mmol/l")), "has chol with the unit 'mg/dl', but the task has 'mmol/l'"),
        (task(replace(ARM, levels=("a", "d"))), "has no level d in arm"),
        (task(CategoryColumn(name="arm", levels=("a", "other"))), "stores arm = refused as missing"),
        (task(CategoryColumn(name="age", levels=("93",))), "has age as a numeric column"),
        (task(AGE, target="arm"), "has no level 0, 1, 2 in arm"),
        (task(AGE, version=1), "the task's schema has version 1"),
    ],
)
def test_schema_that_needs_lost_values_is_refused(schema, reason):
    with pytest.raises(NotDerivableError, match=reason):
        derivation(DICTIONARY, schema)


def test_only_discarding_values_is_a_filter(tmp_path):
    harmless = task(replace(AGE, centre=3, scale=9), replace(ARM, levels=("c", "other")), clip=2)
    assert derivation(DICTIONARY, harmless).filters == ()
    cut = (TargetClass(name="young", below=50), TargetClass(name="old", at_least=50))
    assert derivation(DICTIONARY, task(SEX, target="age", classes=cut)).filters == ()
    classes = (TargetClass(name="no", values=("0",)), DIED[1])
    derived = derivation(DICTIONARY, task(replace(AGE, high=80), replace(ARM, levels=("a", "c")), classes=classes))
    table = table_of(export(tmp_path / "site.csv", 0, has_unit=True))
    exact = all_records(table).exact
    assert {str(one): mask.tolist() for one, mask in rows.filtered_rows(table, derived).items()} == {
        "age counts as missing outside 0 to 80": (exact[:, 0] > 80).tolist(),
        "arm counts as missing where it is b": (exact[:, 2] == 1).tolist(),
        "status leaves out the rows where it is 1": (exact[:, 5] == 1).tolist(),
    }


def sides(table: Shard) -> dict[int, bool]:
    parts = ((table.train, False), (held_out(table), True))
    return {key: side for part, side in parts for key in part.row_keys.tolist()}


@pytest.mark.parametrize("has_unit", [True, False])
def test_longer_export_keeps_keys_and_split(tmp_path, has_unit):
    path = export(tmp_path / "site.csv", 1, has_unit=has_unit)
    header, *lines = path.read_text().splitlines()
    path.write_text("\n".join([header, *lines[:60], *lines[:5]]))
    before = table_of(path)
    path.write_text("\n".join([header, *lines[:60], *lines[:5], *lines[60:]]))
    assert len(sides(before)) == len(all_records(before))
    assert sides(before).items() < sides(table_of(path)).items()


def test_keys_of_identified_people_depend_on_no_column(tmp_path):
    path = export(tmp_path / "site.csv", 2, has_unit=True)
    whole, narrow = table_of(path), table_of(path, offered(DICTIONARY, ["sex"]))
    assert sides(whole) == sides(narrow)
    unkeyed = all_records(imported(path, DICTIONARY)).units
    assert not np.isin(all_records(whole).units, unkeyed).any()
    assert set(all_records(whole).person_keys.tolist()) == set(keys.person_keys(unkeyed, KEY).tolist())
    assert not np.isin(keys.person_keys(unkeyed, b"another home"), all_records(whole).person_keys).any()


def test_table_from_a_stored_dataset_keeps_its_split_also_after_the_next_export(tmp_path):
    classes = tuple(TargetClass(name=f"class {level}", values=(level,)) for level in STATUS.levels)
    path, schema = export(tmp_path / "site.csv", 3, has_unit=False), task(AGE, CHOL, ARM, SCORE, classes=classes)
    stored = keys.with_keys(split_by_key(imported(path, schema), SPLIT_KEY), KEY)
    table = as_table(stored, dictionary_of(schema))
    again = view(table, schema)
    assert np.array_equal(matrix(again.test), matrix(stored.test))
    assert sides(table).items() <= sides(table_of(path, dictionary_of(schema), table)).items()


def test_empty_view_and_mapped_table_survive_the_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(mapped_arrays, "MIN_MAPPED_BYTES", 1000)
    table = table_of(export(tmp_path / "site.csv", 4, has_unit=True))
    save_shard(tmp_path / "table.npz", table)
    loaded = load_shard(tmp_path / "table.npz", exact=False)
    assert loaded.train.exact.flags.aligned
    assert np.array_equal(loaded.train.exact, table.train.exact, equal_nan=True)
    derived = derivation(DICTIONARY, generated_schema(0))
    assert np.array_equal(*(matrix(rows.view_of(loaded, derived, folder).train) for folder in (tmp_path, None)))
    nobody = (TargetClass(name="x", at_least=50, below=60), TargetClass(name="y", at_least=60))
    save_shard(tmp_path / "view.npz", view(loaded, task(AGE, target="score", classes=nobody)))
    empty = load_shard(tmp_path / "view.npz")
    assert (len(empty.train), len(held_out(empty)), empty.dropped) == (0, 0, len(all_records(table)))
    content = bytearray((tmp_path / "table.npz").read_bytes())
    content[content.index(b"exact_train") + 5000] ^= 1
    (tmp_path / "damaged.npz").write_bytes(content)
    with pytest.raises(ValueError, match="Bad CRC"):
        load_shard(tmp_path / "damaged.npz")
