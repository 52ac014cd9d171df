"""Tells a notebook's user what the class numbers of a task mean, if only the sites' `ClassLabel`s name them."""

from collections.abc import Mapping

from bflnode.fl.data.class_names import number_of
from bflnode.fl.data.manifest import RecipeSpec
from bflnode.fl.data.samples import numbered_classes
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import SHOWN_CLASSES, summary
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.support.formatting import printable


def class_number_notes(recipe: RecipeSpec | None, homes: Mapping[str, Home]) -> list[str]:
    """The numbering of a testnet's task whose classes are unnamed or unsorted, with a warning if it merges any."""
    assert recipe is not None, "only a task with code has class numbers without names"
    module = recipe.module or recipe.loop
    if module is None or module.loads_data:
        return []
    if _has_names(names := module.class_names or module.labels):  # `ImageFolder` and scikit-learn would sort them
        return [] if list(names) == sorted(names) else numbering_notes({"": names})
    # Only `start_testnet` stores a ClassLabel. A site with further datasets may train on one of those.
    shards = {site: home.shard for site, home in homes.items() if list(DatasetStore.of(home).names()) == [FIRST]}
    return numbering_notes({site: summary(path).label_names for site, path in shards.items()})


def numbering_notes(sites: Mapping[str, tuple[str, ...]]) -> list[str]:
    """The same from each site's class names. Different names may mean one class, so they are not refused."""
    meanings: dict[int, dict[str, str]] = {}
    for site, names in sites.items():
        for number, name in enumerate(names if _has_names(names) else ()):
            first_sites = meanings.setdefault(number, {})
            if number_of(name, list(first_sites)) is None:
                first_sites[name] = site
    if not meanings:
        return []
    numbering = ", ".join(f"{number} = {' or '.join(names)}" for number, names in meanings.items())
    notes = [f"The task trains with these class numbers: {numbering}."]
    merged = [
        " and ".join(f"{name!r} at {site}" for name, site in names.items())
        for names in meanings.values()
        if len(names) > 1
    ]
    if merged:
        notes.append(
            f"Warning: different class names share a number, and are trained as one class: "
            f"{'; '.join(merged[:SHOWN_CLASSES])}{'; …' * (len(merged) > SHOWN_CLASSES)}. If they are different "
            "classes, list the classes of all sites in `classes=` (CLASSES in a recipe), and give the model an output "
            "for each."
        )
    return list(map(printable, notes))


def _has_names(names: tuple[str, ...]) -> bool:
    return names != numbered_classes(len(names))
