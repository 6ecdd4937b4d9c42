"""Creates test certificates and starts TLS-only servers.

    ca = Authority()
    ann = ca.issue("ann")                        .directives() for a server, .flags() for a tool, .context() for Python
    Proxy(cluster, machine=TlsOnly(ann))         also for Server, Cluster and MetaCluster; their clients then use TLS
"""

import os
import ssl
import subprocess

import harness


def openssl(*args):
    subprocess.run(["openssl", *args], check=True, capture_output=True)


class Certificate:
    def __init__(self, name, ca, *options, days=365):
        directory = harness.temp_dir("cert")
        self.cert, self.key, self.ca = os.path.join(directory, "cert.pem"), os.path.join(directory, "key.pem"), ca
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-keyout", self.key]
        openssl("req", "-x509", "-days", str(days), "-subj", "/CN=" + name, "-out", self.cert, *key, *options)

    def sign_again(self, days):
        """Replaces the file with a certificate without host names that expires in `days`. With 0, it has already expired."""
        request = self.cert + ".request"
        openssl("x509", "-x509toreq", "-in", self.cert, "-key", self.key, "-out", request)
        openssl("x509", "-req", "-in", request, "-CA", self.ca.cert, "-CAkey", self.ca.key, "-days", str(days), "-out", self.cert)

    def directives(self):
        return {"tls-cert-file": self.cert, "tls-key-file": self.key, "tls-ca-cert-file": self.ca.cert}

    def flags(self):
        return ["--tls", "--cacert", self.ca.cert, "--cert", self.cert, "--key", self.key]

    def context(self):
        return self.ca.client_context(self)


class Authority(Certificate):
    def __init__(self, name="authority", days=365):
        super().__init__(name, self, "-addext", "keyUsage=keyCertSign", days=days)

    def issue(self, name, hosts="IP:127.0.0.1,DNS:localhost", days=365):
        extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=" + hosts]
        return Certificate(name, self, "-CA", self.cert, "-CAkey", self.key, *extensions, days=days)

    def client_context(self, certificate=None):
        """Returns a client SSLContext that trusts this authority and optionally presents a client certificate."""
        context = ssl.create_default_context(cafile=self.cert)
        context.check_hostname = False
        if certificate:
            context.load_cert_chain(certificate.cert, certificate.key)
        return context


class TlsOnly(harness.Machine):
    """Starts a server with tls-port instead of port. Redis, the proxy and metadata nodes accept the same directives.
    """

    def __init__(self, certificate):
        self.certificate = certificate

    def spawn(self, argv, *args, **kw):
        at = argv.index("--port")
        settings = {"port": 0, "tls-port": argv[at + 1], "tls-cluster": "yes", "tls-replication": "yes", **self.certificate.directives()}
        port = int(argv[at + 1])
        harness.TLS_PORTS[port] = self.certificate.context()
        harness.add_cleanup(lambda: harness.TLS_PORTS.pop(port, None))
        return harness.spawn(argv[:at] + harness.directive_args(settings) + argv[at + 2 :], *args, **kw)
