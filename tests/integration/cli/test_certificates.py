"""What `keyway-cli status` and `doctor` report about certificates that expire."""

import json
import signal

import harness
from cli_harness import DEGRADED, HEALTHY, CliTest
from harness import wait_until
from meta_harness import SECRET, MetaCluster
from tls_harness import Authority, TlsOnly


class Deployment(CliTest):
    """Each process has its own certificate."""

    ca_days = 365

    @classmethod
    def setUpClass(cls):
        cls.ca = Authority(days=cls.ca_days)
        cls.certificates = {name: cls.ca.issue(name) for name in ("primary", "replica", "meta", "proxy", "admin")}
        hosts = {name: TlsOnly(certificate) for name, certificate in cls.certificates.items()}
        cls.cluster = harness.Cluster(1, 1, 60000, machines=[hosts["primary"], hosts["replica"]])
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = MetaCluster(1, machines=[hosts["meta"]])
        cls.addClassCleanup(cls.meta.close)
        cls.meta.attach(cls.cluster)
        cls.meta.wait_in_sync()
        cls.proxy = harness.Proxy(None, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET}, machine=hosts["proxy"])
        cls.addClassCleanup(cls.proxy.stop)
        wait_until(lambda: cls.meta.leader().keyway("PROXIES"), what="the proxy to register")
        cls.flags = cls.certificates["admin"].flags()

    def reports(self, *args, **kw):
        """Returns the first sentence of each message about a certificate, once both commands agree."""

        def agreed():
            status = self.status(*args, **kw)
            messages = [text.split(" An expired")[0] for text in status["reasons"] + status["warnings"] if " UTC) on " in text]
            doctor = json.loads(self.cli("doctor", "--json", *args, **kw).stdout)
            findings = [finding["text"] for finding in doctor["findings"] if finding["code"].startswith("certificate-")]
            return len(messages) == len(findings) and [messages + findings]

        return "\n".join(wait_until(agreed, 30, "status and doctor to agree")[0])


class Servers(Deployment):
    def test_each_server_is_named_until_it_is_renewed(self):
        replica, meta = self.cluster.nodes[1], self.meta.nodes[0]
        connection = self.enterContext(replica.client())
        servers = {
            "proxy": ("proxy 127.0.0.1:%d" % self.proxy.port, lambda: self.proxy.proc.send_signal(signal.SIGHUP)),
            "meta": ("metadata node " + meta.addr, lambda: meta.proc.send_signal(signal.SIGHUP)),
            "replica": ("Redis node " + replica.addr, lambda: connection.ok("CONFIG", "SET", "tls-cert-file", self.certificates["replica"].cert)),
            "admin": ("this keyway-cli", lambda: None),
        }

        def renew(name, days):
            self.certificates[name].sign_again(days)
            servers[name][1]()

        self.assertIn("the first certificate expires in 365 days", self.healthy(*self.flags).stdout)
        for name, (owner, _) in servers.items():
            renew(name, 10)
            text = wait_until(lambda: self.reports(*self.flags), 30, "a warning")
            self.assertEqual(text.count(" UTC) on %s." % owner), 2, text)
            self.assertExit(self.healthy(*self.flags), HEALTHY, "expires in 10 days")
            self.assertExit(self.cli("doctor", *self.flags), DEGRADED, "expires in 10 days")
            renew(name, 365)
            wait_until(lambda: not self.reports(*self.flags), 30, "the warning to end")

        self.addCleanup(renew, "replica", 365)
        renew("replica", 0)
        self.assertRegex(self.reports(*self.flags), "has expired .* on Redis node " + replica.addr)
        self.assertExit(self.cli("status", *self.flags), DEGRADED)

    def test_proxy_without_the_service_is_checked_over_its_plaintext_port(self):
        cluster = harness.Cluster(1)
        self.addCleanup(cluster.stop)
        proxy = harness.Proxy(cluster, {"tls-port": harness.free_port(), **self.ca.issue("lone", days=10).directives()})
        self.addCleanup(proxy.stop)
        address = "127.0.0.1:%d" % proxy.port
        self.assertRegex(self.reports("--proxy", address, meta=False), "expires in 10 days .* on proxy " + address)


class ExpiringAuthority(Deployment):
    ca_days = 10

    def test_one_message_names_every_server(self):
        lines = self.reports(*self.flags).splitlines()
        self.assertEqual(len(lines), 2)
        for line in lines:
            self.assertRegex(line, "A CA certificate expires in 10 days .* on proxy .*, metadata node .*, Redis node .*, Redis node ")
