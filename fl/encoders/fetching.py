"""Installing an encoder from the Hugging Face Hub or a folder. No other module of the package uses the network."""

import logging
import textwrap
from contextlib import suppress
from pathlib import Path

from bflnode.fl.data.manifest import EncoderSpec
from bflnode.fl.data.samples import MAX_SHOWN, printable

from .catalogue import built_in
from .checkpoint import CONFIG, Checkpoint, EncoderError, read_checkpoint, require_packages
from .side_files import require_plain_model, side_files
from .store import REPOSITORY, install, installed_checkpoint, unknown_encoder

_log = logging.getLogger(__name__)


def fetch_encoder(name: str, *, source: Path | None = None, revision: str = "") -> EncoderSpec:
    """Install an encoder for this user, or repair it.

    Args:
        name: a built-in name, a repository name or a folder.
        source: a folder to copy the named encoder from, instead of downloading it.
        revision: the commit, tag or branch of a repository that is not built in; by default its main branch.

    Raises:
        EncoderError: the download fails, the model is not supported, or a built-in encoder's hash differs.
    """
    pinned, folder = built_in(name), Path(name).expanduser()
    if revision and (pinned or source or folder.is_dir()):
        raise EncoderError("a built-in encoder or a folder has only one revision: omit --revision")
    if source is not None:
        return install(read_checkpoint(source), name)
    if pinned is not None:
        with suppress(EncoderError):
            return install(installed_checkpoint(pinned.spec))
        return install(_download(pinned.repository, pinned.revision), name)
    if name and folder.is_dir():
        return install(read_checkpoint(folder))
    if not REPOSITORY.fullmatch(name):
        raise unknown_encoder(name)
    return install(_download(name, revision or "main"), name)


def _download(repository: str, revision: str) -> Checkpoint:
    """Download into the Hub's cache. The configuration comes first, so an unsupported model costs no large file."""
    snapshot = _download_file(repository, revision, CONFIG).parent
    checkpoint = read_checkpoint(snapshot, repository)
    if built_in(repository) is None:
        _download_side_files(repository, checkpoint)
        require_plain_model(checkpoint, repository)
    for name in checkpoint.files:
        _download_file(repository, snapshot.name, name)  # a snapshot is named by its commit; a branch could move
    return checkpoint


def _download_side_files(repository: str, checkpoint: Checkpoint) -> None:
    """Most repositories lack some of these files. A mirror may not say whether it lacks one or cannot get it."""
    from huggingface_hub.errors import RemoteEntryNotFoundError

    unchecked = []
    for name in side_files(checkpoint):
        try:
            _download_file(repository, checkpoint.folder.name, name)
        except EncoderError as error:
            if not isinstance(error.__cause__, RemoteEntryNotFoundError):
                unchecked.append(name)
    if unchecked:
        _log.warning(
            "cannot tell whether %s has %s: if it does, fetch it again or from a clone, so that its adapter, pooling, "
            "prompt and normalisation are checked",
            *(repository, " or ".join(unchecked)),
        )


def _download_file(repository: str, revision: str, name: str) -> Path:
    require_packages("huggingface_hub")
    from huggingface_hub import constants, hf_hub_download

    # Some mirrors ask for a timeout of decades, but the Hub's client cannot connect with one of more than 24 days.
    constants.HF_HUB_ETAG_TIMEOUT = min(constants.HF_HUB_ETAG_TIMEOUT, 86_400)
    try:
        return Path(hf_hub_download(repository, name, revision=revision))
    except Exception as error:  # the errors of the Hub's transports have no common base class
        known = built_in(repository)
        raise EncoderError(
            f"cannot download {name} of {repository}{_cause_and_remedy(error)}, or install a local copy with "
            f"`bflnode encoder fetch {known.spec.name if known else repository} --from FOLDER`"
        ) from error


def _cause_and_remedy(error: Exception) -> str:
    from huggingface_hub.errors import OfflineModeIsEnabled

    cause = error.__cause__ or error
    if isinstance(cause, OfflineModeIsEnabled):
        return " in offline mode: unset HF_HUB_OFFLINE and TRANSFORMERS_OFFLINE"
    line = textwrap.shorten(str(cause).strip().partition("\n")[0], MAX_SHOWN, placeholder=" ...")
    return f" ({printable(line)}): check the connection and that the repository has this file"
