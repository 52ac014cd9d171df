"""Why a node can't do a duty. What does duties raises it, and so does what commands use without the network."""


class CannotFulfilError(Exception):
    """A duty that this node can't do, and why. It isn't tried again."""


class DatasetUnusableError(CannotFulfilError):
    """No dataset may be used for a duty now. That can change with the data, the policies or the privacy budget."""


class RecipeUnusableError(DatasetUnusableError):
    """A recipe that the owner has approved fails before registration, for example with another base model."""
