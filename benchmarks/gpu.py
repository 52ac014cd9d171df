"""Measure training time, memory and mixed precision on a GPU. No results have been recorded.

    python -m benchmarks.gpu --pfl /tmp/pfl/bin/python --flower /tmp/flower/bin/python
    python -m benchmarks.gpu --device cpu --cases digits --seeds 1    # tries the command without a GPU

It runs `clients_at_once`, then `frameworks`, which says how to install the other frameworks. Mixed precision counts as
harmful if it is less accurate with most seeds.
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
