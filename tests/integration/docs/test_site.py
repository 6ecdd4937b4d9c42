"""Builds the documentation site, and uses it in Chromium."""

import functools
import http.server
import re
import shutil
import subprocess
import threading

import pytest

import docs
import harness
from web import Browser

pytestmark = [pytest.mark.release_only, pytest.mark.skipif(not shutil.which("mkdocs"), reason="needs MkDocs")]


def build(root, site):
    return subprocess.run(["mkdocs", "build", "--quiet", "--config-file", "tools/mkdocs.yml", "--site-dir", site], cwd=root, capture_output=True, text=True)


def build_page(root, markdown):
    """Builds a site whose only page, besides the index, has this text."""
    tools = ("tests/tools/site_hooks.py", "tests/tools/check_pages.py", "tests/support/docs.py")
    for name in ("tools/mkdocs.yml", "CMakeLists.txt", "docs/site.css", "base/status/page/icon.svg", *tools):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(docs.REPO / name, root / name)
    (root / "docs/README.md").write_text("# Index\n\n## Section\n\n- [Page](page.md)\n")
    (root / "docs/page.md").write_text(markdown)
    return build(root, root / "site")


def test_only_broken_links_fail_the_build(tmp_path):
    done = build_page(tmp_path, "# A / `b`\n\n## Same\n\n## Same\n\n[1](#a--b) [2](#same-1) [3](../tools/mkdocs.yml) [4](#gone) [5](gone.png)\n")
    assert done.returncode != 0
    assert [line.split()[-1] for line in (done.stdout + done.stderr).splitlines() if "broken link" in line] == ["gone.png", "page.html#gone"]


@pytest.fixture
def url(tmp_path):
    done = build(docs.REPO, tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield "http://127.0.0.1:%d/" % server.server_port
        server.shutdown()


@pytest.fixture
def browser():
    if not shutil.which("chromium"):
        pytest.skip("needs Chromium")
    opened = Browser()
    yield opened
    opened.close()


def test_search_and_navigation(browser, url):
    browser.call("Emulation.setDeviceMetricsOverride", width=1360, height=900, deviceScaleFactor=1, mobile=False)
    browser.call("Emulation.setFocusEmulationEnabled", enabled=True)
    browser.call("Page.navigate", url=url)
    browser.wait_text(".md-nav--primary", "Getting started", "Operations", "Reference")
    version = re.search(r"\d+\.\d+\.\d+", subprocess.check_output([harness.bin_path("keyway-cli"), "--version"], text=True))[0]
    browser.wait_text(".md-header", "Keyway " + version)
    harness.wait_until(lambda: browser.run("document.querySelector('.md-logo img').naturalWidth"), 30, "the logo to load")
    # The theme loses its index if a query arrives while the search worker is starting.
    state = "document.querySelector('.md-search-result__meta').textContent.trim()"
    harness.wait_until(lambda: browser.run(state) == "Type to start searching", 120, "the search to be ready")

    browser.run("document.querySelector('.md-search__input').focus()")
    browser.call("Input.insertText", text="indoubt")
    browser.call("Input.dispatchKeyEvent", type="keyUp", key="t")
    result = "document.querySelector('.md-search-result__link[href*=\"reference/errors.html\"]')"
    harness.wait_until(lambda: browser.run("!!" + result), 120, "the search to find the error codes")
    browser.run(result + ".click()")
    browser.wait_text("article h1", "Error codes")
    browser.wait_text("article table", "INDOUBT")

    browser.run("document.querySelector('.md-nav--primary a[href$=\"CONTRIBUTING.html\"]').click()")
    browser.wait_text("article h1", "Contributing")

    requested = [event["request"]["url"] for event in browser.events_of("Network.requestWillBeSent")]
    assert [address for address in requested if not address.startswith((url, "data:"))] == []
    assert browser.page_errors() == []
