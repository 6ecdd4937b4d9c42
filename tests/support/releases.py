"""The tested server releases, from the table that Keyway itself is built with."""

import collections
import pathlib
import re

_TABLE = pathlib.Path(__file__).resolve().parents[2] / "cluster/nodes/releases.inc"
_ROW = r'(?m)^RELEASE\("(\w+)", (\d+), (\d+), (\d+), "([\w-]+)"\)'

Release = collections.namedtuple("Release", "title version source")

# By the name that harness.newer_server() takes, such as "redis-8.8".
RELEASES = {
    f"{product}-{major}.{minor}": Release(f"{product.title()} {major}.{minor}", f"{major}.{minor}.{patch}", source)
    for product, major, minor, patch, source in re.findall(_ROW, _TABLE.read_text())
}
