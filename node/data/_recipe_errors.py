"""The refusal of a recipe that the owner has not decided on."""

from bflnode.fl.data.samples import DatasetError


class UnapprovedRecipeError(DatasetError):
    """The home lacks the recipe, or has not approved it for this use. Restrictions of an approval are other errors."""
