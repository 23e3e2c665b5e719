"""A real browser for the tests of the console: Debian's Chromium, driven by Playwright."""

import os
import shutil
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.support.tiers import installed_program

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from playwright.sync_api import Browser, Page

    from etcdpy.testing.servers import Etcd

# A step that takes longer hangs.
STEP_SECONDS_MAX = 60.0


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    """The browser of one file's tests. It must be closed after them, because its event loop keeps running."""
    playwright = pytest.importorskip(
        "playwright.sync_api", reason="see tests/operations/console/requirements.txt", exc_type=ImportError
    )
    program = installed_program("chromium-headless-shell")
    playwright.expect.set_options(timeout=1000 * STEP_SECONDS_MAX)
    with playwright.sync_playwright() as driver:
        environment = {**os.environ, **ignore_interfaces(tmp_path_factory.mktemp("preload"))}
        # Names of other sites lead to this machine.
        arguments = ["--host-resolver-rules=MAP *.example 127.0.0.1", "--no-proxy-server"]
        browser = driver.chromium.launch(executable_path=program, args=arguments, env=environment)
        yield browser
        browser.close()


def ignore_interfaces(directory: Path) -> dict[str, str]:
    """Return variables with which the browser ignores new network interfaces, if there is a C compiler."""
    compiler = shutil.which("cc")
    if compiler is None:
        return {}
    library = directory / "no_netlink.so"
    source = Path(__file__).with_name("no_netlink.c")
    subprocess.run([compiler, "-shared", "-fPIC", "-o", library, source], check=True)
    return {"LD_PRELOAD": str(library)}


@pytest.fixture
def new_page(browser: Browser) -> Iterator[Callable[..., Page]]:
    """Opens pages with the settings of `Browser.new_context`. The test fails if one of them logs an error."""
    errors: list[str] = []
    contexts = []

    def new_page(**settings: object) -> Page:
        context = browser.new_context(ignore_https_errors=True, **settings)  # type: ignore[arg-type]
        contexts.append(context)
        context.set_default_timeout(1000 * STEP_SECONDS_MAX)
        page = context.new_page()
        page.on("pageerror", lambda error: errors.append(f"{error}\n{error.stack}"))
        # Chromium also logs each response with an error status, which tests may expect.
        page.on(
            "console",
            lambda message: (
                errors.append(message.text)
                if message.type == "error" and not message.text.startswith("Failed to load resource")
                else None
            ),
        )
        return page

    yield new_page
    for context in contexts:
        context.close()
    assert not errors, "\n".join(errors)


@pytest.fixture
def console(etcd: Etcd, new_page: Callable[..., Page]) -> Page:
    """The console of the server `etcd`."""
    page = new_page()
    page.goto(f"{etcd.url}/")
    return page
