"""Keeps programs working that were written against a released version.

`moved` maps the released paths of modules to their present ones, `retired` serves names that have left a module, and
`names` holds the definitions that nothing else uses. Only the root package imports this one.
"""

import sys

from .moved import MovedModules
from .retired import RetiredNames


def install() -> None:
    """Put both finders first; otherwise the modules of a moved package would be loaded a second time."""
    sys.meta_path[:0] = [MovedModules(), RetiredNames()]
