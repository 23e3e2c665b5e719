"""Virtual machines in QEMU, each with its own kernel, disk and clock. They need neither root nor KVM.

Each pair of machines has an Ethernet link, whose frames travel as UDP datagrams on the host's loopback. TCP
thus runs between the machines' own kernels, and a machine without power does not even reset its connections.
One more network card accepts the test's connections. A machine can reach nothing through it.
"""

import contextlib
import itertools
import subprocess
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from etcdpy.testing.ports import free_ports, keep_reserved
from tests.machines.image import PYTHON, QEMU, make_disk

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from tests.machines.image import Image

CLIENT_PORT = 2379
# `panic=-1` ends QEMU after a panic. The kernel's check of its timer can fail on a busy host.
KERNEL_OPTIONS = "console=ttyS0 quiet panic=-1 no_timer_check mitigations=off"


class Machine:
    """A machine that runs one Python command per boot. Its directory /data is on a disk of its own.

    Attributes:
        address: where the other machines reach it.
        endpoint: where the test reaches its `CLIENT_PORT`.
        links: by the address of each other machine, the UDP ports of the near and the far end of the link.
    """

    def __init__(self, image: Image, directory: Path, number: int, port: int) -> None:
        self.name = f"m{number}"
        self.address = f"10.0.1.{number}"
        self.endpoint = f"127.0.0.1:{port}"
        self.links: dict[str, tuple[int, int]] = {}
        self._image = image
        self._number = number
        self._disk = directory / f"{self.name}.img"
        self._console = directory / f"{self.name}.log"
        self._process: subprocess.Popen[bytes] | None = None
        make_disk(self._disk)

    @property
    def has_power(self) -> bool:
        return self._process is not None

    @property
    def has_halted(self) -> bool:
        """Whether the machine has stopped by itself, as it does when its command exits."""
        return self._process is not None and self._process.poll() is not None

    @property
    def console(self) -> str:
        """The output of all boots."""
        return self._console.read_text(errors="replace")

    def boot(self, *python_arguments: str) -> None:
        assert not self.has_power, f"{self.name} is running"
        network = f"address={self.address} neighbours={','.join(self.links)}"
        command = " ".join([str(PYTHON), "-S", "-X", "utf8", *python_arguments])
        # The clocks of two machines differ by an hour or more.
        clock = datetime.now(UTC) + timedelta(hours=self._number)
        arguments = [
            *(QEMU, "-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio"),
            *("-accel", "tcg", "-cpu", "Nehalem,+rdrand", "-m", "768", "-rtc", f"base={clock:%FT%T}"),
            *("-kernel", self._image.kernel, "-initrd", self._image.initramfs),
            *("-append", f"{KERNEL_OPTIONS} {network} -- {command}"),
            *("-drive", f"file={self._image.system_disk},format=raw,if=virtio,readonly=on"),
            *("-drive", f"file={self._disk},format=raw,if=virtio"),
            *self._network_cards(),
        ]
        with self._console.open("ab") as console:
            self._process = subprocess.Popen(
                arguments, stdin=subprocess.DEVNULL, stdout=console, stderr=subprocess.STDOUT
            )

    def _network_cards(self) -> Iterator[str]:
        backends = [f"user,restrict=on,ipv6=off,hostfwd=tcp:{self.endpoint}-:{CLIENT_PORT}"]
        for near, far in self.links.values():
            backends.append(f"socket,localaddr=127.0.0.1:{near},udp=127.0.0.1:{far}")
        for card, backend in enumerate(backends):
            yield from ("-netdev", f"{backend},id=eth{card}")
            mac = f"52:54:00:00:{self._number:02x}:{card:02x}"
            yield from ("-device", f"virtio-net-pci,netdev=eth{card},mac={mac},romfile=")


def cut_power(machines: Sequence[Machine]) -> None:
    """Kill the machines at the same moment. Each loses its memory, and so its kernel's page cache.

    A disk keeps every write that it has received. It has no volatile cache, and tears no sector.
    """
    processes = [machine._process for machine in machines if machine._process is not None]
    for process in processes:
        process.kill()
    for process in processes:
        process.wait()
    for machine in machines:
        machine._process = None


@contextlib.contextmanager
def connected_machines(image: Image, directory: Path, count: int) -> Iterator[list[Machine]]:
    """Yield machines that have empty disks and are turned off."""
    with contextlib.ExitStack() as stack:
        ports = stack.enter_context(keep_reserved(free_ports(count)))
        machines = [Machine(image, directory, number, port) for number, port in enumerate(ports, 1)]
        for first, second in itertools.combinations(machines, 2):
            near, far = stack.enter_context(keep_reserved(free_ports(2)))
            first.links[second.address] = (near, far)
            second.links[first.address] = (far, near)
        stack.callback(cut_power, machines)
        yield machines
