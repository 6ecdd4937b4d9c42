/* Interprets the output of minify() in cmake/lua.cmake, in which each directive and value is a line that starts with
 * "#". */
#include "lua/rewrite/template.h"

#include <string.h>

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

void kw_lua_template_expand(const struct kw_lua_template *template, void *ctx, struct kw_str *out) {
    expand(template, ctx, template->text, out);
}
