"""Whether a recipe runs in the sandbox if neither an option nor a home's setting decides. Quick to import."""

IS_DEFAULT = True


def has_default_sandbox() -> bool:
    """The present value of `IS_DEFAULT`, which the test suite turns off in order to fork its recipes."""
    return IS_DEFAULT
