"""The static checks of tests/tools/check_pages.py detect what they are meant to detect."""

import pytest

import check_pages

pytestmark = [pytest.mark.core, pytest.mark.once]


def test_reports_broken_links_and_anchors(tmp_path):
    (tmp_path / "other.md").write_text("# Title\n\n## `CONFIG SET`, then restart\n\n```sh\n# comment\n```\n")
    page = tmp_path / "page.md"
    page.write_text(
        "# Page\n"
        "[a](other.md) [b](other.md#config-set-then-restart) [c](#page) [d](https://example.org) `t[1](x)`\n"
        "[e](missing.md)\n"
        "[f](other.md#comment)\n"
        '<img src="missing.png">\n'
    )
    assert [line for line, _ in check_pages.broken_links(page)] == [3, 4, 5]


def test_reports_banned_phrases_across_line_breaks():
    text = "Copyrights are fine, and so is `acl_preamble.h`.\nUse this in place\nof that.\nFolder"
    assert sorted(line for line, _ in check_pages.banned_phrases(text)) == [2, 4]


def test_checks_string_literals_but_not_comments():
    source = '/* a "folder" here */\nlog("no such fol"\n    "der");\nint folder;\n'
    assert [line for line, _ in check_pages.banned_phrases(check_pages.string_literals(source))] == [2]
