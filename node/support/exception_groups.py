"""The one error inside the groups in which trio raises it: callers catch it by its type, people read it."""

from collections.abc import Iterator
from contextlib import contextmanager


def first_leaf(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """The first exception of a group that is none itself."""
    first = group.exceptions[0]
    return first_leaf(first) if isinstance(first, BaseExceptionGroup) else first


@contextmanager
def unwrapped_errors() -> Iterator[None]:
    """Raise the one exception inside nested exception groups, so that callers can catch it by its type."""
    try:
        yield
    except BaseExceptionGroup as group:
        error: BaseException = group
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
            error = error.exceptions[0]
        if isinstance(error, BaseExceptionGroup):
            raise
        raise error from None
