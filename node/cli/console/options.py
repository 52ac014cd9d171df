"""What all verbs of the command line share: options, exit codes, errors of one line, examples in help.

Light to import, like all `cli` modules: a verb loads what it needs when it runs, since `--help` must be quick.
"""

import errno
import json
import logging
import math
import os
import re
import shlex
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click
from click.core import ParameterSource

from bflnode.node.config.default_home import DEFAULT_HOME
from bflnode.node.support.formatting import without_password

from .advice import HomeAdvice, remember_home
from .guest_link import follow_link
from .task_names import announce_task
from .terminal import filtered_output

if TYPE_CHECKING:
    from bflnode.node.api.chain_types import Audit, Verification
    from bflnode.node.api.client import RpcClient
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader

_log = logging.getLogger(__name__)

FAILURE, UNREACHABLE, VERIFICATION_FAILED, NOT_READY, INTERRUPTED = 1, 3, 4, 5, 130
"""Exit codes; 0 is success, 2 a wrong use of the command line, 130 what shells give an interrupted program."""

DEBUG_VARIABLE = "BFLNODE_DEBUG"
"""Set to anything, an unexpected error shows its traceback."""

UNWRITABLE = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO})
"""What writing to standard output ends with where it is a file on a disk that takes no more."""

_ALLOCATION_FAILURE = re.compile("allocate memory|out of memory|bad_alloc|failed to map segment")
"""Torch and the dynamic loader report exhausted memory only in the text of their errors."""

RPC_URL = "bflnode.rpc"
TOKEN_FILE = "bflnode.rpc-token-file"
"""Where click's context keeps `--rpc` and `--rpc-token-file`."""

TYPED_WORDS = "bflnode.typed-words"
"""Where click's context keeps the command line after `bflnode`."""

TESTNET = "bflnode.testnet"
"""Where click's context keeps a testnet's folder that was given as `--home`."""

_DIAGNOSTIC_COMMANDS = ("config", "debug", "doctor", "logs", "stop")
"""These also work in a home with a broken link."""

Function = TypeVar("Function", bound=Callable[..., Any])


class CommandError(click.ClickException):
    """Ends a verb with a message of one line and an exit code. Any `answer` goes to standard output as JSON."""

    def __init__(self, message: str, exit_code: int = FAILURE, answer: dict[str, object] | None = None) -> None:
        super().__init__(message)
        self.code = exit_code
        self.answer = answer


@contextmanager
def command_errors() -> Iterator[None]:
    """Give an operation's refusal its exit code. Also works as a decorator."""
    from bflnode.node.actions.errors import (
        ArgumentError,
        NodeStoppedError,
        NotReadyError,
        OperationError,
        StillPendingError,
    )

    try:
        yield
    except ArgumentError as error:
        raise click.UsageError(str(error)) from error
    except NodeStoppedError as error:
        raise CommandError(str(error), UNREACHABLE) from error
    except StillPendingError as error:
        context = click.get_current_context(silent=True)
        as_json = context is not None and context.params.get("as_json")
        raise CommandError(str(error), NOT_READY, dict(error.sent) if as_json else None) from error
    except NotReadyError as error:
        raise CommandError(str(error), NOT_READY) from error
    except OperationError as error:
        raise CommandError(str(error)) from error


def require_free(target: Path, is_forced: bool) -> None:
    """Refuse to write over a file unless that is wanted, and over what is no file at all: a folder, a device, a pipe.

    What is written takes the place of what was there, so a device would be gone.

    Raises:
        CommandError: it is taken, its folder doesn't exist, or the disk cannot tell.
        PermissionError: this user cannot open its folder.
    """
    from bflnode.storage.durable import is_present

    try:
        is_taken = is_present(target)
    except PermissionError:
        raise  # `_denied_access` names the cause
    except OSError as error:
        raise CommandError(f"cannot write {target} ({error.strerror}): choose another path") from error
    if not target.parent.is_dir():
        raise CommandError(f"{target.parent} is not a folder: create it, or choose another")
    if not is_taken:
        return
    if not target.is_file():
        kind = "a folder" if target.is_dir() else "not a regular file"
        raise CommandError(f"{target} is {kind}: choose another name")
    if not is_forced:
        raise CommandError(f"{target} already exists: choose another name, or give --force")


def require_valid(answer: "Verification | Audit", root: Path | None = None) -> None:
    """Refuse a chain in which a verification has found a fault. `root` is the home, for advice on a repair.

    Raises:
        CommandError: there is one.
    """
    from bflnode.node.audit.fault_text import DAMAGED_FILE, fault_text
    from bflnode.node.config.testnet_homes import repair_advice

    fault = answer["fault"]
    if fault is not None:
        text = fault_text(fault["rule"], fault["subject"], fault["expected"], fault["got"])
        if fault["rule"] == DAMAGED_FILE:
            text += f". {(root and repair_advice(root)) or 'It now counts as missing'}"
        raise CommandError(f"block {fault['height']}, {fault['check']} ({fault['rule']}): {text}", VERIFICATION_FAILED)


def require_terminal(instead: str) -> None:
    """Refuse to ask where nobody can answer.

    Raises:
        click.UsageError: standard input is no terminal.
    """
    if not sys.stdin.isatty():
        raise click.UsageError(f"cannot prompt without a terminal: {instead}.")


def examples(*lines: str) -> str:
    """The examples at the end of a verb's help."""
    return "\n".join(["Examples:", "", "\b", *(f"  {line}" for line in lines)])


class FiniteRange(click.FloatRange):
    """A range without nan, which compares as inside any, and without the infinities."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Read the number and check it."""
        number = super().convert(value, param, ctx)
        if not math.isfinite(number):
            self.fail(f"{value} is not a finite number", param, ctx)
        return number

    def _describe_range(self) -> str:
        """For --help, where click shows a range without ends as `x<=None`."""
        return "" if self.min is None and self.max is None else super()._describe_range()


class OwnPath(click.Path):
    """A path, in which `~` is the user's own folder: shells leave it as it is in `--output=~/net`."""

    def __init__(self, **kinds: bool) -> None:
        super().__init__(path_type=Path, **kinds)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Read the path and check it."""
        if str(value) == "~" or str(value).startswith("~/"):
            from bflnode.node.config.home import expanded

            value = str(expanded(value))
        return super().convert(value, param, ctx)


def _as_home(context: click.Context, parameter: click.Parameter, value: Path) -> "Home":
    from bflnode.fl.support.devices import DeviceSetting, device_setting
    from bflnode.node.config.broken_links import require_intact_links
    from bflnode.node.config.home import Home, require_owner

    def configured_device() -> DeviceSetting:
        from bflnode.node.config.settings import load_configuration

        return load_configuration(Home(value)).training.device

    remember_home(context, parameter, value)
    context.meta.pop(TESTNET, None)  # the command's group has read BFLNODE_HOME, which --home overrides
    is_new = context.command.name == "init"
    if not context.resilient_parsing:
        value = follow_link(value)
        # --rpc needs no home, and --home may override a group's value. Whatever opens these calls `Home.require`.
        if rpc_url() is None and not isinstance(context.command, click.Group):
            require_owner(value)
    if not is_new and os.access(value / "testnet.json", os.F_OK) and not Home(value).genesis_file.exists():
        value = _first_node(context, value)
    command = context.find_root().invoked_subcommand
    if not (context.resilient_parsing or command in ("config", "doctor")):  # these two report it themselves
        _require_known_variables()
    if not (context.resilient_parsing or command in _DIAGNOSTIC_COMMANDS or isinstance(context.command, click.Group)):
        require_intact_links(Home(value))
    context.find_root().with_resource(device_setting(configured_device))  # which a usage error closes too
    return Home(value)


def _require_known_variables() -> None:
    from bflnode.node.config.environment import may_have_misspelt_option, setting_variables

    if may_have_misspelt_option():
        from bflnode.node.config.settings import setting_defaults

        setting_variables(setting_defaults())


def _first_node(context: click.Context, folder: Path) -> Path:
    """The home that a testnet's folder stands for. It is announced, except to a command that reaches all homes."""
    from bflnode.node.config.testnet_file import node_homes

    homes = node_homes(folder)
    first = folder / homes[0].root.name
    if context.command.name in ("start", "stop"):
        quoted = shlex.quote(str(folder))
        raise CommandError(
            f"{folder} is a whole testnet: use `bflnode testnet up {quoted}` and `bflnode testnet down {quoted}`, or "
            f"give --home one node's folder, such as {first}"
        )

    def announce() -> None:
        if context.invoked_subcommand is None and not context.resilient_parsing:
            click.echo(f"--home means only {first}, node 1 of {len(homes)} in this testnet.", err=True)

    if isinstance(context.command, click.Group):  # it is not yet known whether a subcommand follows
        context.call_on_close(announce)
    elif context.command.name != "withdraw":
        announce()
    context.meta[TESTNET] = folder
    return first


def require_named_home(home: "Home") -> None:
    """For a command that also works without a home: a named one must exist, or a typing error would lift its rules."""
    source = click.get_current_context().get_parameter_source("home")
    if source is ParameterSource.DEFAULT or home.genesis_file.is_file() or home.network_file.is_file():
        return
    remedy = "correct BFLNODE_HOME, or unset it" if source is ParameterSource.ENVIRONMENT else "correct --home"
    raise CommandError(f"{home.root} is not the home of a node: {remedy}")


def home_option(function: Function) -> Function:
    """`--home`, given to the verb as a `Home`."""
    return folder_option("home", "BFLNODE_HOME", DEFAULT_HOME, "The node's home folder.")(function)


def folder_option(name: str, variable: str, default: str, text: str) -> Callable[[Function], Function]:
    """`--home` of a node or a signer, given to the verb under a name."""
    return click.option(
        *("--home", name),
        type=OwnPath(),
        envvar=variable,
        default=default,
        show_default=True,
        show_envvar=True,
        callback=_as_home,
        help=text,
    )


def json_option(function: Function) -> Function:
    """`--json`, given to the verb as `as_json`."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON with stable keys.")(function)


def full_option(function: Function) -> Function:
    """`--full`, given to the command as `is_full`. Without it, the command's text fits 80 columns by 24 lines."""
    return click.option("--full", "is_full", is_flag=True, help="Show all details instead of a one-screen summary.")(
        function
    )


def task_option(function: Function) -> Function:
    """`--task`, by number, name or id."""
    return click.option(
        "--task", default="", metavar="TASK", help="Task number, name or id prefix; default: the running task."
    )(function)


def local_options(function: Function) -> Function:
    """What a verb has that reads the home's own files only."""
    return json_option(home_option(function))


def reading_options(function: Function) -> Function:
    """The options of every command that queries a node. `reading` and `asking` read `--rpc` and its token."""
    with_token = click.option(
        "--rpc-token-file",
        type=OwnPath(),
        envvar="BFLNODE_RPC_TOKEN_FILE",
        show_envvar=True,
        expose_value=False,
        callback=_note_token_file,
        help="File with the RPC token for --rpc: a copy of run/rpc.token from that node's home.",
    )(local_options(function))
    return click.option(
        "--rpc",
        metavar="URL",
        expose_value=False,
        is_eager=True,
        callback=_note_rpc,
        help="JSON-RPC URL of a node to use instead of the node in --home.",
    )(with_token)


def _note_rpc(context: click.Context, _parameter: click.Parameter, value: str | None) -> None:
    if value is not None and not value.startswith(("http://", "https://")):
        raise click.BadParameter(f"{without_password(value)!r} is not a URL: give one like http://127.0.0.1:26657")
    context.meta[RPC_URL] = value


def _note_token_file(context: click.Context, _parameter: click.Parameter, value: Path | None) -> None:
    context.meta[TOKEN_FILE] = value


def rpc_url() -> str | None:
    """The value of `--rpc`; None also outside a command."""
    context = click.get_current_context(silent=True)
    url: str | None = None if context is None else context.meta.get(RPC_URL)
    return url


def rpc_token_file() -> Path | None:
    """The value of `--rpc-token-file`."""
    path: Path | None = click.get_current_context().meta.get(TOKEN_FILE)
    return path


def require_options_after_verb(context: click.Context) -> None:
    """Refuse options between a group that answers by itself and its verb, which would not see them.

    Raises:
        click.UsageError: there are some.
    """
    given = [name for name in ("home", "as_json") if context.get_parameter_source(name) is ParameterSource.COMMANDLINE]
    if given or rpc_url() is not None:
        raise click.UsageError(
            f"options go after the subcommand: {context.command_path} {context.invoked_subcommand} …"
        )


@contextmanager
def reading(home: "Home", *, is_state_checked: bool = True) -> Iterator["Reader"]:
    """A reader of the node: of the one at `--rpc`, else of the home's, running or stopped (see `open_reader`)."""
    from bflnode.node.api.errors import InspectionError, RpcError
    from bflnode.node.queries.reader import connect, open_reader

    url = rpc_url()
    with (
        open_reader(home, is_state_checked=is_state_checked)
        if url is None
        else connect(url, token_file=rpc_token_file())
    ) as reader:
        advice = announce_task(reader)
        try:
            yield reader
        except (CommandError, InspectionError, RpcError) as error:
            if not advice:
                raise
            code = error.code if isinstance(error, CommandError) else FAILURE
            raise CommandError(f"{error}{advice}", code) from error


@contextmanager
def asking(home: "Home") -> Iterator["RpcClient | None"]:
    """The node at `--rpc`, else the one that runs on the home, which lets its own commands change it; None without."""
    from bflnode.node.api.token import token_for_url
    from bflnode.node.api.version_check import CheckedClient
    from bflnode.node.queries.reader import client_for, find_running

    if (url := rpc_url()) is not None:
        with CheckedClient(url, token_for_url(rpc_token_file())) as client:
            yield client
    elif (running := find_running(home.require())) is not None:
        with client_for(home, running) as local:
            yield local
    else:
        yield None


class Root(click.Group):
    """The whole command line: turns every error into one line on standard error and an exit code."""

    def main(self, *arguments: Any, **options: Any) -> Any:
        """Run the command line; ends the process with the exit code unless `standalone_mode` is off."""
        run: Callable[..., Any] = super().main
        with filtered_output():
            if not options.pop("standalone_mode", True):
                return run(*arguments, standalone_mode=False, **options)
            advice = HomeAdvice(self)
            options = {"obj": advice, **options}
            try:
                sys.exit(_outcome(lambda: run(*arguments, standalone_mode=False, **options), advice))
            finally:
                _discard_unread_output()

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Keep the words as typed, for advice that repeats the command."""
        ctx.meta[TYPED_WORDS] = tuple(args)
        return super().parse_args(ctx, args)


def _discard_unread_output() -> None:
    """After `| head`, Python's flush at exit would fail again, with a message and the exit code 120."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        with suppress(OSError, ValueError):  # other failures have had their message
            try:
                getattr(stream, "wrapped", stream).flush()  # click's wrapper would hide the error
            except BrokenPipeError:
                os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def _outcome(run: Callable[[], Any], advice: HomeAdvice) -> int:
    """Run the command line and give its exit code; what went wrong is said on standard error."""
    try:
        code = run()
    except click.exceptions.NoArgsIsHelpError as error:
        error.show()
        return error.exit_code
    except click.UsageError as error:
        path = error.ctx.command_path if error.ctx is not None else "bflnode"
        message = error.format_message()
        _complain(f"{message}{'' if message.endswith(('.', '?', '!')) else '.'} See `{path} --help`.")
        return error.exit_code
    except CommandError as error:
        if error.answer is not None:
            with suppress(OSError):  # the message and the exit code matter more
                click.echo(json.dumps(error.answer, indent=2))
        _complain(advice.completed(error.message))
        return error.code
    except click.ClickException as error:
        _complain(error.format_message())
        return error.exit_code
    except (click.Abort, KeyboardInterrupt) as error:
        notes = getattr(error.__cause__ or error, "__notes__", ())  # click raises `Abort` from the interrupt
        is_interrupt = any(isinstance(one, KeyboardInterrupt | EOFError) for one in (error, error.__context__))
        _complain(". ".join(("interrupted" if is_interrupt else "stopped, because the answer was no", *notes)))
        return INTERRUPTED
    except BrokenPipeError:
        return FAILURE
    except Exception as error:  # the edge: whatever it is, a person gets one line
        if isinstance(error, OSError) and error.errno in UNWRITABLE and error.filename is None:
            _complain(f"cannot write the output: {error.strerror}: free some space, or send it elsewhere")
            return FAILURE
        known = _exit_code_of(error)
        if os.environ.get(DEBUG_VARIABLE):
            raise
        if known is None and (shortage := _missing_resource(error) or _denied_access(error)):
            _complain(shortage)
            return FAILURE
        if known is None:
            if logging.root.handlers:  # a daemon's log is where its operator looks for the traceback
                _log.error("unexpected error", exc_info=error)
            _complain(
                f"unexpected {type(error).__name__}: {error} ({DEBUG_VARIABLE}=1 shows the traceback; please report it)"
            )
            return FAILURE
        _complain(advice.completed(str(error)))
        return known
    return code if isinstance(code, int) else 0


def _denied_access(error: Exception) -> str:
    """The message for a path that this user may not open; empty for other errors."""
    if not isinstance(error, PermissionError) or not isinstance(error.filename, str | Path):
        return ""
    if not Path(error.filename).is_absolute() and not os.access(os.curdir, os.X_OK):
        return "this user cannot open the working directory: change to another directory, or give absolute paths"
    return f"this user cannot access {error.filename} ({error.strerror}): check its permissions, or choose another path"


def _missing_resource(error: BaseException) -> str:
    """The message for a missing or incompatible package, or for exhausted memory; empty for other errors."""
    from bflnode.fl.support.dependencies import unmet_dependency

    if isinstance(error, BaseExceptionGroup):
        return next(filter(None, map(_missing_resource, error.exceptions)), "")
    text = error.strerror if isinstance(error, OSError) and error.strerror else str(error)  # without the file's name
    is_allocation = isinstance(error, (RuntimeError, ImportError, OSError)) and _ALLOCATION_FAILURE.search(text)
    if is_allocation or isinstance(error, MemoryError):
        return "out of memory: close other programs, raise this process's memory limit, or use a smaller input"
    needed = unmet_dependency(error)
    return f"this command needs {needed}" if needed else ""


def _exit_code_of(error: Exception) -> int | None:
    """The exit code for an error that is nobody's bug."""
    from bflnode.node.api.errors import QuestionError, UnreachableError
    from bflnode.node.config.home import HomeError
    from bflnode.storage.errors import StorageError

    if isinstance(error, UnreachableError):
        return UNREACHABLE
    if isinstance(error, (HomeError, StorageError, QuestionError)):
        return FAILURE
    from bflnode.node.keys.signer_messages import SignerError  # last, because it imports all transaction types

    return FAILURE if isinstance(error, SignerError) else None


def _complain(message: str) -> None:
    click.echo(f"bflnode: {' '.join(message.split())}", err=True)
