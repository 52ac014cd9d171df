"""Task settings, disclosures and transaction bodies as names and values, in the terms and units of a task file."""

import json
from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import Any

from bflnode.consensus.chain.screen_records import COSINE_SCALE, NORM_SCALE
from bflnode.node.api.learning_types import Disclosure
from bflnode.node.support.formatting import class_list, duration, moment, printable, short, size_text
from bflnode.node.support.setting_fields import fields_in

Facts = list[tuple[str, object]]

SETTING_KEYS: Mapping[str, tuple[str, int]] = {
    field: (key, scale) for key, (field, scale) in fields_in("specification").items() if field != key
}
"""The fields of a specification that a task file spells differently: the key, and the field's units per unit."""

_RENAMED = {
    "initial_model": "initial",
    "probe_set": "probe",
    "validation_set": "validation",
    "model_bytes": "model size",
    **{field: key for key, (field, _) in fields_in("terms").items()},
    "is_masked": "secure_aggregation",
    "shares_noise": "shared_noise",
    "has_site_effects": "site_effects",
    "histogram": "samples, levelled over classes",
    "outputs": "output models",
    "triangle": "similarities",
    "bitmap": "available models",
    "flags": "flagged models",
}

_SCALES = {"permille": 1000, "milli": 1000, "micro": 10**6, "nano": 10**9, "pico": 10**12}
"""Suffixes of fields that store a number as an integer."""

SUM_SETTINGS = ("name", "rounds", "reward", "clients_min", "clients_start", "clients_max")
"""The fields of a specification that apply without local training."""

_SPLIT = ("value", "reputation", "aggregator", "centre")
_TEXTS = ("name", "class_names", "columns", "architecture", "metric")
_PACKED = ("triangle", "losses", "report")
_SCREENING_SCALES = {"norms": NORM_SCALE, "agreements": COSINE_SCALE}
_ID_DIGITS = 64


def setting_facts(specification: Mapping[str, Any], *, trains_locally: bool = True) -> Facts:
    """A specification's JSON under the keys of a task file, without the name and the files that the task lacks."""
    found: Facts = []
    for field, value in specification.items():
        if field in ("name", "deadlines") or not (trains_locally or field in SUM_SETTINGS):
            continue
        if field in SETTING_KEYS:
            key, scale = SETTING_KEYS[field]
            found.append((key, _number(value, scale)))
        elif field == "reward":
            found.append((field, f"{_tokens(value)} per round"))
        elif field == "tolerance":
            found.append(("similarity tolerance", _number(value, 10_000)))
        else:
            found += _field_facts(field, value, {})
    return [*found, *_deadline_facts(specification["deadlines"])]


def _deadline_facts(deadlines: Mapping[str, int]) -> Facts:
    seconds = {name.removesuffix("_ms"): f"{_number(value, 1000)} s" for name, value in deadlines.items()}
    phases = ", ".join(f"{phase} {seconds[phase]}" for phase in ("reveal", "available", "attest"))
    grace = _number(deadlines["grace_permille"], 10)
    return [
        ("times.registration", seconds["registration"]),
        ("times.training", seconds["commit"]),
        ("times.aggregation", seconds["aggregate"]),
        ("other deadlines", phases),
        ("straggler grace", f"{grace} %, at least {seconds['grace_floor']}"),
    ]


def items_text(found: Disclosure) -> str:
    """The items as one enumeration."""
    return "; ".join(item["text"] for item in found["items"])


def chain_facts(found: Disclosure | None, indent: str = "") -> list[tuple[str, str]]:
    """The rows of a consent; none for None."""
    if found is None:
        return []
    warning = [(f"{indent}warning", found["warning"])] if found["warning"] else []
    return [(f"{indent}kept", f"on the chain for good: {items_text(found)}"), *warning]


def body_facts(body: Mapping[str, Any], labels: Mapping[str, str]) -> Facts:
    """A transaction body's JSON. `labels` has texts for the ids of accounts and tasks; other ids are shortened."""
    found: Facts = []
    for field, value in body.items():
        if field == "slot":
            found += _field_facts("task", value["task"], labels)
            found.append(("learning round", f"{value['number']}, attempt {value['attempt'] + 1}"))
        elif field == "specification":
            found += [("name", value["name"]), *setting_facts(value, trains_locally=_trains_locally(body))]
        elif field == "terms":
            found += [(f"split.{part}", f"{_number(value[part], 100)} %") for part in _SPLIT if value[part]]
            found += body_facts(_effective_terms(value), labels)
        elif field == "approvals":
            found.append(("approved by", ", ".join(_text(one["account"], labels) for one in value)))
        elif field == "actions":
            found += [("action", _action_text(action, labels)) for action in value]
        elif field == "sums":
            found += body_facts(value, labels)
        else:
            found += _field_facts(field, value, labels)
    return found


def _trains_locally(publication: Mapping[str, Any]) -> bool:
    from bflnode.consensus.chain.transaction import TaskPublish
    from bflnode.consensus.codec.record_json import parse_record
    from bflnode.node.task_profile import profile_of

    return profile_of(parse_record(TaskPublish, json.dumps(publication), "task")).trains_locally


def _effective_terms(terms: Mapping[str, Any]) -> dict[str, Any]:
    """The terms that are set and apply, except the split. A single class is only a placeholder."""
    omitted = list(_SPLIT)
    if terms["pay"] != "shapley":
        omitted += ["unseal_ms", "value_ms", "judge_ms"]
    if len(terms.get("class_names", ())) == 1:
        omitted.append("class_names")
    return {key: term for key, term in terms.items() if term and key not in omitted}


def _action_text(action: Mapping[str, Any], labels: Mapping[str, str]) -> str:
    details = body_facts({field: value for field, value in action.items() if field != "kind"}, labels)
    return ", ".join([action["kind"].replace("_", " "), *(f"{name} {text}" for name, text in details)])


def _field_facts(field: str, value: Any, labels: Mapping[str, str]) -> Iterator[tuple[str, object]]:
    """One field, whose name tells its unit. Absent values give no line."""
    if value in (None, "", []) or (isinstance(value, str) and value.startswith("0" * _ID_DIGITS)):
        return
    name = _RENAMED.get(field, field)
    stem, _, unit = field.rpartition("_")
    values = value if isinstance(value, list) else [value]
    if isinstance(values[0], Mapping):
        yield from ((f"{name}.{key}", text) for one in values for key, text in body_facts(one, labels))
    elif field in _TEXTS:
        yield name, class_list([str(one) for one in values])
    elif field == "amount":
        yield name, _tokens(value)
    elif field in _PACKED and isinstance(value, str):
        yield name, f"{size_text(len(value) // 2)} (see --json)"
    elif field == "sketches":
        yield "update sketches", f"{len(values)} (see --json)"
    elif field in ("bitmap", "flags"):
        yield name, int(value, 16).bit_count()
    elif unit in ("bytes", "size"):
        yield name.replace("_bytes", " size"), size_text(value)
    elif unit == "ms":
        yield (stem, moment(value)) if stem == "time" else (f"{stem.replace('_', ' ')} time", duration(value))
    elif field in _SCREENING_SCALES:
        yield f"update {field}", class_list([f"{one / _SCREENING_SCALES[field]:.3g}" for one in values])
    elif unit in _SCALES:
        yield stem, ", ".join(_number(one, _SCALES[unit]) for one in values)
    else:
        yield name, class_list([_text(one, labels) for one in values])


def _text(value: object, labels: Mapping[str, str]) -> str:
    if not isinstance(value, str):
        return printable(value)
    return labels.get(value, short(value)) if len(value) >= _ID_DIGITS else value.replace("_", "-")


def _number(units: int, scale: int) -> str:
    return f"{Decimal(units) / scale:f}"


def _tokens(amount: int) -> str:
    number = _number(amount, _SCALES["micro"])
    return "1 token" if number == "1" else f"{number} tokens"
