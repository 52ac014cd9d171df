"""`data withdraw`, from the owner's files to the bytes that leave the node."""

import json
import re
import shlex
import shutil
from dataclasses import replace
from itertools import count

import numpy as np
import pytest
from PIL import Image

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.transaction import Slot
from bflnode.fl.data.samples import load_shard
from bflnode.fl.data.splitting import all_records
from bflnode.fl.encoders.cache import cache_size_bytes
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.sums.site_vector import serialize_statistic
from bflnode.fl.tables.checks.mapped_cells import without_counts
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.cli.datasets import data_withdraw
from bflnode.node.config.home import Home, HomeError, write_seed
from bflnode.node.models.pending_personalisation import PendingPersonalisation, discard_pending, store_pending
from bflnode.node.models.personal_models import keep_personal_model
from bflnode.node.owner import importing
from bflnode.node.owner.enrolment import Consent, approve
from bflnode.node.owner.importing import store_dataset
from bflnode.node.owner.setup import genesis_context
from bflnode.node.privacy.accounting.recovery import recover
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.store import DatasetStore, version_of
from bflnode.node.privacy.datasets.withdrawal_checks import check_withdrawals
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.privacy.datasets.withdrawal_plan import plan_withdrawal
from bflnode.node.privacy.datasets.withdrawing import withdraw
from bflnode.node.privacy.ledger import Event
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.workers.jobs import PersonalFiles
from bflnode.storage import durable
from tests.fl.encoders.tiny import install_tiny
from tests.node.command_line import complaint, read, run
from tests.node.owner.test_inheritance import COLUMNS, Owner, people, schema
from tests.simulation.masking_world import ROWS, SCHEMA, World

from .sites import founded, patients

UNIT = ("--unit", "code")
DICTIONARY = Schema.from_document({"version": 2, "columns": {name: {} for name in ("age", "pulse", "ill")}})


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    [home] = founded(tmp_path_factory.mktemp("template"))
    home.shard.unlink()
    return home


@pytest.fixture
def owner(template, tmp_path):
    home = Home(shutil.copytree(template.root, tmp_path / "north"))
    home.confirm_withdrawals()
    return Owner(home)


def sizes(store):
    return {name: len(all_records(load_shard(store.path(name)))) for name in store.names()}


def versions(store):
    return {name: version_of(store.path(name)) for name in store.names()}


def withdrawn(owner, *words):
    return owner.command("data", "withdraw", *words, "--yes")


def attempt(owner, *words, **options):
    return run("data", "withdraw", *words, "--home", owner.home.root, **options)


def is_usable(store, name):
    try:
        check_withdrawals(store, store.describe(Event.MODEL, name))
    except PolicyError:
        return False
    return True


def shard_of(path, encoding, unit=""):
    return load("table", path, LoadOptions(table=TableOptions(schema=encoding, unit=unit)))


@pytest.mark.slow
def test_every_dataset_becomes_the_file_that_an_export_without_the_person_gives(owner, tmp_path):
    rows = [row | {"mrn": f"m{row['code'][::-1]}"} for row in people(visits=2)]
    clean = Owner(Home(shutil.copytree(owner.home.root, tmp_path / "clean" / "north")))
    for one, held in ((owner, rows), (clean, [row for row in rows if row["code"] != "north7"])):
        path = one.file(held, (*COLUMNS, "mrn"))
        one.add("plain", path, schema("age", "pulse"), "--unit", "none")
        one.add("by-mrn", path, schema("pulse", "weight"), "--unit", "mrn")
        one.add("visits", path, schema("age", "pulse", "weight"), *UNIT)
        one.add("table", path, DICTIONARY, *UNIT)
    answer = withdrawn(owner, "NORTH7")
    found = {one["name"]: (one["rows"], one["found_by"]) for one in answer["datasets"]}
    by_records, by_identifier = (2, "records"), (2, "identifier")
    assert found == {"plain": by_records, "by-mrn": by_records, "visits": by_identifier, "table": by_identifier}
    assert (answer["unreached"], versions(owner.store)) == ([], versions(clean.store))
    for columns in ((*COLUMNS[1:], "mrn"), (*COLUMNS, "mrn")):  # the other identifier is on the list too
        again = owner.add("by-mrn", owner.file(rows, columns), schema("pulse", "weight"), "--force")
        assert (again["withdrawn_rows"], versions(owner.store)) == (2, versions(clean.store))


@pytest.mark.parametrize("encoding", [schema("age", "pulse"), DICTIONARY], ids=["dataset", "table"])
def test_an_old_export_in_any_spelling_and_by_any_path_leaves_the_person_out(owner, encoding):
    rows = [row | {"code": number + 1} for number, row in enumerate(people())]
    owner.add("first", owner.file(rows), encoding, *UNIT)
    withdrawn(owner, "007")
    old = [row | {"code": f"{row['code']}.0", "id": f"{row['code']:05d}", "new": f"x{row['code']}"} for row in rows]
    path = owner.file(old, (*COLUMNS, "id", "new"))
    for name, options in {
        "first": ["--force"],
        "inherits": [],
        "id": ["--unit", "id"],
        "new": ["--unit", "new"],
    }.items():
        answer = owner.add(name, path, encoding, *options)
        assert (answer["withdrawn_rows"], "left 1 row of 1 person who" in str(answer["warnings"])) == (1, True)
    for name in ("first", "other"):
        with pytest.raises(PolicyError, match="give --unit"):
            store_dataset(owner.store, GateContext(), name, shard_of(path, encoding))
    assert set(sizes(owner.store).values()) == {79}


def test_init_leaves_the_person_out_when_a_founder_begins_again(tmp_path):
    [home] = founded(tmp_path, init=("--unit", "patient"))
    read("data", "withdraw", "north3", "--yes", "--home", home.root)
    founder = ("--network", tmp_path / "network.toml", "--name", "north", "--home", home.root)
    result = run("init", *founder, "--data", tmp_path / "north.csv", "--unit", "patient")
    assert (result.exit_code, sizes(DatasetStore(home))) == (0, {"shard": 199})


def test_the_preview_names_the_deleted_files_only_if_a_dataset_loses_rows(owner):
    owner.add("visits", owner.file(people()), schema("age", "pulse"), *UNIT)

    known, unknown = (attempt(owner, name, "--allow-unknown", "--dry-run").stdout for name in ("north1", "north99"))

    assert "cached views, unsent updates" in known
    assert ("In no dataset" in unknown, "cached views" in unknown) == (True, False)


def test_nothing_changes_without_consent_or_with_an_unknown_identifier(owner, monkeypatch):
    owner.add("visits", owner.file(people()), schema("age", "pulse"), *UNIT)
    before = versions(owner.store), owner.home.withdrawal_file.read_bytes()
    assert "no dataset has the identifier 'north99'" in complaint(attempt(owner, "north1", "north99", "--yes"), 1)
    assert "identifies nobody" in complaint(attempt(owner, "NA", "--yes"), 1)
    assert "not on the withdrawal list" in complaint(attempt(owner, "north1", "--undo", "--yes"), 1)
    assert "cannot read" in complaint(attempt(owner, "--file", owner.folder / "missing"), 1)
    assert [attempt(owner, *words).exit_code for words in ([], ["north1"])] == [2, 2]
    assert "Dataset visits loses 1 row" in attempt(owner, "north1", "--dry-run").stdout
    monkeypatch.setattr(data_withdraw, "require_terminal", lambda _: None)
    declined = attempt(owner, typed="north1\n\nn\n")
    assert (declined.exit_code > 0, declined.output.index("loses 1 row") < declined.output.index("[y/N]")) == (
        True,
        True,
    )
    assert (versions(owner.store), owner.home.withdrawal_file.read_bytes()) == before
    assert (attempt(owner, typed="north1\nnorth2\n\ny\n").exit_code, sizes(owner.store)) == (0, {"visits": 78})


def test_the_report_has_counts_and_times_and_a_withdrawal_can_be_undone(owner):
    path = owner.file(people(visits=2))
    owner.add("visits", path, schema("age", "pulse"), *UNIT)
    listed = '\ufeff"north1"\r\nnorth2\n\nNorth2\nlater\n'
    assert attempt(owner, "--file", "-", "--yes", "--allow-unknown", typed=listed).exit_code == 0
    assert (withdrawn(owner, "north1")["already_withdrawn"], sizes(owner.store)) == (1, {"visits": 156})
    keys = [one.key for person in load_withdrawals(owner.home).people for one in person.identifiers]
    withdrawn(owner, "north1", "north2", "--undo")
    assert owner.add("visits", path, schema("age", "pulse"), "--force")["withdrawn_rows"] == 0
    assert is_usable(owner.store, "visits")
    report = owner.command("data", "report")["report"]
    changes = [(one["action"], one["people"], one["rows"]) for one in report["withdrawals"]]
    assert changes == [("withdrawn", 3, {"visits": 4}), ("reinstated", 2, {})]
    assert not any(str(secret) in json.dumps(report) for secret in ("north1", *keys, *map("{:x}".format, keys)))
    assert "3 people withdrawn; rows deleted: 4 from visits" in run("data", "report", "--home", owner.home.root).stdout


def test_what_cannot_be_reached_is_named_and_its_advice_works(owner, tmp_path):
    rows = people()
    rows[1] |= {name: rows[0][name] for name in ("age", "pulse")}
    path = owner.file(rows)
    owner.add("twins", path, schema("age", "pulse"))
    owner.add("other-columns", path, schema("height"))
    owner.add("visits", path, schema("age", "pulse", "weight"), *UNIT)
    (tmp_path / "scans").mkdir()
    owner.command("data", "add", "scans", f"folder:{tmp_path / 'scans'}")
    outside = shutil.copy(owner.store.path("visits"), tmp_path / "outside.npz")
    owner.store.path("linked").symlink_to(outside)
    answer = withdrawn(owner, "north0")
    unreached = {one["dataset"]: one for one in answer["unreached"]}
    assert {name: one["is_blocked"] for name, one in unreached.items()} == {
        "scans": False,
        "linked": True,
        "twins": False,
        "other-columns": False,
    }
    assert (len(all_records(load_shard(outside))), is_usable(owner.store, "linked")) == (80, False)
    [options] = re.findall(r"command with `([^`]*)`", unreached["twins"]["reason"])
    again = owner.add("twins", path, schema("age", "pulse"), *shlex.split(options.replace("COLUMN", "code")))
    assert again["withdrawn_rows"] == 1


def test_unit_limits_a_withdrawal_to_one_numbering(owner):
    for name, unit in (("patients", "code"), ("staff", "badge")):
        rows = [row | {unit: number + 1} for number, row in enumerate(people(name))]
        owner.add(name, owner.file(rows, (unit, *COLUMNS[1:])), schema("age", "pulse"), "--unit", unit)
    assert "columns code and badge" in owner.command("data", "withdraw", "7", "--dry-run")["warnings"][0]
    withdrawn(owner, "7", *UNIT)
    assert (sizes(owner.store), is_usable(owner.store, "staff")) == ({"patients": 79, "staff": 80}, True)


def test_images_texts_and_their_cached_embeddings_are_reached(owner, tmp_path, monkeypatch):
    rows = [row | {"path": f"{row['note']}.png"} for row in people(count=30)]
    (scans := tmp_path / "scans").mkdir()
    for row, pixels in zip(rows, np.random.default_rng(0).integers(0, 256, (30, 8, 8), np.uint8), strict=True):
        Image.fromarray(pixels).save(scans / row["path"])
    for name, columns, unit in (("copy", ("path", "ill"), ()), ("scans", ("path", "ill", "code"), UNIT)):
        owner.command("data", "add", name, scans, "--labels", owner.file(rows, columns), "--target", "ill", *unit)
    encoder = install_tiny("bert", tmp_path, monkeypatch)
    texts = ("data", "add", "texts", owner.file(rows), "--encoder", encoder.name, "--text", "note", "--target", "ill")
    owner.command(*texts, *UNIT)
    assert cache_size_bytes()
    withdrawn(owner, "north4")
    assert (set(sizes(owner.store).values()), cache_size_bytes()) == ({29}, 0)
    assert (owner.command(*texts, "--force")["withdrawn_rows"], cache_size_bytes()) == (1, 0)


def test_a_crash_at_any_write_withdraws_from_all_datasets_or_from_none(owner, tmp_path, monkeypatch):
    path = owner.file(people())
    owner.add("plain", path, schema("age", "pulse"))
    owner.add("visits", path, schema("age", "pulse", "weight"), *UNIT)
    context, outcomes = genesis_context(owner.home, owner.home.load_genesis()), set()
    for last in count():
        root = shutil.copytree(owner.home.root, tmp_path / f"try{last}")
        store, passes, crashed = DatasetStore(Home(root)), count(), tmp_path / f"crashed{last}"
        plan = plan_withdrawal(store, context, ["north5"])

        def crash(_descriptor, root=root, passes=passes, last=last, crashed=crashed):
            if next(passes) == last:  # a killed process cleans nothing up
                shutil.copytree(root, crashed)
                raise KeyboardInterrupt

        with monkeypatch.context() as patch:
            patch.setattr(durable.os, "fsync", crash)
            try:
                withdraw(store, plan, is_node_running=False)
                break
            except KeyboardInterrupt:
                pass
        for after in (store, DatasetStore(Home(crashed))):
            is_listed = bool(load_withdrawals(after.home).people)
            after.home.confirm_withdrawals()  # a copy would be unusable in any case
            assert all(size == 80 - is_listed or not is_usable(after, name) for name, size in sizes(after).items())
            recover(after, context)  # as a node does before each round
            assert sizes(after) == dict.fromkeys(("plain", "visits"), 80 - is_listed)
            outcomes.add(is_listed)
    assert outcomes == {False, True}


def test_a_restored_home_releases_from_a_table_only_after_the_owner_confirms_the_list(owner, tmp_path):
    path = owner.file(people())
    owner.add("table", path, DICTIONARY, *UNIT)
    old = owner.store.path("table").read_bytes()
    withdrawn(owner, "north1")
    shutil.copytree(owner.home.root / "config", tmp_path / "new" / "config")
    new = Owner(Home(tmp_path / "new"))
    new.add("table", path, DICTIONARY)
    assert not withdrawn(new, "north2")["is_confirmed"]
    with pytest.raises(PolicyError, match="data withdraw --confirm-list"):
        check_withdrawals(new.store, new.store.describe(Event.COUNT, "table"))
    withdrawn(new, "--confirm-list")
    assert (is_usable(new.store, "table"), sizes(new.store)) == (True, {"table": 78})

    owner.store.path("table").write_bytes(old)
    assert not is_usable(owner.store, "table")
    withdrawn(owner, "--resume")
    assert (is_usable(owner.store, "table"), sizes(owner.store)) == (True, {"table": 79})
    owner.home.data_key_file.unlink()
    write_seed(owner.home.data_key_file, bytes(32))
    with pytest.raises(HomeError, match="another data key"):
        store_dataset(owner.store, GateContext(), "table", shard_of(path, DICTIONARY, "code"))


def test_a_dataset_from_python_inherits_restrictions(owner):
    path = owner.file(people())
    owner.add("strict", path, schema("age", "pulse"), *owner.strict, *UNIT)
    store_dataset(owner.store, GateContext(), "python", shard_of(path, schema("age", "weight"), "code"))
    assert owner.restrictions("python") == owner.restrictions("strict")


def world_of(folder, rows, is_table=False, sites=4, **policy):
    """The first site has identifiers, and this number of rows."""
    world = World(folder, sites, **policy)
    columns = {name: {} for name in ("age", "pulse", "ill")}
    encoding = Schema.from_document({"version": SCHEMA.version, "columns": columns}) if is_table else SCHEMA
    store_dataset(
        world.sites[0].gate.store,
        GateContext(),
        "shard",
        shard_of(patients(folder, "site0", rows), encoding, "patient"),
    )
    return world


def withdraw_last(site, **options):
    plan = plan_withdrawal(site.gate.store, site.context(), [f"site0{ROWS - 1}"])
    withdraw(site.gate.store, plan, **options)
    return [one.effect for one in plan.tasks]


@pytest.mark.parametrize(("is_table", "is_node_running"), [(False, False), (True, True)])
async def test_a_private_task_goes_on_with_the_vector_of_a_file_without_the_person(tmp_path, is_table, is_node_running):
    vectors = []
    for rows in (ROWS, ROWS - 1):
        world = world_of(tmp_path / str(rows), rows, is_table, sites=3)
        site = world.sites[0]
        world.publish(epsilon=2, shape={"rounds": 2, "clients_min": 3, "clients_start": 3})
        await world.step()
        await world.step()  # the update of round 1 is held, and not yet masked
        if rows == ROWS:
            assert withdraw_last(site, is_node_running=is_node_running) == ["continues"]
            assert (bool(list(site.home.held.iterdir())), list(site.gate.store.views.folder.rglob("*.npz"))) == (
                is_node_running,
                [],
            )
        await world.play()
        assert (world.chain.task.status, [total.sites for total in world.totals.values()]) == (TaskStatus.DONE, [3, 3])
        current = version_of(site.home.shard)
        assert {one.version for one in site.gate.ledger.entries() if one.event is Event.MASKED} == {current}
        vectors.append([serialize_statistic(found) for _, found in site.computed[site.task.id, 1]])
    (with_person, afterwards), [without_person] = vectors
    assert with_person != afterwards == without_person


@pytest.mark.slow
async def test_exact_sums_stop_and_the_owner_can_go_on_by_accepting_the_risk(tmp_path):
    world = world_of(tmp_path, ROWS, exact=True, privacy="optional")
    site = world.sites[0]
    world.publish(Method.DESCRIBE, shape={"rounds": 25})
    await world.play()
    world.publish(is_masked=False)
    for one in world.sites:
        approve(one.gate, one.context(), one.task, "shard", Consent.EXACT, named=["unmasked-sums", "other-sites"])
    await world.play(rounds=1)
    assert withdraw_last(site, is_node_running=True) == ["finished", "stops"]
    assert [await site.do(duty) for duty in site.duties()] == [None]
    await world.play(world.sites[1:])
    world.publish(Method.DESCRIBE, shape={"rounds": 25})
    assert ([await site.do(duty) for duty in site.duties()], "--allow changed-data" in site.refusal) == ([None], True)
    approve(site.gate, site.context(), site.task, "shard", Consent.DIFFERENCING)
    await world.play()
    assert (world.chain.task.status, world.totals[1].sites) == (TaskStatus.DONE, 4)


async def test_a_personalised_model_neither_survives_a_withdrawal_nor_returns_from_a_running_job(tmp_path):
    world = world_of(tmp_path, ROWS, sites=1)
    [site] = world.sites
    world.publish(epsilon=2, is_masked=False, shape={"clients_min": 1, "clients_start": 1})
    await world.step()
    entry = site.gate.plan_model(site.context(), site.task, 1).entry

    def finish_training(number):
        paths = [tmp_path / "personal", tmp_path / "average"]
        for path in paths:
            path.touch()
        keep_personal_model(site.gate.store, Slot(site.task.id, number, 0), entry, PersonalFiles(*map(str, paths)))

    finish_training(1)
    assert len(list(site.home.own_models.iterdir())) == 2
    withdraw_last(site, is_node_running=True)
    with pytest.raises(PolicyError, match="during the round"):
        finish_training(2)
    assert list(site.home.own_models.iterdir()) == []


async def test_an_output_that_was_computed_before_a_withdrawal_is_not_released(tmp_path):
    world = world_of(tmp_path, ROWS, sites=1)
    [site] = world.sites
    world.publish(epsilon=2, is_masked=False, shape={"clients_min": 1, "clients_start": 1})
    await world.step()
    plan, key = site.gate.plan_model(site.context(), site.task, 1), site.task.key
    derived = [site.home.rounds / f"control-{key[:16]}.safetensors", site.home.own_models / f"{key}.safetensors"]
    derived.append(site.home.held / f"{key}-2-residual")
    for path in derived:
        path.parent.mkdir(exist_ok=True)
        path.touch()
    withdraw_last(site, is_node_running=True)
    with pytest.raises(PolicyError, match="withdrawn from dataset shard during the round"):
        site.gate.release(site.context(), site.task, replace(plan.entry, blob="00"))
    assert [path for path in derived if path.exists()] == []


def test_an_older_datasets_mapping_is_named_and_its_pinned_version_survives_another_import(owner):
    rows, store = people(), owner.store
    rows[7]["ward"] = "moved to Lyon"
    (owner.folder / "table.toml").write_text('value.ward."moved to Lyon" = "a"')
    shard = shard_of(owner.file(rows), schema("age", "ward"), "code")
    store_dataset(store, GateContext(), "old", without_counts(shard))
    version = store.version("old")
    for pinned in ("another version", version):
        store.save("old", shard, store.policy("old"), pinned=[pinned])
        assert (store.version("old") == version) == (pinned == version)

    said = attempt(owner, "north7", "--yes").stdout
    assert "NOT REACHED: the stored column mapping of dataset old may quote them in value.ward" in said
    store_dataset(store, GateContext(), "old", shard)
    assert b"Lyon" not in store.load("old").answers


def test_an_older_dataset_is_restored_with_the_version_that_a_pending_personalisation_needs(owner):
    rows, store, task = people(), owner.store, bytes(32)
    rows[7]["ward"] = "moved to Lyon"
    (owner.folder / "table.toml").write_text('value.ward."moved to Lyon" = "a"')
    file, encoding = owner.file(rows), schema("age", "ward")
    store_dataset(store, GateContext(), "old", without_counts(shard_of(file, encoding, "code")))
    attempt(owner, "north7", "--yes")
    version = store.version("old")
    pending = PendingPersonalisation(1, 0, "old", version, True, 0, None, "", 0, False, "")
    store_pending(store, task, pending, {"trained": file})
    store.path("old").unlink()

    restored = run(*owner.arguments("old", file, encoding, *UNIT))

    assert store.version("old") == version
    assert "may quote people who have withdrawn" in " ".join(restored.stderr.split())
    discard_pending(store.home, task)
    assert "version 0.8" not in run(*owner.arguments("old", file, encoding, *UNIT, "--force")).stderr
    assert b"Lyon" not in store.load("old").answers


def test_an_older_text_dataset_keeps_its_pinned_version(owner, monkeypatch):
    store, shard = owner.store, shard_of(owner.file(people()), schema("age"), "code")
    store_dataset(store, GateContext(), "old", shard)
    version = store.version("old")
    for pinned in ("another version", version):
        monkeypatch.setattr(importing, "_pinned_versions", lambda *_, pinned=pinned: {pinned})
        stored = importing.store_dataset(store, GateContext(), "old", replace(shard, text_column="note"))
        assert ("Predict with --text note" in str(stored.warnings)) == (pinned == version)
        assert (store.version("old") == version) == (pinned == version)
