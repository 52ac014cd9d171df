"""Runs a Python interpreter under bubblewrap: as `nobody`, without a network, and with only the files that it needs.

Every file is mounted at its real path, and the links that lead to it are recreated. So a file has one place in the
sandbox, and covering that place hides it. Where mounts are nested, the innermost one decides.
"""

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import cache
from pathlib import Path

from bflnode.fl.data.samples import printable

from .environment import QUERY_S, environment_paths
from .hub_cache import hub_variables, model_paths, token_paths
from .installation import RecipeError, Sandbox

NOBODY = 65534
"""The user and group in the sandbox. The host maps them to the node's, so file permissions hide nothing."""

_SYSTEM = (
    *("/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc/alternatives", "/etc/ld.so.cache", "/etc/fonts"),
    *("/etc/passwd", "/etc/group", "/etc/hosts", "/etc/nsswitch.conf", "/etc/localtime", "/sys/devices/system"),
    "/sys/kernel/mm/transparent_hugepage",  # glibc uses huge pages only if it can read their mode
)

_GPU_DEVICES = ("nvidia*", "kfd", "dri/renderD*", "dxg")
"""Patterns in /dev for Nvidia, AMD and WSL."""

_GPU_FILES = ("/sys", "/opt/rocm")

DOCKER_OPTIONS = (
    "--security-opt seccomp=contrib/docker/seccomp.json --security-opt apparmor=unconfined "
    "--security-opt systempaths=unconfined"
)
"""Docker's defaults forbid the sandbox's namespaces, its mounts and its /proc, in this order."""

_CONTAINER_MARKERS = (Path("/.dockerenv"), Path("/run/.containerenv"))
"""The files by which Docker and Podman mark a container."""

_USER_NAMESPACES = {"user.max_user_namespaces": 10_000, "kernel.unprivileged_userns_clone": 1}
"""The kernel settings that forbid user namespaces when they are 0, with values that allow them."""

_SYSTEM_PROC = ("cpuinfo", "meminfo", "stat", "loadavg", "uptime", "version", "devices", "modules", "driver", "sys")
"""The entries of /proc that numeric libraries and GPU drivers read. None of them describes a process."""

_NAMED_THREADS = 1024
"""Thread ids that `_partial_proc` provides for. CUDA starts its threads early, and a sandbox counts ids from 1."""

_SHOWN_LINKS = 3
"""Links that a refusal names."""

_WAY_OUT = (
    "To trust a recipe with your rights instead, give --no-sandbox to this command or to `recipe add`; start_testnet "
    'takes config={"training": {"sandbox": False}}'
)


class _Mount(Enum):
    """The kinds of mount, by bubblewrap's option."""

    READ = "--ro-bind"
    WRITE = "--bind"
    DEVICE = "--dev-bind"
    EMPTY = "--tmpfs"
    OWN_DEV = "--dev"


_BINDS = (_Mount.READ, _Mount.WRITE, _Mount.DEVICE)

_PRIVATE = {Path("/proc"): _Mount.EMPTY, Path("/dev"): _Mount.OWN_DEV, Path("/tmp"): _Mount.EMPTY}


def sandboxed_python(
    sandbox: Sandbox,
    python: str,
    variables: Mapping[str, str],
    *,
    work: Path,
    state: Path,
    data: Path | None,
    has_gpu: bool,
    outputs: Sequence[Path] = (),
) -> list[str]:
    """The command that starts an interpreter in the sandbox; its arguments follow.

    Args:
        sandbox: the owner's paths.
        python: the interpreter's absolute path.
        variables: the environment with which the command will start.
        work: the working directory, which is writable.
        state: the other writable folder.
        data: the dataset's file or folder, which is read-only.
        has_gpu: whether the machine's GPUs are available.
        outputs: further writable folders.

    Raises:
        RecipeError: as `require_sandbox`, the interpreter does not start, or a link in the data leads out of view.
    """
    require_sandbox(sandbox)
    devices = gpu_devices() if has_gpu else []
    named = [Path(name) for name in sandbox.readable]
    readable = [*map(Path, _SYSTEM), *named, *model_paths(named), *environment_paths(python, variables, work)]
    readable += map(Path, _GPU_FILES if devices else ())
    # A validation set is in the state folder, where the recipe could replace it by a link to any file.
    dataset = [] if data is None or data.absolute().is_relative_to(state.absolute()) else [data]
    own_data = _mounts(dataset, _Mount.READ)
    other_data = [path for path in map(_real, sandbox.datasets) if _enclosing(path, own_data) is None]
    mounts = {
        **_mounts(readable, _Mount.READ),
        **_mounts(devices, _Mount.DEVICE),
        **_PRIVATE,
        **_mounts(other_data, _Mount.EMPTY),
        **own_data,
        **_mounts(map(Path, sandbox.hidden), _Mount.EMPTY),
        **_mounts(token_paths(named, variables), _Mount.EMPTY),
        **_mounts([work, state, *outputs], _Mount.WRITE),
    }
    links = [link for path in dataset for link in _readable_links(_real(path), mounts)]
    options = [
        *_file_options(mounts, [*readable, *dataset, *links, work, state, *outputs]),
        *_proc_options(_bubblewrap()),
    ]
    if (home := variables.get("HOME")) and _enclosing(_real(home), mounts) not in _BINDS:
        options += ["--dir", str(_real(home))]
    for name, value in hub_variables(named, variables).items():
        options += ["--setenv", name, value]
    options += ["--setenv", "TMPDIR", "/tmp", "--unsetenv", "SSL_CERT_FILE"]
    return [*_launcher(_bubblewrap()), *options, "--chdir", str(work), python]


def require_sandbox(sandbox: Sandbox) -> None:
    """Raise `RecipeError` if this process cannot start a sandbox, or a readable path is missing or protected."""
    _proc_options(_bubblewrap())
    advice = "give --sandbox-read only the files that the recipe needs besides its dataset"
    for name in sandbox.readable:
        path = _real(name)
        if not os.access(path, os.R_OK):
            raise RecipeError(f"{name} is missing or unreadable: {advice}")
        if path == path.parent or path in _PRIVATE or path.is_relative_to("/proc"):
            raise RecipeError(f"the sandbox has its own {name}: {advice}")
        if any(path.is_relative_to(_real(other)) for other in (*sandbox.hidden, *sandbox.datasets)):
            raise RecipeError(f"{name} belongs to the node's home, secrets or datasets: {advice}")


def _bubblewrap() -> str:
    program = shutil.which("bwrap")
    if program is None:
        raise RecipeError(f"the recipe sandbox needs bubblewrap: install it (`apt install bubblewrap`). {_WAY_OUT}")
    return program


@cache
def _proc_options(program: str) -> tuple[str, ...]:
    """The options for /proc with which a sandbox starts. Only success is cached, so a repair needs no restart."""
    system = [Path(name) for name in _SYSTEM]
    files = _file_options(_mounts(system, _Mount.READ) | _PRIVATE, system)
    for options in (("--proc", "/proc"), tuple(_partial_proc())):
        command = [*_launcher(program), *files, *options, "/bin/sh", "-c", ":"]
        try:
            subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=QUERY_S, check=True)
        except (OSError, subprocess.SubprocessError) as error:
            output = (getattr(error, "stderr", None) or b"").decode(errors="replace")
        else:
            return options
    reason = " ".join(output.split()) or "bubblewrap did not start"
    remedies = "; ".join(_remedies(program))
    raise RecipeError(f"this system forbids the recipe sandbox ({reason}): {remedies}. {_WAY_OUT}")


def _partial_proc() -> Iterator[str]:
    """Options that assemble /proc from parts of the host's: the system's entries, and the interpreter's own folder.

    Linux refuses a new procfs while a part of the present one is covered, as Nvidia's container runtime does. Mounting
    all of the host's would show every process's command line. The interpreter's children see its /proc/self as theirs.
    """
    yield "--as-pid-1"  # the process that resolves /proc/self then becomes the interpreter
    yield from ("--bind", "/proc/self", "/proc/self", "--symlink", "self", "/proc/1")
    yield from ("--symlink", "self/mounts", "/proc/mounts")
    for name in _SYSTEM_PROC:
        yield from ("--ro-bind-try", f"/proc/{name}", f"/proc/{name}")
    # CUDA writes its threads' names to task/ID/comm, with the sandbox's ids, and does not start if that is refused.
    yield from ("--tmpfs", "/proc/self/task")
    for thread_id in range(1, _NAMED_THREADS + 1):
        yield from ("--dir", f"/proc/self/task/{thread_id}")


def _readable_links(data: Path, mounts: Mapping[Path, _Mount]) -> list[Path]:
    """The symbolic links in a dataset and in the folders that they lead to, without those of hidden names.

    Raises:
        RecipeError: a link would dangle in the sandbox, where loaders would skip it without a word.
    """
    folders = [data] if data.is_dir() else []
    visited = set(folders)
    links = []
    dangling = []
    while folders:
        with suppress(PermissionError), os.scandir(folders.pop()) as entries:  # such as lost+found
            for entry in entries:
                if entry.name.startswith(".") or entry.is_file(follow_symlinks=False):
                    continue
                target = _real(entry.path)
                if entry.is_symlink():
                    links.append(Path(entry.path))
                    if not target.exists() or mounts.get(target, _enclosing(target, mounts)) not in _BINDS:
                        dangling.append(f"{entry.path} -> {target}")
                        continue
                if entry.is_dir() and target not in visited:
                    visited.add(target)
                    folders.append(target)
    if dangling:
        examples = ", ".join(map(printable, sorted(dangling)[:_SHOWN_LINKS]))
        raise RecipeError(
            f"the sandbox cannot follow {len(dangling)} of the links in {data} ({examples}), so the recipe would miss "
            "their files: check that the targets exist, and name their folder with --sandbox-read"
        )
    return links


def _remedies(program: str) -> Iterator[str]:
    """The steps that let the sandbox start where this process runs."""
    is_contained = True
    if "KUBERNETES_SERVICE_HOST" in os.environ:
        yield "upgrade the Helm release with --set sandbox.enabled=true"
    elif any(marker.exists() for marker in _CONTAINER_MARKERS):
        yield f"start the container with `{DOCKER_OPTIONS}`"
    else:
        is_contained = False
        if "INVOCATION_ID" in os.environ:
            yield "if the node is a systemd service, install this release's bflnode.service and restart it"
    host = "on the host, " * is_contained
    if _kernel_setting("kernel.apparmor_restrict_unprivileged_userns") == "1":
        yield f"{host}give bubblewrap an AppArmor profile with `{apparmor_command(program)}`"
    elif closed := [f"{name}={value}" for name, value in _USER_NAMESPACES.items() if _kernel_setting(name) == "0"]:
        yield f"{host}run `sudo sysctl {' '.join(closed)}`, and keep that setting in /etc/sysctl.d"
    elif not is_contained:
        yield "allow this user to create user namespaces"


def _kernel_setting(name: str) -> str | None:
    try:
        return Path("/proc/sys", *name.split(".")).read_text(encoding="ascii").strip()
    except OSError:
        return None


def apparmor_command(program: str) -> str:
    """A shell command that installs a profile for bubblewrap. It has the text, since a wheel lacks the file."""
    profile = f"abi <abi/4.0>, profile bflnode-bwrap {Path(program).resolve()} flags=(unconfined) {{ userns, }}"
    return f"echo {shlex.quote(profile)} | sudo tee /etc/apparmor.d/bflnode-bwrap && sudo systemctl reload apparmor"


def _launcher(program: str) -> list[str]:
    # SIGUSR1 asks a hanging recipe for its traceback, so bubblewrap has to survive it.
    command = ["/bin/sh", "-c", 'trap "" USR1; exec "$@"', "sandbox"]
    if re.search(r"CapAmb:\s0*[1-9a-f]", Path("/proc/self/status").read_text(errors="replace")):
        command += ["setpriv", "--ambient-caps=-all"]  # bubblewrap refuses the capability of a node on port 443
    user = ["--unshare-user", "--uid", str(NOBODY), "--gid", str(NOBODY), "--cap-drop", "ALL"]
    return [*command, program, "--unshare-all", *user, "--die-with-parent"]


def _mounts(paths: Iterable[Path], kind: _Mount) -> dict[Path, _Mount]:
    """The real paths that exist. An interpreter's prefix can be the root, which is never mounted."""
    return {path: kind for path in map(_real, paths) if os.access(path, os.F_OK) and path != path.parent}


def _file_options(mounts: Mapping[Path, _Mount], entries: Iterable[Path]) -> list[str]:
    """Bubblewrap's options for the mounts, and for the links by which the entries lead to them."""
    options = []
    for path, kind in sorted(mounts.items()):
        outer = _enclosing(path, mounts)
        if kind in _BINDS:
            options += [] if kind is outer else [kind.value, str(path), str(path)]
        elif outer in _BINDS or path in _PRIVATE:
            options += [kind.value, str(path)] if path.is_dir() else [_Mount.READ.value, os.devnull, str(path)]
    detours = {step for entry in entries if os.access(entry, os.F_OK) for step in _detours(entry.absolute())}
    for step in sorted(detours):
        if _enclosing(step, mounts) not in _BINDS:
            options += ["--symlink", str(_real(step)), str(step)] if step.is_symlink() else ["--dir", str(step)]
    return options


def _enclosing(path: Path, mounts: Mapping[Path, _Mount]) -> _Mount | None:
    return next((mounts[parent] for parent in path.parents if parent in mounts), None)


def _detours(path: Path) -> Iterator[Path]:
    """The links on the way to an existing path, and the folders that it leaves again by `..`."""
    for step in (path, *path.parents):
        if step.name == os.pardir:
            yield _real(step.parent)
        elif step.is_symlink():
            folder = _real(step.parent)
            yield folder / step.name
            yield from _detours(folder / step.readlink())


def _real(path: str | Path) -> Path:
    return Path(os.path.realpath(path))


def gpu_devices() -> list[Path]:
    """This machine's device files of GPUs."""
    return [path for pattern in _GPU_DEVICES for path in Path("/dev").glob(pattern)]
