"""Tests Sidekiq in database 3, configured as for a standalone Redis. Runs sidekiq_jobs.rb."""

import os
import subprocess
import unittest

import support


class Jobs(unittest.TestCase):
    def test_immediate_bulk_scheduled_and_retried_jobs(self):
        url = "redis://%s:%d/%d" % (support.HOST, support.PORT, support.DATABASE)
        done = subprocess.run(["ruby", os.path.join(support.HERE, "sidekiq_jobs.rb")], env=dict(os.environ, REDIS_URL=url),
                              capture_output=True, text=True, timeout=60 * support.TIME_SCALE)
        if done.returncode == 3:
            self.skipTest("this is for Sidekiq 6")
        self.assertEqual((done.returncode, done.stdout), (0, "100 at once, 10 in bulk, 3 later, 1 after a failure\n"), done.stderr[-2000:])


if __name__ == "__main__":
    support.main()
