/* Fills in the placeholders and sections of embedded scripts, and computes digests. The build generates their
 * constants. */
#include "lua/scripts/embedded.h"

#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "cluster/txn/program/program.h"

const char *kw_lua_embedded_append_until(struct kw_str *out, const char *script, const char *placeholder) {
    const char *found = strstr(script, placeholder);
    KW_ASSERT(found);
    kw_str_append(out, script, (size_t)(found - script));
    return found + strlen(placeholder);
}

void kw_lua_embedded_append_state_library(struct kw_str *out, const char *library, const char *function) {
    const char *rest = kw_lua_embedded_append_until(out, kw_lua_state_library, "PROXY_LIBRARY");
    kw_str_append_text(out, library);
    rest = kw_lua_embedded_append_until(out, rest, "PROXY_FUNCTION");
    kw_str_printf(out, "%s%.*s", function, (int)strcspn(rest, "\n"), rest);
}

/* ---- the scripts of a transaction's steps ---- */

enum { RUNNER_DIGEST_LEN = 12 };

static struct kw_txn_script hop_script, read_script, runner;
static char runner_name[sizeof(KW_RUNNER_PREFIX "hops_") + RUNNER_DIGEST_LEN];
static pthread_once_t once = PTHREAD_ONCE_INIT;

static void set_text(struct kw_txn_script *script, const char *text) {
    kw_str_append_text(&script->text, text);
    kw_digest_sha1_hex(text, script->text.len, script->sha1);
}

/* The name has a digest of the code, so that the proxies of two releases do not replace each other's runner. */
static void initialize_runner(void) {
    kw_digest_sha1_hex(kw_lua_txn_runner, strlen(kw_lua_txn_runner), runner.sha1);
    (void)snprintf(runner_name, sizeof(runner_name), KW_RUNNER_PREFIX "hops_%.*s", RUNNER_DIGEST_LEN, runner.sha1);
    const char *rest = kw_lua_embedded_append_until(&runner.text, kw_lua_txn_runner, "PROXY_LIBRARY");
    kw_str_append_text(&runner.text, runner_name);
    rest = kw_lua_embedded_append_until(&runner.text, rest, "PROXY_FUNCTION");
    kw_str_printf(&runner.text, "%s%s", runner_name, rest);
    runner.function = runner_name;
}

static void initialize(void) {
    initialize_runner();
    set_text(&hop_script, kw_lua_txn_hop);
    set_text(&read_script, kw_lua_txn_read);
}

const struct kw_txn_script *kw_lua_embedded_hop_script(void) {
    pthread_once(&once, initialize);
    return &hop_script;
}

const struct kw_txn_script *kw_lua_embedded_read_script(void) {
    pthread_once(&once, initialize);
    return &read_script;
}

const struct kw_txn_script *kw_lua_embedded_runner(void) {
    pthread_once(&once, initialize);
    return &runner;
}

/* ---- sections ---- */

/* In the output of minify() in cmake/lua.cmake, each directive and value is a line that starts with "#". */

static bool take_prefix(struct kw_arg *line, const char *prefix) {
    size_t len = strlen(prefix);
    if (!kw_starts_with(line->data, line->len, prefix)) return false;
    *line = (struct kw_arg){line->data + len, line->len - len};
    return true;
}

/* Expands the lines from `at` to the end of their section, or skips them if `out` is NULL. Returns the text after it.
 */
static const char *expand(const struct kw_lua_template *template, void *ctx, const char *at, struct kw_str *out) {
    while (*(at += strspn(at, "\n"))) {
        struct kw_arg line = {at, strcspn(at, "\n")};
        at += line.len;
        if (kw_arg_equals(line, "#end")) break;
        if (take_prefix(&line, "#if ")) {
            bool negated = take_prefix(&line, "not ");
            at = expand(template, ctx, at, out && template->enter(ctx, line, 0) != negated ? out : NULL);
        } else if (take_prefix(&line, "#each ")) {
            for (size_t round = 0; out && template->enter(ctx, line, round); round++) expand(template, ctx, at, out);
            at = expand(template, ctx, at, NULL);
        } else if (out) {
            kw_str_append_text(out, " ");
            if (take_prefix(&line, "#")) {
                template->put_value(ctx, line, out);
            } else {
                kw_str_append(out, line.data, line.len);
            }
        }
    }
    return at;
}

void kw_lua_embedded_expand(const struct kw_lua_template *template, void *ctx, struct kw_str *out) {
    const char *end = expand(template, ctx, template->text, out);
    KW_ASSERT(*end == '\0'); /* otherwise the template has an #end without a block */
}
