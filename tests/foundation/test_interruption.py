"""Which signals `DeferredSignals` defers."""

import signal

import pytest

from etcdpy.foundation.interruption import DeferredSignals


@pytest.mark.parametrize("name", ["SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGALRM"])
@pytest.mark.parametrize("handler", [signal.SIG_DFL, print], ids=["fatal", "handled"])
def test_a_rare_signal_is_deferred_only_if_it_would_end_the_process(name, handler):
    number = signal.Signals[name]
    previous = signal.signal(number, handler)
    try:
        with DeferredSignals():
            assert (signal.getsignal(number) == handler) == (handler is print)
        assert signal.getsignal(number) == handler
    finally:
        signal.signal(number, previous)
