"""HTTP, Prometheus's formats and a headless Chromium, for the tests of metrics-port."""

import base64
import http.client
import json
import os
import select
import signal
import subprocess

import harness


def get(port, path, login=None, host=harness.HOST, source="", tls=None, **headers):
    """The response, with its body as `text`. `login` is "user:password", `tls` an SSLContext."""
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
    """/metrics, read by the strict OpenMetrics parser of Prometheus's own client."""

    def __init__(self, port, login=None):
        from prometheus_client.openmetrics import parser  # `./dev test` does not install it, and the core tests do without

        self.text = get(port, "/metrics", login, Accept="application/openmetrics-text").text
        self.families = list(parser.text_string_to_metric_families(self.text))
        self.samples = [sample for family in self.families for sample in family.samples]

    def __call__(self, name, **labels):
        """The sum of the samples that have these labels; None when there is none."""
        values = [s.value for s in self.samples if s.name == name and labels.items() <= s.labels.items()]
        return sum(values) if values else None


class Browser:
    """One tab, driven by the DevTools protocol over a pair of pipes."""

    def __init__(self):
        folder = harness.temp_dir("chromium")
        orders, answers = (os.path.join(folder, name) for name in ("orders", "answers"))
        for path in (orders, answers):
            os.mkfifo(path)
        self.orders, self.answers = os.open(orders, os.O_RDWR), os.open(answers, os.O_RDWR)
        command = ("exec chromium --headless --no-sandbox --disable-gpu --disable-dev-shm-usage --no-proxy-server --hide-scrollbars "
                   "--disable-background-networking --user-data-dir=profile --remote-debugging-pipe 3<orders 4>answers")
        env = dict(os.environ, HOME=folder, TMPDIR=folder)
        self.proc = harness.spawn(["sh", "-c", command], subprocess.DEVNULL, subprocess.DEVNULL, cwd=folder, env=env)
        self.unread, self.last_id, self.events, self.session = b"", 0, [], {}
        tab = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **tab)
        for domain in ("Runtime", "Log", "Network"):
            self.call(domain + ".enable")

    def close(self):
        os.killpg(self.proc.pid, signal.SIGKILL)  # harness.spawn has made it the leader of a group
        harness.end_process(self.proc)
        os.close(self.orders)
        os.close(self.answers)

    def _message(self):
        while b"\0" not in self.unread:
            assert select.select([self.answers], [], [], 120)[0], "Chromium does not answer"
            self.unread += os.read(self.answers, 1 << 20)
        message, self.unread = self.unread.split(b"\0", 1)
        return json.loads(message)

    def call(self, method, **params):
        self.last_id += 1
        os.write(self.orders, json.dumps(dict(self.session, id=self.last_id, method=method, params=params)).encode() + b"\0")
        while (message := self._message()).get("id") != self.last_id:
            self.events.append(message)
        if "error" in message:
            raise ConnectionError(message["error"])  # "not yet" to wait_until: the tab may be between two pages
        return message["result"]

    def run(self, script):
        return self.call("Runtime.evaluate", expression=script, returnByValue=True)["result"].get("value")

    def text(self, selector):
        return self.run("document.querySelector(%r)?.innerText" % selector) or ""

    def wait_text(self, selector, *parts):
        harness.wait_until(lambda: all(part in self.text(selector) for part in parts), 60, "%s to show %r" % (selector, parts))

    def open(self, url, width=1360, scheme="light"):
        self.call("Page.navigate", url="about:blank")
        harness.wait_until(lambda: not self.text("#who"), 60, "the page before to go")
        self.events.clear()
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=width < 600)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.call("Page.navigate", url=url)
        self.wait_text("#who", "version")

    def told(self, method):
        return [event["params"] for event in self.events if event.get("method") == method]

    def complaints(self):
        """Exceptions of the page's scripts, and what its Content-Security-Policy has refused."""
        return self.told("Runtime.exceptionThrown") + [p for p in self.told("Log.entryAdded") if p["entry"]["source"] == "security"]

    def screenshot(self, path, height=None):
        """The whole page, or so many pixels from its top."""
        clip = dict(self.call("Page.getLayoutMetrics")["cssContentSize"], scale=1)
        clip["height"] = height or clip["height"]
        with open(path, "wb") as f:
            f.write(base64.b64decode(self.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]))
