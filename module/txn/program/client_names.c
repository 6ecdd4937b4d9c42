/* If the script's proxy has missed a change of the families, no preamble restores the names of the moved keys. */
#include "module/txn/program/client_names.h"

#include <string.h>

#include "base/family_patterns.h"
#include "module/txn/step/command.h"

static struct kw_text client_name(struct kw_step *s, struct kw_text stored) {
    struct kw_arg name = kw_family_patterns_strip_learned((struct kw_arg){stored.data, stored.len});
    if (name.len < stored.len) return (struct kw_text){name.data, name.len};
    return s->server->features.client_name(&s->scratch, stored);
}

static struct kw_text restore_error(struct kw_step *s, struct kw_text_list keys, struct kw_text error) {
    for (size_t i = 0; i < keys.count; i++) {
        struct kw_text stored = keys.items[i], name = client_name(s, stored);
        if (name.len >= stored.len) continue;
        const char *at = memmem(error.data, error.len, stored.data, stored.len);
        if (!at) continue;
        struct kw_text head = {error.data, (size_t)(at - error.data)};
        return kw_arena_join(&s->scratch, LIST(head, name, kw_text_from(error, head.len + stored.len)));
    }
    return error;
}

/* Takes a key and its elements, a map of keys to their entries, or an array of such pairs. */
static struct kw_text restore_pairs(struct kw_step *s, struct kw_text reply, bool has_several) {
    struct kw_builder restored = {.arena = &s->scratch};
    struct kw_text rest = reply, uncopied = reply, entries;
    struct kw_reply_token token;
    for (const char *at = rest.data; kw_reply_read_token(&rest, &token); at = rest.data) {
        if (token.type != '$') continue;
        struct kw_text name = client_name(s, token.text);
        if (name.len < token.text.len) {
            kw_builder_append(&restored, uncopied.data, (size_t)(at - uncopied.data));
            kw_builder_bulk(&restored, name);
            uncopied = rest;
        }
        if (!has_several || !kw_reply_read(&rest, &entries)) break;
    }
    if (restored.len == 0) return reply;
    kw_builder_text(&restored, uncopied);
    return kw_builder_contents(&restored);
}

struct kw_text kw_client_names_restore(struct kw_step *s, struct kw_text_list argv, struct kw_text reply) {
    static const char *const pops[] = {"lmpop", "zmpop", "blmpop", "bzmpop", "blpop", "brpop", "bzpopmin", "bzpopmax"};
    if (reply.len == 0) return reply;
    if (kw_reply_is_error(reply))
        return restore_error(s, kw_step_command_keys(s, s->server->describe(argv), argv).names, reply);
    if (reply.data[0] != '*' && reply.data[0] != '%') return reply;

    struct kw_text command = argv.items[0];
    if (kw_text_is(command, "xread") || kw_text_is(command, "xreadgroup")) return restore_pairs(s, reply, true);
    for (size_t i = 0; i < KW_ARRAY_LEN(pops); i++)
        if (kw_text_is(command, pops[i])) return restore_pairs(s, reply, false);
    return reply;
}
