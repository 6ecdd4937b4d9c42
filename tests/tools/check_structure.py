#!/usr/bin/python3
"""Checks the limits on directory size, call cycles between files, and struct size. Pass -v to list the largest of each.

The check reads the sources as text, so it relies on their being formatted with clang-format.
"""
import collections
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
PRODUCT = ("base", "cluster", "lua", "raft", "proxy", "cli", "module")
MAX_FILES_PER_DIRECTORY = 40
MAX_FILES_PER_CYCLE = 12
MAX_FIELDS_PER_STRUCT = 50
# These have one field for each configuration directive.
SETTINGS = re.compile(r"kw_\w*settings")

COMMENT_OR_LITERAL = re.compile(r"""/\*.*?\*/|//[^\n]*|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'""", re.S)
ATTRIBUTE = re.compile(r"(?:__attribute__\(\(.*?\)\)|KW_PRINTF\(.*?\)) ?")  # these look like function names
PUBLIC_FUNCTION = re.compile(r"^(?!.*\bstatic\b)(?:\w[^\n;=(]*?[ *])?(\w+)\([^;{}]*\) \{$", re.M)
STATIC_NAME = re.compile(r"^static\b[^;=(\[{]*?(\w+) ?[;=(\[]", re.M)
STRUCT = re.compile(r"^struct (\w+) \{$(.*?)^\}", re.M | re.S)


def read_sources():
    """Returns the code of each product file by relative path, without comments, literals and attributes."""
    paths = (path for top in PRODUCT for path in sorted((ROOT / top).rglob("*.[ch]")))
    return {str(path.relative_to(ROOT)): ATTRIBUTE.sub("", COMMENT_OR_LITERAL.sub("", path.read_text())) for path in paths}


def call_graph(sources):
    """Maps each .c file to the files whose functions it calls or takes the address of."""
    units = {path: code for path, code in sources.items() if path.endswith(".c")}
    defined_in = {name: path for path, code in units.items() for name in PUBLIC_FUNCTION.findall(code) if name != "main"}
    graph = {}
    for path, code in units.items():
        names = set(re.findall(r"(?<![\w.])(?<!->)(?<!struct )(?<!enum )\w+", code)) - set(STATIC_NAME.findall(code))
        graph[path] = {defined_in[name] for name in names if name in defined_in}
    return graph


def cycles(graph):
    """Returns the strongly connected components."""
    reachable = {}
    for start in graph:
        seen, pending = {start}, [start]
        while pending:
            found = graph[pending.pop()] - seen
            seen |= found
            pending += found
        reachable[start] = seen
    return {frozenset(other for other in seen if start in reachable[other]) for start, seen in reachable.items()}


def count_fields(body):
    """Counts declarators, including those of nested structs and unions."""
    while "(" in body:
        body = re.sub(r"\([^()]*\)", "", body)
    return len(re.findall(r"[^}];|,", body))


def main():
    sources = read_sources()
    directories = collections.Counter(path.rpartition("/")[0] for path in sources if path.endswith(".c"))
    structs = [(name, body) for code in sources.values() for name, body in STRUCT.findall(code)]
    checks = (
        (".c files in a directory", MAX_FILES_PER_DIRECTORY, [(count, name) for name, count in directories.items()]),
        ("files in a call cycle", MAX_FILES_PER_CYCLE,
         [(len(files), " ".join(sorted(files))) for files in cycles(call_graph(sources))]),
        ("fields in a struct", MAX_FIELDS_PER_STRUCT,
         [(count_fields(body), name) for name, body in structs if not SETTINGS.fullmatch(name)]),
    )
    failed = False
    for unit, limit, sizes in checks:
        for rank, (size, name) in enumerate(sorted(sizes, reverse=True)):
            if size > limit or ("-v" in sys.argv and rank < 8):
                print(f"{size} {unit} (limit: {limit}): {name}")
            failed |= size > limit
    if not failed:
        print("Directories, call cycles and structs are within their limits.")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
