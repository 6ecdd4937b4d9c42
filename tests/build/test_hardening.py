"""Checks that the programs in $KEYWAY_BIN_DIR (default: build/bin) were built with the hardening flags."""

import os
import pathlib
import re
import subprocess

import pytest

pytestmark = [pytest.mark.core, pytest.mark.once]

ROOT = pathlib.Path(__file__).resolve().parents[2]
BIN_DIR = pathlib.Path(os.environ.get("KEYWAY_BIN_DIR", ROOT / "build/bin"))


@pytest.fixture(params=["keyway-proxy", "keyway-meta", "keyway-cli"])
def program(request):
    return BIN_DIR / request.param


def readelf(program, *options):
    command = ["readelf", "--wide", *options, program]
    return subprocess.run(command, check=True, capture_output=True, text=True, env={**os.environ, "LC_ALL": "C"}).stdout


def symbols(program):
    return set(re.findall(r" (__\w+)", readelf(program, "--dyn-syms")))


def test_position_independent(program):
    assert re.search(r"\(FLAGS_1\).* PIE", readelf(program, "--dynamic"))


def test_full_relro(program):
    assert "GNU_RELRO" in readelf(program, "--program-headers")
    assert "BIND_NOW" in readelf(program, "--dynamic")


def test_stack_is_not_executable(program):
    assert re.search(r"GNU_STACK .* RW +0", readelf(program, "--program-headers"))


def test_stack_protector(program):
    assert "__stack_chk_fail" in symbols(program)


def test_fortify_source(program):
    names = symbols(program)
    if names & {"__asan_init", "__tsan_init"}:
        pytest.skip("sanitizer builds do not use _FORTIFY_SOURCE")
    assert any(name.endswith("_chk") for name in names)


def test_code_generation_flags(program):
    """These flags leave no symbol behind, but GCC records them in the debug information, also for the LTO link."""
    strings = readelf(program, "--string-dump=.debug_str")
    producers = [line for line in strings.splitlines() if re.search(r"GNU (C23|GIMPLE) \d", line)]
    if not producers:
        pytest.skip("requires a GCC build with debug information")
    flags = ["-fstack-protector-strong", "-fstack-clash-protection"]
    if "X86-64" in readelf(program, "--file-header"):
        flags.append("-fcf-protection")
    # Parts of the compiler's runtime library may also have debug information. Only Keyway keeps frame pointers.
    ours = [line for line in producers if "-fno-omit-frame-pointer" in line]
    assert ours
    assert [(flag, line) for line in ours for flag in flags if flag not in line] == []
