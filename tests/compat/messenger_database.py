"""Tests Symfony Messenger in database 3, with a consumer group and delayed messages. Runs messenger_jobs.php."""

import os
import subprocess
import unittest

import support


class Messages(unittest.TestCase):
    def test_immediate_and_delayed_messages(self):
        url = "redis://%s:%d/messages?dbindex=%d&delete_after_ack=1" % (support.HOST, support.PORT, support.DATABASE)
        done = subprocess.run(["php", os.path.join(support.HERE, "messenger_jobs.php"), url], capture_output=True, text=True, timeout=60)
        self.assertEqual((done.returncode, done.stdout), (0, "55 different ones, then none\n"), done.stderr[-2000:])


if __name__ == "__main__":
    support.main()
