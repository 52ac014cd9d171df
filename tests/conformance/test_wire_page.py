"""docs/internals/wire.md specifies other implementations: its ids, kinds, limits and examples are the code's."""

import re
import types
from collections.abc import Iterator
from dataclasses import MISSING, asdict, fields, replace
from enum import IntEnum
from pathlib import Path
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

import numpy as np
import pytest
from nacl.bindings import crypto_secretbox_open

from bflnode.consensus.chain import block, genesis, specification, task, terms
from bflnode.consensus.chain import transaction as transactions
from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.selection_terms import SelectionTerms
from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.transaction import BODIES, Kind, Transfer, sign_transaction
from bflnode.consensus.codec.blob import CHUNK_BYTES, manifest_of
from bflnode.consensus.codec.encoding import encode
from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import MAX_INTEGER, TOKEN, AccountId, AtMost, Between, ChainId
from bflnode.consensus.ledger import genesis_state
from bflnode.consensus.lightclient import verifier as light
from bflnode.consensus.state import archive, membership, snapshot, state_proof, tables
from bflnode.consensus.state import task_tables as economy_tables
from bflnode.consensus.state.tree import Cell, Table
from bflnode.fl.data._input_record import ImageTransform, InputRecord
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.tables.encoding import fill_inputs
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.p2p import messages
from bflnode.node.p2p.notices import NOTICE
from bflnode.node.p2p.transport import streams
from bflnode.node.p2p.transport.peer_identity import peer_id_text
from bflnode.node.p2p.transport.records import LARGE_RECORDS_PROTOCOL
from bflnode.node.p2p.transport.streams import framed
from bflnode.node.tasks.publish import seal_validation
from tests.consensus.economy.test_repetition import REPEATING
from tests.consensus.setups import make_keys, make_setup

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "internals/wire.md").read_text(encoding="utf-8")
ROWS = [
    tuple(cell.strip() for cell in line.strip("|").split("|")) for line in PAGE.splitlines() if line.startswith("|")
]
SEED = bytes([7]) * 32
KEY = SecretKey.from_seed(SEED)
CHAIN = ChainId(bytes(range(32)))


LAYOUT = [
    entry
    for module in (tables, economy_tables, membership, archive)
    for entry in vars(module).values()
    if isinstance(entry, Table | Cell)
]


def test_the_page_names_exactly_the_protocols_that_there_are() -> None:
    named = set(re.findall(r"/bflnode/[a-z-]+/\d+", PAGE))
    assert named == {
        *messages.PUSHES,
        *messages.REQUESTS,
        *messages.OPTIONAL_REQUESTS,
        messages.FOLLOW,
        messages.DECISIONS,
        messages.REVOCATIONS,
        messages.JOIN,
        messages.HOLDINGS,
        messages.PRESENCE,
        messages.DIAL_BACK,
        messages.FINALS,
        messages.SNAPSHOTS_IN_PARTS,
        NOTICE,
        LARGE_RECORDS_PROTOCOL,
    }


def test_the_page_names_every_kind_of_transaction_with_its_number() -> None:
    listed = {row[0] for row in ROWS if re.fullmatch(r"\d+ [A-Z_]+", row[0])}
    assert listed == {f"{kind.value} {kind.name}" for kind in Kind}


@pytest.mark.parametrize(
    ("name", "size"),
    [
        ("request", streams.MAX_REQUEST_BYTES),
        ("response", streams.MAX_ANSWER_BYTES),
        ("push", streams.MAX_PUSH_BYTES),
        ("gossip message", messages.MAX_GOSSIP_BYTES),
    ],
)
def test_limits_are_the_codes(name: str, size: int) -> None:
    assert [row[1] for row in ROWS if row[0] == name and row[1].replace(",", "").isdigit()] == [f"{size:,}"]


def test_the_page_lists_the_kinds_without_a_nonce() -> None:
    listed = re.findall(r"(\d+)(?: to (\d+))?", PAGE.partition("\n- Kinds ")[2].partition(" set nonce")[0])
    numbers = {number for first, last in listed for number in range(int(first), int(last or first) + 1)}
    assert numbers == transactions.FREE_KINDS


def test_the_number_of_fields_of_each_body_is_the_codes() -> None:
    """One comma between two fields, outside inner brackets."""
    for kind, body in BODIES.items():
        [text] = [row[1] for row in ROWS if row[0] == f"{kind.value} {kind.name}"]
        fields = len(body.__dataclass_fields__)
        assert _items(text) == fields, (kind, text)


def _items(text: str) -> int:
    """Items of the array that a text begins with."""
    depth, commas, array = 0, 0, _array(text)
    for character in array:
        depth += (character in "[(") - (character in "])")
        commas += character in ",;" and depth == 1
    return commas + 1 if array[1:-1].strip() else 0


def _array(text: str) -> str:
    """The array that a text begins with."""
    depth = 0
    for position, character in enumerate(text):
        depth += (character in "[(") - (character in "])")
        if not depth:
            return text[: position + 1]
    raise AssertionError(f"no array in {text!r}")


def _shape(kind: type[Record]) -> str:
    """A record as the page writes it: names in order, which of them are records or arrays, defaults at the end."""
    hints = get_type_hints(kind, include_extras=True)
    shown = [(field.default is MISSING, _field(field.name, hints[field.name])) for field in fields(kind)]
    always, optional = (", ".join(text for is_always, text in shown if is_always is wanted) for wanted in (True, False))
    return f"[{always}; {optional}]" if optional else f"[{always}]"


def _field(name: str, kind: Any) -> str:
    if get_origin(kind) is Annotated:
        kind = get_args(kind)[0]
    if get_origin(kind) in (Union, types.UnionType):
        return _field(name, next(inner for inner in get_args(kind) if inner is not type(None))) + "?"
    if get_origin(kind) is tuple:
        return f"{name}: [{_record_name(get_args(kind)[0])}…]"
    return f"{name}: {_record_name(kind)}".removesuffix(": ").rstrip()


def _record_name(kind: Any) -> str:
    return f"{kind.__name__} " if isinstance(kind, type) and issubclass(kind, Record) else ""


def _records() -> Iterator[type[Record]]:
    """Those that the page writes out: of genesis, blocks and state with all that is in them, and of files."""
    waiting: list[Any] = [genesis.Genesis, block.Header, snapshot.Snapshot, light.LightChain, transactions.Slot]
    return _reachable([*waiting, state_proof.StateProof, *(entry.record_type for entry in LAYOUT)])


def _reachable(waiting: list[Any]) -> Iterator[type[Record]]:
    """These records, and all records nested in them."""
    seen = {block.CommitSignature, block.BlockCommit}  # written with the signatures in it
    while waiting:
        kind = waiting.pop()
        if isinstance(kind, type) and issubclass(kind, Record) and kind not in seen:
            seen.add(kind)
            yield kind
            waiting += get_type_hints(kind, include_extras=True).values()
        waiting += [] if isinstance(kind, type) else get_args(kind)


def test_the_page_writes_every_record_as_it_is() -> None:
    starts = {found[1]: found.end() for found in re.finditer(r"^(\w+) += (?=\[)", PAGE, flags=re.MULTILINE)}
    shown = {name: " ".join(_array(PAGE[start:]).split()) for name, start in starts.items()}
    records = {kind.__name__: _shape(kind) for kind in _records()}

    assert {name: shown.get(name) for name in records} == records


def test_the_page_lists_every_default_that_is_not_zero() -> None:
    defaults = {
        f"{kind.__name__}.{field.name}": str(field.default).lower()
        for kind in _reachable([*_records(), *BODIES.values()])
        for field in fields(kind)
        if field.default not in (MISSING, None, 0, "", (), b"", bytes(32))
    }
    table = PAGE.split("| field | default |")[1].split("\n\n")[0]

    assert dict(re.findall(r"^\| `(\S+)` \| (\w+) \|$", table, flags=re.MULTILINE)) == defaults


def _number(value: int) -> str:
    for offset in (0, 1):
        if value > 2**24 and (value + offset).bit_count() == 1:
            return f"2^{(value + offset).bit_length() - 1}" + " - 1" * offset
    return f"{value:,}"


def _limits(kind: type[Record]) -> str:
    """A record's cell in the table of field limits. Fields with equal limits stand together."""
    names: dict[str, list[str]] = {}
    for name, hint in get_type_hints(kind, include_extras=True).items():
        match get_args(hint)[1] if get_origin(hint) is Annotated else None:
            case AtMost(size):
                names.setdefault(f"up to {_number(size)}", []).append(f"`{name}`")
            case Between(low, high) if (low, high) != (0, MAX_INTEGER):
                names.setdefault(f"{_number(low)} to {_number(high)}", []).append(f"`{name}`")
    return "; ".join(f"{', '.join(group)} {limit}" for limit, group in names.items())


def _limit_rows() -> dict[str, str]:
    """The limits of all records in a genesis, a header or a transaction."""
    bodies = {body: kind.name for kind, body in BODIES.items()}
    records = _reachable([*reversed(bodies), transactions.Transaction, block.Header, genesis.Genesis])
    return {bodies.get(kind, kind.__name__): _limits(kind) for kind in records if _limits(kind)}


def test_field_limits_are_the_codes() -> None:
    section = PAGE.split("### Field limits")[1].split("\n#")[0]

    assert dict(re.findall(r"^\| (\w+) \| (.+) \|$", section, flags=re.MULTILINE)) == _limit_rows()


def test_the_page_has_every_key_of_the_state_with_its_record() -> None:
    keys = {(entry.prefix if isinstance(entry, Table) else entry.key).decode(): entry.record_type for entry in LAYOUT}
    shown = {key: row[1] for row in ROWS if len(row) == 3 for key in re.findall(r"`([a-z-]+/[a-z-]*)", row[0])}

    assert shown == {key: record.__name__ for key, record in keys.items()}


GENESIS_STATE = PAGE.partition("The **genesis state**")[2].partition("\n## ")[0]


def _changed_fields(before: dict[str, Any], after: dict[str, Any]) -> Iterator[str]:
    for name, value in before.items():
        if isinstance(value, dict):
            yield from _changed_fields(value, after[name])
        elif value != after[name]:
            yield name


def test_the_genesis_state_names_exactly_the_terms_that_the_chain_sets() -> None:
    """Each kind of task is tried with each flag set, so a flag that the chain overwrites must change."""
    flags = [field.name for field in fields(terms.Terms) if isinstance(field.default, bool)]
    kinds = [{}, {"selection": SelectionTerms("loss", False, 0, True)}, *({"sums": SumTerms(one, 8)} for one in Method)]
    changed = set()
    for kind in kinds:
        for flag in flags:
            sent = replace(terms.BFLN_TERMS, **kind, **{flag: True})
            changed.update(_changed_fields(asdict(sent), asdict(terms.terms_in_force(sent, rules_of(LATEST_EDITION)))))
    sentence = GENESIS_STATE.partition("In its terms")[2].partition(".")[0]

    assert set(re.findall(r"`(\w+)`", sentence)) == changed


def test_the_genesis_state_names_every_key_and_every_optional_field_of_a_task_that_it_has() -> None:
    setup = make_setup(**REPEATING, members=4, has_fixed_validators=True, rule=specification.StrategyId.PAA)
    state = genesis_state(setup.genesis(make_keys(4)))
    [(_, first)] = tables.TASKS.scan(state, b"")
    named = {field.name for field in fields(first) if field.default not in (MISSING, getattr(first, field.name))}
    cells = [entry for entry in LAYOUT if isinstance(entry, Cell) and entry.get(state) is not None]
    named |= {cell.key.decode().removeprefix("cell/") for cell in cells}
    records = {one.record_type.__name__ for one in LAYOUT if isinstance(one, Table) and list(one.scan(state, b""))}
    words = set(re.findall(r"[\w-]+", GENESIS_STATE.lower()))

    assert {"keeps_clusters", "members", "Stake"} < named | records
    assert {name.lower() for name in named | records} - words == set()


@pytest.mark.parametrize(
    ("field", "choices"),
    [
        ("mode", genesis.Mode),
        ("probe_mode", specification.ProbeMode),
        ("weighting", specification.Weighting),
        ("rule", specification.StrategyId),
        ("similarity", specification.Similarity),
        ("combination", specification.AggregationFunctionId),
        ("election", terms.Election),
        ("pay", terms.Pay),
        ("local_training", terms.LocalTraining),
        ("image_shifts", terms.ImageShifts),
        ("screen", terms.Screen),
        ("recipe_training", terms.RecipeTraining),
        ("status", task.TaskStatus),
        ("phase", task.Phase),
        ("exclusion", task.Exclusion),
        ("stage", economy_tables.Stage),
    ],
)
def test_choices_have_the_codes_numbers(field: str, choices: type[IntEnum]) -> None:
    [text] = [row[1] for row in ROWS if row[0] == f"`{field}`"]
    expected = ", ".join(f"{choice.value} {choice.name}" for choice in choices)

    assert text.upper().replace("NO COMMIT", "NO_COMMIT").replace("NO REVEAL", "NO_REVEAL") == expected


def test_the_protocol_of_the_page_is_the_codes() -> None:
    assert f"This page describes protocol version {messages.PROTOCOL_VERSION}." in PAGE


def test_the_example_of_the_encoding_is_right() -> None:
    value = (1, -1, 128, 300, -200, True, b"\x00\xff", "id", (), (b"",))
    [shown] = re.findall(r"^= ([0-9a-f ]+)$", PAGE, flags=re.MULTILINE)
    assert encode(value).hex() == shown.replace(" ", "")


def test_the_manifest_with_an_input_record_is_right() -> None:
    steps = ImageTransform(resize=(8,), mean=(0.25,), std=(0.5,))
    record = InputRecord(kind="transform", dtype="float32", shape=(3, 8, 8), transform=steps)
    section = PAGE.split("#### Input records")[1].split("\n### ")[0]
    [shown] = re.findall(r"^\{.*\}$", section, flags=re.MULTILINE)
    assert TaskManifest.from_bytes(shown.encode()) == TaskManifest(class_names=("a", "b"), inputs=record)
    assert f"`{manifest_of([shown.encode()]).id.hex()}`" in section
    assert [one.name for one in (*fields(record), *fields(steps)) if f"`{one.name}`" not in section] == []


def test_the_examples_are_right() -> None:
    peer = peer_id_text(SEED)
    signed = messages.hello_payload(peer, KEY.account)
    transfer = sign_transaction(KEY, CHAIN, Transfer(AccountId(bytes(32)), TOKEN), nonce=3)
    manifest = manifest_of([b"x" * CHUNK_BYTES + b"y"])
    expected = [
        *(KEY.account.hex(), peer, signed.hex(), KEY.sign("hello", CHAIN, signed).hex()),
        *(transfer.payload.hex(), transfer.id.hex(), transfer.signature.hex()),
        framed(messages.BlocksRequest(1, 32).to_bytes()).hex(),
        messages.MembershipRequest(None).to_bytes().hex(),
        *(manifest.to_bytes().hex(), manifest.id.hex()),
    ]
    examples = PAGE.split("## Test vectors")[1]
    assert re.findall(r"\| `([0-9A-Za-z]+)` \|$", examples, flags=re.MULTILINE) == expected


def test_the_example_of_a_schema_has_the_codes_bytes_and_inputs() -> None:
    shown_id, text = re.findall(r"four inputs, and the blob id\s`(\w+)`:\s+```json\n(.+)\n", PAGE)[0]
    age = NumberColumn(name="âge", low=0, centre=60, scale=15, has_indicator=True)
    columns = age, CategoryColumn(name="sex", levels=("f", "m"), missing=("?",)), NumberColumn(name="dose")
    target = NumberColumn(name="days", unit="d", centre=7, scale=2.5)
    schema = Schema(version=2, target="days", classes=(), columns=columns, numeric_target=target)
    inputs = np.zeros((2, 4), np.float32)
    for column, part, values in zip(columns, schema.parts, ([90, np.nan], [0, np.nan], [-9, 0.5]), strict=True):
        fill_inputs(inputs[:, part], column, np.array(values, float), schema.clip)

    assert (schema.to_bytes(), manifest_of([schema.to_bytes()]).id.hex()) == (text.encode(), shown_id)
    assert inputs.tolist() == [[2, 0, -1, -5], [0, 2, 0, 0.5]]


def test_a_schemas_keys_have_the_order_of_the_page() -> None:
    common = {"has_indicator": True, "codes": (0, 4), "rises_with": "yes"}
    limits = {"low": 1e-5, "high": 9, "centre": 2, "scale": 3, "missing": (-1,), "suspect": (8,)}
    number = NumberColumn(name="n", source="x[1]", unit="u", transform="asinh", **limits, **common)
    category = CategoryColumn(name="c", levels=("0", "4"), missing=("?",), **common)
    classes = TargetClass(name="no", values=("0",)), TargetClass(name="yes", at_least=1, below=2.5)
    schema = Schema(target="y", classes=classes, columns=(number, category), time=NumberColumn(name="t", scale=2))
    rest = '"indicator":true,"codes":[0,4],"rises_with":"yes"'

    assert schema.to_bytes().decode() == (
        '{"target":"y","clip":5,"time":[["column","t"],["scale",2]],'
        '"classes":[["no",["0"]],["yes",{"at_least":1,"below":2.5}]],'
        '"columns":[["n",{"source":"x[1]","unit":"u","low":1e-05,"high":9,"centre":2,"scale":3,"transform":"asinh",'
        f'"missing":[-1],"suspect":[8],{rest}}}],["c",{{"levels":["0","4"],"missing":["?"],{rest}}}]]}}'
    )


def test_a_sealed_validation_set_is_a_nonce_and_libsodiums_secretbox() -> None:
    sealed = seal_validation(b"samples")

    assert len(sealed.content) == 24 + 16 + len(b"samples")
    assert crypto_secretbox_open(sealed.content[24:], sealed.content[:24], sealed.key) == b"samples"
