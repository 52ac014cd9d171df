"""Retired names of `bflnode.node.data.model_files`."""

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.task_model import task_model
from bflnode.fl.serving.site_model import SiteModel
from bflnode.node.data.model_files import checked_model, export_program


def as_program(
    content: bytes,
    form: str,
    prior: "LabelledData | None" = None,
    *,
    is_fitted: bool = False,
    personalised: bytes | None = None,
    is_newton: bool = False,
) -> bytes:
    """`export_program`, with the personalisation given as the flags of a `SiteModel`."""
    _, description = checked_model(content)
    site = None
    if description is not None:
        site = SiteModel(
            task_model(description.architecture, description.manifest.encode()).network, is_newton, is_fitted
        )
    return export_program(content, form, site, personalised=personalised, prior=prior)
