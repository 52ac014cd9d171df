"""The gate's policy checks: one list for each class of output. Each check raises `PolicyError` to refuse.

Checks that read no row come first, so that the reason of a site that has not consented never depends on its data.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from types import MappingProxyType

from bflnode.consensus.chain.terms import selection_of
from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.manifest import RECIPE_PREFIX
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.forest import TREES
from bflnode.fl.models.gam import GAM
from bflnode.node.config.toml_file import shown
from bflnode.node.ingest.recipes import RecipeStore, UnapprovedRecipeError

from .context import NO_TASK, GateContext, TaskView
from .datasets.input_shapes import shape_refusal
from .datasets.rebuilt_home import ON_HOLD, is_on_hold
from .datasets.recorded_policy import policy_note
from .datasets.row_units import check_repeated_persons
from .datasets.store import DatasetStore
from .datasets.withdrawal_checks import check_withdrawals
from .disclosure.cohort_rules import check_cohort_policy, check_empty_analyses, check_masked_sites, check_site_totals
from .disclosure.consent import check_consent, check_metrics_consent, check_training_filters, check_unmasked_consent
from .disclosure.exact import check_history, has_row_sets, other_analyses
from .disclosure.task_consents import CODE, TaskConsentError, can_lift_default, check_default_lifted
from .disclosure.thresholds import check_raised_thresholds
from .guarantee import is_of_table
from .ledger import Approval, Event, LedgerEntry
from .output_classes import OutputClass, output_class
from .policy import Policy, PolicyError, load_policies
from .preparation import manifest_model


@dataclass(frozen=True, slots=True)
class Release:
    """An output that is about to leave, or an approval of a task's outputs.

    Attributes:
        policy: the policy of the entry's dataset.
        requires_privacy: resolves that policy's default, which may read the whole ledger.
    """

    store: DatasetStore
    context: GateContext
    task: TaskView
    entry: LedgerEntry
    policy: Policy
    requires_privacy: Callable[[], bool]

    @property
    def is_member_file(self) -> bool:
        """Whether this is the size in a founder's member file, which precedes the task and any consent to it."""
        return self.task.id == NO_TASK and self.entry.event is Event.COUNT


def check_policy(release: Release) -> None:
    """Apply the checks of all outputs, then those of the output's class. A requester's file has its own list."""
    require_known_policies(release.store)
    require_stored_policy(release.store, release.entry.dataset)
    if release.entry.event is Event.PUBLISHED:
        for check in PUBLISHED_FILE_CHECKS:
            check(release)
        return
    _not_rejected(release)
    _not_overruled(release)
    _allowed_requester(release)
    _supported_terms(release)
    _label_report(release)
    for check in CHECKS[output_class(release.task, release.entry)]:
        check(release)


def require_known_policies(store: DatasetStore) -> None:
    """Raise `PolicyError` while a policy names a dataset that the home has never had.

    Such a name is probably misspelt, and nothing tells which dataset lacks the policy that was meant for it. A home
    that has lost `data/` has no record of its datasets, so a policy with a unit or budget, which imports write, counts
    as a lost dataset's unless its name resembles a present one.
    """
    names = store.names()
    lowered = [name.lower() for name in names]
    unknown = {
        name
        for name, policy in load_policies(store.home).items()
        if name not in names and (not (policy.unit or policy.budget) or get_close_matches(name.lower(), lowered))
    }
    if unknown:
        unknown -= {*store.former_names(), *(entry.dataset for entry in store.ledger.entries())}
    if unknown:
        raise PolicyError(
            f"no dataset is used while {store.home.policy_file} has a policy for the unknown dataset "
            f"{shown(min(unknown))}: correct its name (`bflnode data list` has the names), add that dataset, or "
            "delete the entry"
        )


def require_stored_policy(store: DatasetStore, name: str) -> None:
    """Raise `PolicyError` while a dataset's entry in the policy file is lost: the ledger lacks the edits by hand."""
    if name in store.names() and store.has_lost_policy(name):
        policy = store.policy(name)
        raise PolicyError(
            f"the policy of dataset {name} is missing from {store.home.policy_file}, so the dataset releases nothing: "
            f"restore the file, or run `bflnode data policy {name} --privacy {policy.privacy}` to set the last "
            f"recorded policy again ({policy_note(policy)})"
        )


def policy_obstacle(store: DatasetStore, name: str) -> str:
    """The fault of the policy file that keeps a dataset from being used, with the next step; empty if there is none."""
    try:
        require_known_policies(store)
        require_stored_policy(store, name)
    except PolicyError as error:
        return str(error)
    return ""


def _not_rejected(release: Release) -> None:
    entry = release.entry
    is_owners = entry.approval is Approval.MANUAL or entry.event is Event.COUNT  # a count precedes a registration
    if not is_owners and release.store.ledger.decision(release.task.key) is Event.REJECTED:
        raise PolicyError("the owner has rejected it; `bflnode task approve` reverses that")


def _not_overruled(release: Release) -> None:
    """The owner may approve another dataset while the node prepares its automatic registration."""
    entry = release.entry
    if (entry.event, entry.approval) != (Event.REGISTRATION, Approval.AUTOMATIC):
        return
    binding = release.store.ledger.binding(release.task.key)
    if binding is not None and binding.approval is Approval.MANUAL and binding.dataset != entry.dataset:
        raise PolicyError(f"the owner has just chosen dataset {binding.dataset} for it: trying again")


def _allowed_requester(release: Release) -> None:
    task, name, requesters = release.task, release.entry.dataset, release.policy.requesters
    if requesters and not task.is_founding and account_text(task.requester) not in requesters:
        raise PolicyError(f"its requester may not use dataset {name}: see `bflnode data policy {name}`")


def _supported_terms(release: Release) -> None:
    """The chain refuses most of these too, but a site does not depend on that."""
    task, specification = release.task, release.task.specification
    has_valid_classes = task.profile.trains_module or specification.classes == 1
    if task.profile.needs_code_approval and not (has_valid_classes and task.profile.trains_locally):
        raise PolicyError("a recipe task must have one class, and train locally: ask its requester to publish it again")
    if task.profile.reveals_rows and (task.is_private or task.profile.colluders is None):
        raise PolicyError("trees need secure aggregation, and cannot give an epsilon: ask for another task")
    if specification.architecture.startswith((f"{TREES}/", f"{GAM}/")) and task.profile.trains_locally:
        kind = specification.architecture.partition("/")[0]
        raise PolicyError(f"{kind} cannot be trained by gradient steps: ask its requester to publish it again")
    has_numeric_target = is_of_table(task.terms) and specification.classes == 1 and not task.profile.needs_code_approval
    if has_numeric_target and task.profile.trains_locally:
        raise PolicyError('gradient training cannot fit a numeric target: ask for a task with solver = "newton"')


def _label_report(release: Release) -> None:
    """A label report has neither noise nor masks, so it may accompany only an update that has none."""
    if release.entry.event is Event.LABEL_CHECK and not release.task.has_plain_updates:
        raise PolicyError("a task with an epsilon or with secure aggregation gets no report of the label check")


def _privacy_unit(release: Release) -> None:
    entry, unit = release.entry, release.policy.unit
    if unit and entry.version and not entry.unit:
        raise PolicyError(f"dataset {entry.dataset} has lost its privacy unit: add it again with --unit {unit}")
    if release.task.participant is None:  # a task that has registered the dataset trains to its end
        check_repeated_persons(release.store.path(entry.dataset), entry)


def _optional_privacy(release: Release) -> None:
    if not release.requires_privacy():
        return
    if can_lift_default(release.store, release.task, release.entry):
        check_default_lifted(release.store, release.task, release.entry)
        return
    name, action = release.entry.dataset, "trains without noise"
    if release.entry.event is Event.PROBE:
        action = "publishes raw samples"
    fault = f"and the task {action}: ask for a task with an epsilon"
    if release.task.profile.needs_code_approval:
        fault = "which a recipe cannot give: use another dataset"
    raise PolicyError(
        f"dataset {name} requires differential privacy, {fault}, or give up the guarantee with "
        f"`bflnode data policy {name} --privacy optional`"
    )


def _approved_code(release: Release) -> None:
    """The node adds no noise to a recipe's output, so the owner's approval of the code is the only protection."""
    task, home, name = release.task, release.store.home, release.entry.dataset
    if not task.profile.needs_code_approval or release.is_member_file:
        return
    if release.entry.event is Event.PROBE:
        raise PolicyError("a recipe task cannot publish raw samples: ask for a task that compares updates")
    requester, model = None if task.is_founding else task.requester, manifest_model(home, task)
    settings = () if model is None else model.manifest.recipe_settings  # training needs the manifest, and checks again
    try:
        RecipeStore(home).installation(task.specification.architecture, task.id, requester, name, settings)
    except UnapprovedRecipeError as error:
        if release.entry.event is Event.APPROVED and CODE in release.entry.consents:
            return  # the approval installs the code before it is recorded, and every release needs it installed
        recipe = task.specification.architecture.removeprefix(RECIPE_PREFIX)[:12]
        text = f"the code of recipe {recipe} will run on dataset {name}"
        both = f"`bflnode task approve {task.key[:12]} --recipe FOLDER` approves both the code and the task"
        raise TaskConsentError(CODE, text, f"{error}. {both}") from error
    except DatasetError as error:
        raise PolicyError(str(error)) from error


def _input_shape(release: Release) -> None:
    """A site that can never train would only hold up the task's rounds."""
    if refusal := shape_refusal(release.store, release.task, release.entry.dataset):
        raise PolicyError(refusal)


def _thresholds(release: Release) -> None:
    """A staged analysis applies the owner's thresholds in its rounds. Other exact sums cannot."""
    task = release.task
    if task.profile.needs_exact_consent and (task.profile.has_model or task.is_unstaged):
        check_raised_thresholds(release.policy, task, release.entry.dataset)


def _metrics_consent(release: Release) -> None:
    check_metrics_consent(release.store, release.task, release.entry)


def _consent_and_filters(release: Release) -> None:
    task = release.task
    is_accepted_by_joining = task.is_founding and not task.profile.counts_in_pins
    if not (is_accepted_by_joining or release.is_member_file):
        check = check_consent if task.profile.needs_exact_consent else check_training_filters
        check(release.store, task, release.entry)
    if not release.is_member_file:
        check_unmasked_consent(release.store, task, release.entry)


def _unchanged_data(release: Release) -> None:
    """Training may go on, and start again, without people who have withdrawn. Exact figures would show them."""
    task = release.task
    has_exact_metrics = selection_of(task.terms) is not None and not task.is_private
    if (task.profile.needs_exact_consent or has_exact_metrics) and not release.is_member_file:
        check_history(release.store, release.context, task, release.entry)


def _cohort(release: Release) -> None:
    store, context, task, entry = release.store, release.context, release.task, release.entry
    if release.is_member_file:
        return
    if task.profile.counts_in_pins:
        check_cohort_policy(store, task, entry)
        check_empty_analyses(store, task, entry)
        check_site_totals(store, context, task, entry, list(other_analyses(store, context, task, entry.budget)))
    check_masked_sites(store, context, task, entry)


def _empty_cells(release: Release) -> None:
    if has_row_sets(release.task):
        from .disclosure.differencing import check_empty_cells  # which imports the statistics

        check_empty_cells(release.store, release.context, release.task, release.entry)


def _confirmed_withdrawals(release: Release) -> None:
    store, name = release.store, release.entry.dataset
    if is_on_hold(store.home):
        raise PolicyError(ON_HOLD)
    if name in store.names():
        check_withdrawals(store, store.describe(Event.PUBLISHED, name))


def _file_without_noise(release: Release) -> None:
    """The task's epsilon does not matter, because the node adds no noise to a file."""
    name = release.entry.dataset
    if name not in release.store.names():
        if release.policy.privacy != "optional":
            raise PolicyError(f"dataset {name} was removed, and its policy did not allow outputs without noise")
    elif release.requires_privacy():
        raise PolicyError(
            f"dataset {name} requires differential privacy, but members would get this file without noise. "
            f"`bflnode data policy {name} --privacy optional` gives up the guarantee"
        )


PUBLISHED_FILE_CHECKS: tuple[Callable[[Release], None], ...] = (
    _confirmed_withdrawals,
    _allowed_requester,
    _file_without_noise,
)
"""For a model or samples of this site among the files of its own task. Publishing them is the owner's consent."""

_WITHOUT_NOISE = (_thresholds, _consent_and_filters, _metrics_consent, _cohort, _unchanged_data, _empty_cells)

CHECKS: Mapping[OutputClass, tuple[Callable[[Release], None], ...]] = MappingProxyType(
    {
        OutputClass.PRIVATE: (_privacy_unit, _metrics_consent),
        OutputClass.POOLED: _WITHOUT_NOISE,
        OutputClass.OPEN: (_optional_privacy, _approved_code, _input_shape, *_WITHOUT_NOISE),
    }
)
"""An open output passes every check of a pooled one, so no task escapes a check by showing more."""
