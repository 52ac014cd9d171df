"""Run a native file parser in a child process with limits on memory and CPU time.

calamine aborts when an allocation fails, and ReadStat can crash on a damaged file. Python can catch neither.
The child writes one JSON message per line.
"""

import datetime
import json
import os
import resource
import subprocess
import sys
from collections.abc import Callable, Generator, Iterable
from typing import Any

BASE_MEMORY_BYTES = 2**29
"""Memory that a parser gets for even the smallest file."""

MAX_MEMORY_BYTES = 2**34
"""Memory that a parser gets for the largest file."""

BYTES_PER_CPU_SECOND = 2**23
"""The CPU limit, which ends an endless loop, grows with the memory limit: it is about a minute for a small file."""


class ParserFailure(Exception):
    """The parser rejected the file, crashed or exceeded a limit."""


def run_parser(module: str, extra_memory_bytes: int, *arguments: object) -> Generator[Any, None, None]:
    """Yield the messages of a module in this package; closing the generator ends the process.

    Raises:
        ParserFailure: with the cause in one line.
    """
    memory = min(BASE_MEMORY_BYTES + extra_memory_bytes, MAX_MEMORY_BYTES)
    command = [sys.executable, "-P", "-m", f"{__package__}.{module}", json.dumps([memory, *arguments])]
    environment = {**os.environ, "OPENBLAS_NUM_THREADS": "1", "RUST_BACKTRACE": "0"}
    decoder = json.JSONDecoder(object_hook=_decode)
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=environment
    ) as child:
        assert child.stdout is not None
        try:
            yield from (decoder.decode(line.decode()) for line in child.stdout if line.endswith(b"\n"))
            if child.wait():
                raise ParserFailure(f"it is damaged, or needs more than {memory >> 20:,} MiB of memory")
        finally:
            child.kill()


def serve(parse: Callable[..., Iterable[object]]) -> None:
    """In the child: apply the limits, and write the messages that `parse` yields."""
    memory, *arguments = json.loads(sys.argv[1])
    # A core dump would contain the table.
    limits = {
        resource.RLIMIT_DATA: memory,
        resource.RLIMIT_CPU: memory // BYTES_PER_CPU_SECOND,
        resource.RLIMIT_CORE: 0,
    }
    for kind, limit in limits.items():
        soft, hard = resource.getrlimit(kind)
        resource.setrlimit(kind, (limit if soft == resource.RLIM_INFINITY else min(limit, soft), hard))
    with os.fdopen(os.dup(1), "w") as output:
        os.dup2(2, 1)  # native code may print warnings
        try:
            for message in parse(*arguments):
                print(json.dumps(message, default=_encode), file=output, flush=True)
        except MemoryError:
            sys.exit(1)
        except Exception as error:  # noqa: BLE001 - the edge of the process; parsers raise any type on damaged files
            print(json.dumps({"error": str(error) or type(error).__name__}), file=output)


def _encode(value: object) -> object:
    if isinstance(value, datetime.date):
        return {"iso": value.isoformat()}
    return str(value)


def _decode(value: dict[str, Any]) -> object:
    if "error" in value:
        raise ParserFailure("".join(filter(str.isprintable, " ".join(value["error"].split())))[:200])
    if "iso" in value:
        return (datetime.datetime if "T" in value["iso"] else datetime.date).fromisoformat(value["iso"])
    return value
