#!/usr/bin/python3
"""
Disable one cross-slot safety rule at a time and verify that `./dev chaos transactions` detects a violation. If it does not,
either its checks are incomplete or the rule is unnecessary.

The sources are copied, patched and built in a temporary directory. The run ends with "N passed, N failed, N skipped".
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile

HERE = os.path.dirname(os.path.abspath(__file__))
REPO = os.path.dirname(os.path.dirname(HERE))

# What is broken: the file, the text there and what takes its place; and the faults that show it.
RULES = {
    "a slot with locks is shut at the end of every step": (
        "lua/across/tail.lua", "if call('EXISTS',locks)==1 then shut(slot) end", "local _=locks", "kill_proxy"),
    "the node that a shut slot names is another one": (
        "proxy/across/engine.c", "strcmp(at->addr, node->addr) != 0", "strcmp(at->addr, node->addr) == 0", "kill_proxy"),
    "only its own transaction releases a lock": (
        "lua/across/unlock.lua", "if l and l:sub(1,#id)==id then", "if l then", "kill_proxy"),
    "a lock is respected": (
        "lua/across/work.lua", "if l then return {'BUSY',k,l} end", "", "kill_proxy"),
    "what was read without locks has not changed since": (
        "proxy/across/watched.c", "return text && text[0] == '*' && text[1] != '-';", "return text != NULL;", "kill_proxy"),
    "what has committed is never undone": (
        "lua/across/resolve.lua", "if c then", "if false then", "kill_proxy"),
    "what was given up never commits": (
        "lua/across/work.lua", "if nf>0 and (now>tonumber(ARGV[3]) or call('EXISTS',own(htag,'a'..id))==1) then", "if false then",
        "freeze_proxy"),
    "a record is forgotten when all locks are gone": (
        "lua/across/plan.c", "enter(plan, has_locks(plan) ? KW_ACROSS_UNLOCKING : KW_ACROSS_OVER);",
        "enter(plan, plan->committed ? KW_ACROSS_FORGETTING : KW_ACROSS_OVER);", "kill_proxy"),
    "a replica has each step before the next one": (
        "proxy/across/engine.c", "call->waits = durable(call) > 0 || ", "call->waits = false && ", "kill_primary_ahead"),
    "a promoted replica shuts what was shut": (
        "raft/leader/takeover.c", "then across({", "then local _=({", "kill_primary"),
    "locked slots do not move": ("raft/leader/move_steps.c", "if (moves->barred) bar_locks(moves, BARRED_MS);", "", "move_slots"),
}  # fmt: skip


def run(*command, **kw):
    return subprocess.run(command, capture_output=True, text=True, **kw)


def copy_sources(to):
    files = run("git", "ls-files", "-z", cwd=REPO).stdout.split("\0")
    tar = subprocess.Popen(["tar", "-c", *[f for f in files if f and os.path.exists(os.path.join(REPO, f))]], cwd=REPO, stdout=subprocess.PIPE)
    subprocess.run(["tar", "-x", "-C", to], stdin=tar.stdout, check=True)


def build(folder):
    done = run("ninja", "-j%d" % os.cpu_count(), "-C", os.path.join(folder, "build"), "keyway-proxy", "keyway-meta", "keyway-cli")
    if done.returncode:
        raise SystemExit("does not build: " + done.stdout[-2000:])


def judged(folder, faults, seconds, seed):
    """What the judge says first; "" when it finds nothing."""
    env = {**os.environ, "KEYWAY_BIN_DIR": os.path.join(folder, "build", "bin")}
    command = [sys.executable, os.path.join(HERE, "transactions.py"), "--no-cuts", "--seconds", str(seconds), "--seed", str(seed), "--only", faults]
    out = run(*command, env=env).stdout
    return next((line for line in out.splitlines() if line.startswith("FAILED")), "")


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--seconds", type=int, default=60, help="Test each rule for at most this many seconds (default: %(default)s)")
    options.add_argument("--seed", type=int, default=1)
    options.add_argument("--only", help="Test only the rules whose description contains this text")
    options = options.parse_args()
    blind = seen = 0
    with tempfile.TemporaryDirectory(prefix="keyway-rules-") as folder:
        copy_sources(folder)
        options_of = ["-DCMAKE_C_COMPILER=gcc", "-DKEYWAY_LTO=OFF", "-DKEYWAY_TESTS=OFF"]
        if shutil.which("ccache"):
            options_of.append("-DCMAKE_C_COMPILER_LAUNCHER=ccache")
        run("cmake", "-S", folder, "-B", os.path.join(folder, "build"), "-G", "Ninja", *options_of)
        build(folder)
        for rule, (name, old, new, faults) in RULES.items():
            if options.only and options.only not in rule:
                continue
            path = os.path.join(folder, name)
            with open(path) as f:
                text = f.read()
            if old not in text:
                print("%s: the text is not in %s any more" % (rule, name))
                blind += 1
                continue
            with open(path, "w") as f:
                f.write(text.replace(old, new, 1))
            build(folder)
            found = judged(folder, faults, options.seconds, options.seed)
            with open(path, "w") as f:
                f.write(text)
            print("%s: without it %s" % (rule, found[:200] or "NOTHING is found"), flush=True)
            seen, blind = seen + bool(found), blind + (not found)
    print("%d passed, %d failed, 0 skipped" % (seen, blind))
    return 1 if blind else 0


if __name__ == "__main__":
    sys.exit(main())
