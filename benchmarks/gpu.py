"""All that a GPU changes in docs/explanation/performance.md, measured by one command: time, memory, mixed precision.

    python -m benchmarks.gpu --pfl /tmp/pfl/bin/python --flower /tmp/flower/bin/python
    python -m benchmarks.gpu --device cpu --cases digits --seeds 1    # tries the command without a GPU

First clients that train at once against the same one after the other (`clients_at_once`), then whole rounds beside
other frameworks and beside mixed precision (`frameworks`, which says how to install them). That harms if it is less
accurate with most seeds.
"""

from collections.abc import Sequence

from . import clients_at_once, frameworks


def main(arguments: Sequence[str] | None = None) -> None:
    parser = frameworks.parser(__doc__, device="cuda", bfloat16=True, cases=list(frameworks.CASES))
    options = parser.parse_args(arguments)
    frameworks.check(options)
    clients_at_once.measure(options.device, repeats=5)
    frameworks.compare_all(options)


if __name__ == "__main__":
    main()
