"""`live_objects` finds objects, and does not break a tuple that another thread is building."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from tests.support.live_objects import live_objects

pytestmark = pytest.mark.land


def test_a_tuple_can_be_finished_while_objects_are_examined():
    has_begun, may_finish = Event(), Event()

    def items():
        has_begun.set()
        may_finish.wait()
        yield 1

    class Finishing(type):
        def __instancecheck__(cls, one):
            may_finish.set()
            built.exception()
            return type(one) is cls

    class Wanted(metaclass=Finishing):
        pass

    wanted = Wanted()
    with ThreadPoolExecutor(1) as pool:
        built = pool.submit(tuple, items())
        has_begun.wait()
        assert live_objects(Wanted) == [wanted]
    assert built.result() == (1,)
