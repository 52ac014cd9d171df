"""One warning per column for the values that count as `other`, instead of one for each site of a testnet."""

import logging
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bflnode.fl.data.samples import printable
from bflnode.fl.tables.checks import questions
from bflnode.fl.tables.schemas.findings import OtherFinding

_log = logging.getLogger(__name__)


@contextmanager
def other_warnings_combined(schema_file: Path) -> Iterator[None]:
    """Hold these warnings back until all sites are read. After an error, each site's own is logged."""
    held: dict[str, dict[str, logging.LogRecord]] = {}

    def passes(record: logging.LogRecord) -> bool:
        if not isinstance(finding := getattr(record, "finding", None), OtherFinding):
            return True
        held.setdefault(finding.column, {})[str(vars(record)["table_path"])] = record
        return False

    logger, is_read = logging.getLogger(questions.__name__), False
    logger.addFilter(passes)
    try:
        yield
        is_read = True
    finally:
        logger.removeFilter(passes)
        for column, records in held.items():
            if is_read and len(records) > 1:  # a failed founding leaves no schema file to check against
                _log.warning(
                    "%s has values that the schema does not list at %d sites: they count as other. To see a site's "
                    "values, run `%s`",
                    printable(column),
                    len(records),
                    shlex.join(["bflnode", "data", "check", next(iter(records)), "--schema", str(schema_file)]),
                )
            else:
                for record in records.values():
                    logger.handle(record)
