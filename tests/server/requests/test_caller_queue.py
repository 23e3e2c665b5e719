"""The order in which waiting logins and handshakes are served."""

import pytest

from etcdpy.server.requests.caller_queue import NEWCOMER_TURNS_MAX, OVERLOAD_S, CallerQueue

pytestmark = pytest.mark.land


class Queue(CallerQueue):
    def __init__(self):
        self.now = 0.0
        super().__init__(lambda: self.now)

    def drain(self):
        return [self.take() for _ in range(len(self))]


def test_a_short_queue_keeps_the_order_of_arrival():
    queue = Queue()
    queue.now = 100.0
    for number in range(30):
        queue.add(number, "host")
    queue.discard(3)
    queue.discard(3)
    assert queue.drain() == [number for number in range(30) if number != 3]


def test_groups_take_turns_at_each_level():
    queue = Queue()
    for item in ("ax1", "ax2", "ax3", "ay1", "ay2", "bx1", "bx2"):
        queue.add(item, item[0], item[1])
    assert queue.drain() == ["ax1", "bx1", "ay1", "bx2", "ax2", "ay2", "ax3"]


@pytest.mark.parametrize("keys", [("other", 0), ("flood", "other")])
def test_a_newcomer_is_next_beside_a_flood(keys):
    queue = Queue()
    for number in range(1000):
        queue.add(number, "flood", number % 5)
    for turns in range(5, 30):
        for _ in range(turns):
            queue.take()
        queue.now += 1
        queue.add("newcomer", *keys)
        assert queue.take() == "newcomer"


def test_a_patient_caller_does_not_starve_under_overload():
    queue = Queue()
    queue.add("patient", "first")
    queue.now += 2 * OVERLOAD_S
    taken = []
    for number in range(NEWCOMER_TURNS_MAX + 1):
        queue.add(number, number)
        taken.append(queue.take())
    assert taken == [*range(NEWCOMER_TURNS_MAX), "patient"]


@pytest.mark.release
@pytest.mark.parametrize("hosts", [1, 1000])
@pytest.mark.parametrize("patience", [4, 20, 100])
def test_all_clients_that_retry_get_in(hosts, patience):
    """A turn takes 50 ms, and its result reaches the client one turn later. The arrivals are spread out."""
    queue, clients = Queue(), 1000
    deadlines = {client: client % patience for client in range(clients)}
    for turn in range(2 * clients):
        queue.now = turn * 0.05
        for client in [client for client, deadline in deadlines.items() if deadline == turn]:
            queue.discard(client)
            queue.add(client, client % hosts)
            deadlines[client] = turn + patience
        if queue:
            client = queue.take()
            if deadlines[client] > turn + 2:
                del deadlines[client]
    assert not deadlines
