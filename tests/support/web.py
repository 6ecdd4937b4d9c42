"""An HTTP client, an OpenMetrics scraper and a headless Chromium driver, for testing metrics-port."""

import base64
import http.client
import json
import os
import select
import signal
import subprocess

from prometheus_client.openmetrics import parser

import harness


def get(port, path, login=None, host=harness.HOST, source="", tls=None, **headers):
    """Sends a GET request and returns the response, with the body in `text`.

    `login` is "user:password", and `tls` is an SSLContext.
    """
    if login is not None:
        headers["Authorization"] = "Basic " + base64.b64encode(login.encode()).decode()
    connection = http.client.HTTPConnection(host, port, timeout=30 * harness.TIME_SCALE, source_address=(source, 0) if source else None)
    try:
        connection.connect()
        if tls:
            connection.sock = tls.wrap_socket(connection.sock)
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        response.text = response.read().decode()
        return response
    finally:
        connection.close()


class Scrape:
    """One scrape of /metrics, parsed with the strict OpenMetrics parser of the official Prometheus client."""

    def __init__(self, port, login=None):
        self.text = get(port, "/metrics", login, Accept="application/openmetrics-text").text
        self.families = list(parser.text_string_to_metric_families(self.text))
        self.samples = [sample for family in self.families for sample in family.samples]

    def __call__(self, name, **labels):
        """Returns the sum of the samples with these labels, or None if no sample matches."""
        values = [s.value for s in self.samples if s.name == name and labels.items() <= s.labels.items()]
        return sum(values) if values else None


class Browser:
    """A browser tab, controlled with the DevTools protocol over two named pipes."""

    def __init__(self):
        directory = harness.temp_dir("chromium")
        commands, replies = (os.path.join(directory, name) for name in ("commands", "replies"))
        for path in (commands, replies):
            os.mkfifo(path)
        self.commands, self.replies = os.open(commands, os.O_RDWR), os.open(replies, os.O_RDWR)
        command = ("exec chromium --headless --no-sandbox --disable-gpu --disable-dev-shm-usage --no-proxy-server --hide-scrollbars "
                   "--disable-background-networking --user-data-dir=profile --remote-debugging-pipe 3<commands 4>replies")
        env = dict(os.environ, HOME=directory, TMPDIR=directory)
        self.proc = harness.spawn(["sh", "-c", command], subprocess.DEVNULL, subprocess.DEVNULL, cwd=directory, env=env)
        self.unread, self.last_id, self.events, self.session = b"", 0, [], {}
        tab = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **tab)
        for domain in ("Runtime", "Log", "Network"):
            self.call(domain + ".enable")

    def close(self):
        os.killpg(self.proc.pid, signal.SIGKILL)  # harness.spawn() made it a process group leader
        harness.stop_process(self.proc)
        os.close(self.commands)
        os.close(self.replies)

    def _message(self):
        while b"\0" not in self.unread:
            assert select.select([self.replies], [], [], 120)[0], "Chromium is not responding"
            self.unread += os.read(self.replies, 1 << 20)
        message, self.unread = self.unread.split(b"\0", 1)
        return json.loads(message)

    def call(self, method, **params):
        self.last_id += 1
        os.write(self.commands, json.dumps(dict(self.session, id=self.last_id, method=method, params=params)).encode() + b"\0")
        while (message := self._message()).get("id") != self.last_id:
            self.events.append(message)
        if "error" in message:
            raise ConnectionError(message["error"])  # wait_until() retries: the tab may be navigating
        return message["result"]

    def run(self, script):
        return self.call("Runtime.evaluate", expression=script, returnByValue=True)["result"].get("value")

    def text(self, selector):
        return self.run("document.querySelector(%r)?.innerText" % selector) or ""

    def wait_text(self, selector, *parts):
        try:
            harness.wait_until(lambda: all(part in self.text(selector) for part in parts), 60, "%s to show %r" % (selector, parts))
        except harness.WaitTimeout:
            print(self.text("body"), self.page_errors())
            raise

    def rows(self, section):
        """Returns the rows of a section's table, each as a dict from the column's title to the cell's text."""
        cells = "[...tr.cells].map((td) => [td.dataset.label, td.innerText.trim()])"
        return [dict(row) for row in self.run("[...document.querySelectorAll('%s tbody tr')].map((tr) => %s)" % (section, cells))]

    def press(self, key):
        for kind in ("keyDown", "keyUp"):
            self.call("Input.dispatchKeyEvent", type=kind, key=key, code=key, windowsVirtualKeyCode={"Tab": 9, "Enter": 13}[key],
                      text="\r" if key == "Enter" else "")

    def keep(self, name):
        """Saves a screenshot if SCREENSHOT_DIR is set."""
        if "SCREENSHOT_DIR" in os.environ:
            self.screenshot(os.path.join(os.environ["SCREENSHOT_DIR"], name + ".png"))

    def resize(self, width):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=width < 600)

    def open(self, url, width=1360, scheme="light"):
        self.call("Page.navigate", url="about:blank")
        harness.wait_until(lambda: not self.text("#who"), 60, "the previous page to unload")
        self.events.clear()
        self.resize(width)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.call("Page.navigate", url=url)
        self.wait_text("#who", "version")

    def events_of(self, method):
        return [event["params"] for event in self.events if event.get("method") == method]

    def page_errors(self):
        """Returns the page's uncaught exceptions and Content-Security-Policy violations."""
        return self.events_of("Runtime.exceptionThrown") + [p for p in self.events_of("Log.entryAdded") if p["entry"]["source"] == "security"]

    def screenshot(self, path, height=None):
        """Saves a PNG of the entire page, or of its top `height` pixels."""
        clip = dict(self.call("Page.getLayoutMetrics")["cssContentSize"], scale=1)
        clip["height"] = height or clip["height"]
        with open(path, "wb") as f:
            f.write(base64.b64decode(self.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]))
