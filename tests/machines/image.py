"""Builds what a virtual machine boots: Debian's kernel, an initramfs, and a disk with Python and etcdpy.

The disk has the interpreter and the packages that run the tests, so it is built anew for each run.
"""

import compileall
import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from dataclasses import dataclass
from pathlib import Path

import etcdpy
from tests.support.programs import locked_cache

QEMU = "qemu-system-x86_64"
MKE2FS = "/sbin/mke2fs"  # only root has this directory in its PATH
PYTHON = Path(sys.executable).resolve()
KERNEL_METAPACKAGE = "linux-image-cloud-amd64"
# The drivers of the disks and network cards, each after those that it needs.
MODULES = (
    "virtio_ring",
    "virtio",
    "virtio_pci_legacy_dev",
    "virtio_pci_modern_dev",
    "virtio_pci",
    "virtio_blk",
    "failover",
    "net_failover",
    "virtio_net",
)


@dataclass(frozen=True)
class Image:
    """The files that all machines share. None of them is written to."""

    kernel: Path
    initramfs: Path
    system_disk: Path


def find_problem() -> str:
    """Return why this system cannot run the machines, or ""."""
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        return "needs Linux on x86-64"
    for program in (QEMU, MKE2FS, "apt-cache"):
        if shutil.which(program) is None:
            return f"{program} is not installed"
    return "" if _kernel_package() else f"needs Debian's package {KERNEL_METAPACKAGE} in apt's lists"


def build_image(directory: Path) -> Image:
    kernel = _unpacked(_kernel_package())
    busybox = _unpacked("busybox-static")
    image = Image(next(kernel.glob("boot/vmlinuz-*")), directory / "initramfs", directory / "system.img")
    with tempfile.TemporaryDirectory(dir=directory) as root:
        _write_initramfs(image.initramfs, Path(root), kernel, next(busybox.glob("**/bin/busybox")))
    with tempfile.TemporaryDirectory(dir=directory) as root:
        _copy_system(Path(root))
        make_disk(image.system_disk, "-d", root)
    return image


def make_disk(path: Path, *options: str) -> None:
    """Create a sparse file with an ext4 file system."""
    subprocess.run([MKE2FS, "-q", "-t", "ext4", *options, path, "4G"], stdout=subprocess.DEVNULL, check=True)


def _kernel_package() -> str:
    """Return the name of the package with Debian's current kernel, or ""."""
    command = ["apt-cache", "depends", KERNEL_METAPACKAGE]
    output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    found = re.search(r"linux-image-\d\S+", output)
    return found[0] if found else ""


def _unpacked(package: str) -> Path:
    """Return a directory with a Debian package's files. Installing it would change how the host boots."""
    with locked_cache("machines.lock") as cache:
        path = cache / package
        if not path.exists():
            with tempfile.TemporaryDirectory(dir=cache) as parent:
                subprocess.run(["apt-get", "-qq", "download", package], cwd=parent, check=True)
                (archive,) = Path(parent).glob("*.deb")
                subprocess.run(["dpkg-deb", "--extract", archive, "files"], cwd=parent, check=True)
                Path(parent, "files").rename(path)
    return path


def _write_initramfs(path: Path, root: Path, kernel: Path, busybox: Path) -> None:
    _copy(busybox, root / "bin/busybox")
    _copy(Path(__file__).with_name("init.sh"), root / "init")
    (root / "init").chmod(0o755)
    for position, name in enumerate(MODULES):
        # A driver that is built into the kernel has no file.
        for module in kernel.rglob(f"{name}.ko*"):
            _copy(module, root / "modules" / f"{position:02}-{module.name}")
    names = "".join(f"{file.relative_to(root)}\n" for file in sorted(root.rglob("*")))
    with path.open("wb") as archive:
        command = [busybox, "cpio", "-o", "-H", "newc"]
        subprocess.run(command, input=names.encode(), stdout=archive, cwd=root, check=True)


def _copy_system(root: Path) -> None:
    """Copy Python and its shared libraries to their usual paths, and its packages to /packages."""
    for mount_point in ("proc", "dev", "tmp", "data"):
        (root / mount_point).mkdir()
    library = Path(sysconfig.get_path("stdlib")).resolve()
    unused = shutil.ignore_patterns("site-packages", "test", "config-*", "*.opt-?.pyc")
    shutil.copytree(library, root / library.relative_to("/"), ignore=unused, ignore_dangling_symlinks=True)
    shutil.copytree(sysconfig.get_path("platlib"), root / "packages")
    # An editable installation has its sources elsewhere.
    shutil.copytree(etcdpy.__path__[0], root / "packages/etcdpy", dirs_exist_ok=True)
    # The disk is read-only, so each boot would compile them again on an emulated CPU.
    assert compileall.compile_dir(root / "packages/etcdpy", quiet=1)

    # A module may find its libraries relative to its own path, or through the loader's cache.
    command = ["ldd", PYTHON, *library.glob("lib-dynload/*.so"), *(root / "packages").rglob("*.so")]
    output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    shared_libraries = {Path(os.path.normpath(name)) for name in re.findall(r"(/\S+) \(0x", output)}
    for file in (PYTHON, Path("/etc/ld.so.cache"), *shared_libraries):
        if not file.is_relative_to(root):
            _copy(file, root / file.relative_to("/"))


def _copy(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, target)
