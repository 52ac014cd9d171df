"""Retired names of `bflnode.fl.loaders.hugging_face`."""

import json
import logging
from collections.abc import Mapping
from typing import Any

from bflnode.fl.loaders.hugging_face import HuggingFaceRows

_log = logging.getLogger("bflnode.fl.loaders.hugging_face")


def warn_of_other_classes(sites: Mapping[str, HuggingFaceRows]) -> None:
    """Each site keeps its features, although `class_encode_column` numbers only the classes that it finds."""
    first: dict[str, tuple[str, Any]] = {}
    for site, rows in sites.items():
        for column, feature in json.loads(rows.form.features).items():
            if feature.get("_type") == "ClassLabel":
                earlier, names = first.setdefault(column, (site, feature["names"]))
                if any(one != other for one, other in zip(names, feature["names"], strict=False)):
                    _log.warning(
                        "sites %s and %s give the numbers in %r different class names: encode that column with one "
                        "ClassLabel for all sites",
                        earlier,
                        site,
                        column,
                    )
