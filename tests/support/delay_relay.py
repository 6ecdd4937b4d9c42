"""A TCP relay that adds latency in front of a node."""

import socket
import threading
import time

import harness


class DelayRelay:
    """Listens on a free port, and forwards to `port` after `seconds` in each direction. Bytes wait while `is_open` is clear."""

    def __init__(self, port, seconds):
        self.port, self.seconds = port, seconds
        self.is_open = threading.Event()
        self.is_open.set()
        self.trigger = None
        self.listener = socket.create_server((harness.HOST, 0))
        threading.Thread(target=self.accept, daemon=True).start()

    def hold_from(self, text):
        """Clears `is_open` when `text` next arrives."""
        self.trigger = text

    def accept(self):
        while True:
            try:
                near = self.listener.accept()[0]
                far = socket.create_connection((harness.HOST, self.port))
            except OSError:  # the node has stopped, so the test is over
                return
            for ends in ((near, far), (far, near)):
                ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.forward, args=ends, daemon=True).start()

    def forward(self, source, target):
        try:
            while data := source.recv(65536):
                if (trigger := self.trigger) and trigger in data:
                    self.trigger = None
                    self.is_open.clear()
                time.sleep(self.seconds)
                self.is_open.wait()
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass
