"""The validation set of a trial with Shapley pay. As in the demo, one site is the requester and keeps its key."""

import logging
import secrets
from collections.abc import Iterator, Sequence
from dataclasses import replace

from bflnode.consensus.chain.terms import takes_size_allowance
from bflnode.fl.aggregate.paa_prototypes import serialize_samples
from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, concatenated
from bflnode.fl.data.splitting import all_records
from bflnode.fl.data.validation_split import FEW_SAMPLES, keyed_validation_rows, shuffled, validation_rows
from bflnode.fl.linkage.row_matching import without_rows
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.derivation import derivation
from bflnode.fl.tables.views.rows import view_of
from bflnode.node.config.home import Home
from bflnode.node.duties.seal_keys import SealKeys
from bflnode.node.ingest.datasets import MAX_SAMPLE_FILES_BYTES
from bflnode.node.membership.founding.introducing import learnt_first
from bflnode.node.membership.founding.network_file import Agreement, TrialValidation, provisional_task
from bflnode.node.privacy.datasets.published_samples import save_sample_record
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.tasks.publish import MOST_VALIDATION_SAMPLES, samples_for, seal_validation
from bflnode.node.testnets.folder import Testnet
from bflnode.node.testnets.models import founding_model
from bflnode.storage.blob_store import BlobStore

_log = logging.getLogger(__name__)

_REMEDY = "add data, name other samples with `testnet run --set validation=PATH`, or leave out --pay"


def needs_hold_out(agreement: Agreement) -> bool:
    """Whether the validation set must come from the sites' data."""
    return agreement.network.pay == "shapley" and not agreement.network.validation


def is_private(agreement: Agreement) -> bool:
    """Whether the founding task has differential privacy."""
    return agreement.task.body.terms.epsilon_milli > 0


def hold_out(agreement: Agreement, shards: Sequence[Shard]) -> tuple[Agreement, list[Shard]]:
    """The agreement with a validation set from these datasets, and the datasets without it; raises `DatasetError`."""
    sample_bytes = 4 * shards[0].train.inputs[0].size + 16  # at most float32 inputs, a label and a target
    limit = min(MOST_VALIDATION_SAMPLES, MAX_SAMPLE_FILES_BYTES // 2 // sample_bytes)
    try:
        if is_private(agreement):
            masks = keyed_validation_rows(shards, limit, secrets.token_bytes(32))
        else:
            masks = validation_rows(shards, limit, agreement.network.seed)
        rest = [without_rows(shard, mask.tolist()) for shard, mask in zip(shards, masks, strict=True)]
    except DatasetError as error:
        raise DatasetError(f"--pay shapley: {error}: {_REMEDY}") from error
    pairs = list(zip(shards, masks, strict=True))
    held = [(shard, all_records(shard).take(mask.nonzero()[0])) for shard, mask in pairs if mask.any()]
    samples = concatenated([_task_inputs(agreement, shard, rows) for shard, rows in held])
    if not len(samples):
        raise DatasetError(f"--pay shapley: none of the held-out rows has an outcome: {_REMEDY}")
    if is_private(agreement):  # the rows' order comes from a seeded train/test split, which depends on all persons
        samples = shuffled(samples, secrets.token_bytes(32))
    people = tuple((shard.unit, rows.units) for shard, rows in held if shard.unit and rows.units is not None)
    validation = replace(_sealed(samples), people=people)
    origin = f"{len(samples):,} of {sum(map(len, masks)):,} samples are held out by person"
    _announce(agreement, samples, origin)
    return _with_validation(agreement, validation), rest


def with_named_validation(agreement: Agreement) -> Agreement:
    """The agreement with the samples in its `validation` setting, which each site's gate checks like a probe set."""
    settings, learnt = agreement.task.settings, learnt_first(agreement.task)
    assert settings is not None, "a founding task has them"
    assert learnt.model is not None, "recipes were refused"
    read = samples_for(settings, agreement.folder, learnt.model, learnt.class_names)
    assert read.validation is not None, "the settings name one"
    _announce(agreement, read.validation, f"{len(read.validation):,} samples of {settings.validation} serve")
    agreement = _with_validation(agreement, _sealed(read.validation))
    supplied = agreement.task.supplied
    supplied = replace(supplied, samples=(*supplied.samples, ("validation", read.sources["validation"])))
    return replace(agreement, task=replace(agreement.task, supplied=supplied))


def store_validation(home: Home, agreement: Agreement) -> None:
    """Give a home the sealed set, if any. The requester also gets its key, and its people for later withdrawals."""
    if (validation := agreement.validation) is None:
        return
    BlobStore(home.blobs).put(validation.sealed.content)
    if home.root.name == agreement.network.admitting:
        SealKeys(home.seals).keep(validation.sealed.key)
        save_sample_record(DatasetStore(home), agreement.task.body, "validation", validation.people)


def _task_inputs(agreement: Agreement, shard: Shard, rows: LabelledData) -> LabelledData:
    """Rows of a table with a data dictionary are encoded by the task's schema; others are inputs already."""
    if not shard.is_table:
        return rows
    derived = derivation(Schema.from_bytes(shard.schema), Schema.from_bytes(agreement.task.schema))
    return view_of(replace(shard, train=rows, test=rows), derived).train


def _sealed(samples: LabelledData) -> TrialValidation:
    sealed = seal_validation(serialize_samples(samples.inputs, samples.labels, samples.targets))
    return TrialValidation(sealed, len(samples))


def _with_validation(agreement: Agreement, validation: TrialValidation) -> Agreement:
    task = provisional_task(agreement.network, agreement.folder, validation.sealed)
    return replace(agreement, task=task, validation=validation)


def _announce(agreement: Agreement, samples: LabelledData, origin: str) -> None:
    _log.warning(
        "Shapley pay: %s as the validation set. These records have no differential privacy, and become readable by "
        "every node after training. %s is the requester, and keeps the key until then.",
        origin,
        agreement.network.admitting,
    )
    if absent := samples.histogram().count(0):
        _log.warning(
            "The validation set lacks %d of %d classes, so learning them earns nothing.", absent, samples.classes
        )
    elif len(samples) < FEW_SAMPLES // 2:
        _log.warning("With so few validation samples, the contributions are rough estimates.")


def allowance_notes(home: Home) -> Iterator[str]:
    """Where the size allowance does not apply to a trial with Shapley pay."""
    terms = home.load_genesis().tasks[0].terms
    assert terms is not None, "they state the pay"
    if not takes_size_allowance(terms):
        kind = "with differential privacy" if terms.epsilon_milli else "on sums"
        yield (
            f"The size allowance does not apply to a task {kind}, so a larger site may not earn more. It applies to "
            "gradient training without an epsilon."
        )
    elif founding_model(home).roles.statistics:
        yield "The size allowance applies to this model's weights, but not to its BatchNorm statistics."


def validation_remarks(testnet: Testnet) -> list[str]:
    """The size of the validation set for the report, unless the counts of a partitioned dataset have it."""
    if not testnet.validation_samples or (testnet.samples and testnet.samples["held_out"]):
        return []
    return [f"The validation set for Shapley pay has {testnet.validation_samples:,} samples."]
