"""Uses the cache and sessions that the Django recipe configures. settings.py must be on the module path."""

import os
from importlib import import_module

from django.conf import settings
from django.core.cache import cache

import settings as recipe

settings.configure(SECRET_KEY=os.urandom(16).hex(), **{name: value for name, value in vars(recipe).items() if name.isupper()})
SessionStore = import_module(settings.SESSION_ENGINE).SessionStore

session = SessionStore()
session["user"] = "ann"
session.create()

cache.set("visits", 1)
assert cache.incr("visits") == 2
with cache.lock("report", timeout=60):
    assert not cache.lock("report").acquire(blocking=False)
cache.clear()
assert cache.get("visits") is None
assert SessionStore(session.session_key)["user"] == "ann"
print("single keys work", flush=True)

entries = {"page:%d" % n: n for n in range(20)}
cache.set_many(entries)
assert cache.get_many(entries) == entries
print("bulk writes work")
