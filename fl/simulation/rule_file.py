"""Loads the Python file that defines an experiment's own methods and attacks. It runs without a sandbox."""

import inspect
import re
import sys
import traceback
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields, replace
from hashlib import sha256
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

from bflnode.fl.data.samples import printable
from bflnode.fl.support.devices import make_gpu_checks_fork_safe
from bflnode.fl.support.extensions import RULE_MODULE_PREFIX

from .attacks import NAMES, Attack
from .rule_checks import note_mentions
from .rule_imports import local_modules, local_sources, offer_modules
from .rule_pickling import send_by_variable

if TYPE_CHECKING:
    from bflnode.fl.methods.method import Method


class RuleFileError(ValueError):
    """A rule file that cannot be loaded; the message names the cause and the next step."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleFile:
    """A loaded rule file. Without arguments, it stands for an experiment that has none.

    Attributes:
        source: the bytes that were executed.
        methods: its subclasses of `Method`, by name.
        attacks: its subclasses of `Attack`, by name.
        imported: the sources of the files beside it that it imports, by relative path.
    """

    source: bytes = b""
    methods: "Mapping[str, type[Method]]" = field(default_factory=dict)
    attacks: Mapping[str, type[Attack]] = field(default_factory=dict)
    imported: Mapping[str, bytes] = field(default_factory=dict)

    @property
    def digest(self) -> str:
        """The file's SHA-256, in hexadecimal. The names and hashes of imported files are appended first."""
        parts = (key.encode() + b"\0" + sha256(content).digest() for key, content in self.imported.items())
        return sha256(b"".join((self.source, *parts))).hexdigest()


NO_RULES = RuleFile()


def load_rule_file(path: Path) -> RuleFile:
    """Execute a rule file, and collect its named classes. Imports torch.

    Raises:
        RuleFileError: it cannot be read, fails, or has a class whose mistake would go unnoticed.
    """
    from bflnode.fl.methods.method import Method
    from bflnode.fl.methods.registry import known_methods

    try:
        source = path.read_bytes()
        files = RuleFile(source=source, imported=local_sources(path.absolute(), source))
    except OSError as error:
        raise RuleFileError(f"cannot read the rules {path} ({error.strerror}): check the setting `rules`") from error
    name = RULE_MODULE_PREFIX + sha256(bytes(path.absolute()) + files.digest.encode()).hexdigest()[:16]
    # Another rule file may since have replaced the modules that this one imports.
    module = (
        sys.modules[name] if name in sys.modules and not files.imported else _executed(name, path.absolute(), files)
    )
    classes = _own_classes(module)
    offered = [one for one in classes if any(one is value for value in vars(module).values())]
    methods = [one for one in offered if issubclass(one, Method)]
    attacks = [one for one in offered if issubclass(one, Attack)]
    for one in classes:
        for mistake in _mistakes(one):
            raise RuleFileError(f"{path}: class {one.__name__} {mistake}")
    return replace(
        files,
        methods=_by_name(path, methods, frozenset(known_methods())),
        attacks=_by_name(path, attacks, frozenset(NAMES)),
    )


def loaded_rule_modules() -> list[ModuleType]:
    """The modules of all loaded rule files, and their own. Other machines cannot import them, and get copies."""
    files = [module for name, module in sys.modules.copy().items() if name.startswith(RULE_MODULE_PREFIX)]
    return [*files, *local_modules()]


def failure_in_rules(error: BaseException) -> str | None:
    """Describe an exception with the last line of a rule file that it passed; None if it passed none.

    The text of the traceback is searched, because a worker process returns no frames.
    """
    paths = {getattr(module, "__file__", None) for module in loaded_rule_modules()}
    frames = re.findall(r'File "(.*)", line (\d+)(?:, in (\S+))?', "".join(traceback.format_exception(error)))
    for path, line, function in reversed(frames):
        if path in paths:
            place = f"{Path(path).name}, line {line}" + (f", in {function}" if function.isidentifier() else "")
            cause = printable(str(error.msg if isinstance(error, SyntaxError) else error).partition("\n")[0])
            return f"{place}: {type(error).__name__}: {cause}; correct it (BFLNODE_DEBUG=1 shows the traceback)"
    return None


def _executed(name: str, path: Path, files: RuleFile) -> ModuleType:
    make_gpu_checks_fork_safe()
    offer_modules(path.parent, files.imported)
    module = sys.modules[name] = ModuleType(name)
    module.__file__ = str(path)
    try:
        exec(compile(files.source, path, "exec", dont_inherit=True), vars(module))  # noqa: S102 - the experiment names it
        classes = _own_classes(module)
        for one in classes:
            # Without the decorator, annotated settings would be ignored, and an instance could keep hidden state.
            if "__dataclass_fields__" not in vars(one):
                dataclass(frozen=True, kw_only=True)(one)
        for variable, value in vars(module).items():
            if inspect.isclass(value) and value in classes:
                send_by_variable(module, variable)
        note_mentions([module, *local_modules()], [files.source, *files.imported.values()])
    except (Exception, SystemExit) as error:
        failure = failure_in_rules(error) or f"{path} cannot be loaded ({type(error).__name__}: {error}): correct it"
        del sys.modules[name]
        raise RuleFileError(failure) from error
    return module


def _own_classes(module: ModuleType) -> list[type]:
    """The methods and attacks that a rule file defines or imports from beside it, each after its own bases."""
    from bflnode.fl.methods.method import Method

    modules = {one.__name__ for one in (module, *local_modules())}
    named = [one for one in vars(module).values() if inspect.isclass(one) and issubclass(one, Method | Attack)]
    bases = dict.fromkeys(base for one in named for base in reversed(one.__mro__))
    return [one for one in bases if one.__module__ in modules and issubclass(one, Method | Attack)]


def _mistakes(kind: type) -> Iterator[str]:
    from bflnode.fl.methods.method import Method

    if issubclass(kind, Method):
        yield from _method_mistakes(kind)
    if issubclass(kind, Attack):
        yield from _attack_mistakes(kind)


def _method_mistakes(method: "type[Method]") -> Iterator[str]:
    from bflnode.fl.methods.mechanism import HOOKS, Mechanism

    own, annotated = vars(method), inspect.get_annotations(method)
    if "name" in annotated and "name" in {setting.name for setting in fields(method)}:
        yield 'makes its name a setting: write `name = "..."` without a type'
    for setting in fields(method):
        if setting.name in HOOKS and issubclass(method, Mechanism):
            yield f"has a setting `{setting.name}`, which hides the hook of that name: rename the setting"
        if setting.name in own and setting.name not in annotated:
            value = own[setting.name]
            yield f"sets `{setting.name}` without a type, which has no effect: write `{setting.name}: TYPE = {value!r}`"
    for hook in filter(own.__contains__, HOOKS):
        if not issubclass(method, Mechanism) and callable(own[hook]):
            yield f"defines `{hook}`, which only a Mechanism has: derive it from Mechanism, Bfln or Wang"
        if issubclass(method, Mechanism) and not callable(own[hook]):
            yield f"sets the hook `{hook}` to a value: define a method that returns it"


def _attack_mistakes(attack: type[Attack]) -> Iterator[str]:
    for setting in sorted(vars(attack).keys() & {"share", "strength"}):
        yield f"sets `{setting}`, which the experiment's file replaces: set attack.{setting} there"
    hooks = ("send", "forged", "poisoned", "learning_rate_factor")
    if "name" in vars(attack) and all(getattr(attack, hook) is getattr(Attack, hook) for hook in hooks):
        yield "changes nothing: define `send` or `poisoned`"


def _by_name(path: Path, classes: list[Any], taken: frozenset[str]) -> dict[str, Any]:
    """A class without its own name is only a base of others."""
    found: dict[str, Any] = {}
    for one in classes:
        if isinstance(name := vars(one).get("name"), str):
            if name in taken or name in found:
                raise RuleFileError(f"{path}: class {one.__name__} has the name {name!r}, which is in use: change it")
            found[name] = one
    return found
