"""The exceptions of `bflnode.studies`."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.formulas.terms import PlanError
from bflnode.fl.models.model_file import ModelFileError
from bflnode.fl.recipes.installation import RecipeError
from bflnode.node.actions.errors import NodeStoppedError, OperationError
from bflnode.node.api.errors import QuestionError, UnreachableError
from bflnode.node.config.home import HomeError
from bflnode.node.config.toml_file import TomlFileError
from bflnode.node.keys.signer_messages import SignerError
from bflnode.node.reports.analysis_plots import FigureError
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.testnets.processes import TestnetError
from bflnode.node.workers.launcher_messages import LauncherError
from bflnode.storage.errors import StorageError


class StudyError(Exception):
    """The base class. It is raised itself for an unusable home, an unknown task, or a result that is not there."""


class SettingsError(StudyError, ValueError):
    """An invalid formula, setting, data dictionary or term of a figure. Nothing was published."""


class PublicationError(StudyError):
    """The chain would refuse a transaction, has refused it, or has not confirmed it in time."""


class AnalysisFailed(StudyError):
    """An analysis ended without a result. `failure` is the code of the cause, as in `task result --json`."""

    def __init__(self, message: str, failure: str | None = None) -> None:
        super().__init__(message)
        self.failure = failure


def recipe_cause(error: RecipeError) -> str:
    """The end of a failed recipe's output, from its last exception on. Only the data's owner may see it."""
    lines = error.output.strip().splitlines()
    starts = [place for place, line in enumerate(lines) if re.match(r"[\w.]*(Error|Exception)\b", line)]
    last_cause = max((place for place, line in enumerate(lines) if "--sandbox-read" not in line), default=-1)
    first, *others = lines[max(starts, default=last_cause) :] or [str(error)]
    is_quoted = any(first.partition(": ")[2] in line for line in others)
    cause = " ".join(others if is_quoted else [first, *others])
    return f"{cause} In train(), that option is sandbox_read=PATH." if "--sandbox-read" in cause else cause


@contextmanager
def translated(kind: type[StudyError] = StudyError) -> Iterator[None]:
    """Turn the errors of operations into public exceptions; `kind` is for those without their own."""
    try:
        yield
    except (TaskSettingsError, PlanError, TomlFileError, DatasetError, FigureError) as error:
        if isinstance(failure := error.__cause__, RecipeError) and failure.output.strip():
            context = str(error).removesuffix(str(failure))
            raise SettingsError(f"{context}the model's code cannot be used: {recipe_cause(failure)}") from None
        raise SettingsError(str(error)) from None
    except UnreachableError:
        raise
    except NodeStoppedError as error:
        raise UnreachableError(str(error)) from None
    except (OperationError, QuestionError) as error:
        raise kind(str(error)) from None
    except TestnetError as error:
        raise StudyError("\n  | ".join([str(error), *error.log])) from None
    except RecipeError as error:
        raise StudyError("\n  | ".join([str(error), *error.output.splitlines()])) from None
    except (HomeError, StorageError, SignerError, LauncherError, ModelFileError) as error:
        raise StudyError(str(error)) from None
