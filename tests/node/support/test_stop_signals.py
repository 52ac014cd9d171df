import signal

import pytest

from bflnode.node.support.stop_signals import stop_signals


@pytest.mark.parametrize(("inherited", "stops"), [(signal.SIG_DFL, True), (signal.SIG_IGN, False)])
def test_a_closed_terminal_stops_the_process_except_under_nohup(inherited: signal.Handlers, stops: bool) -> None:
    before = signal.signal(signal.SIGHUP, inherited)
    try:
        assert (signal.SIGHUP in stop_signals()) == stops
    finally:
        signal.signal(signal.SIGHUP, before)
