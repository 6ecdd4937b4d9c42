/* See command.h. */
#include "proxy/keyspace/command.h"

#include <string.h>

#include "base/alloc.h"
#include "base/buffer.h"
#include "cluster/acl/user.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/family.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/session/session.h"

static bool pass(struct kw_mapping *mapping) {
    (void)mapping;
    return true;
}

static bool refuse(struct kw_mapping *mapping) {
    if (mapping->cmd->serving->how == KW_SERVE_REFUSED) return true; /* the planner says why */
    kw_str_resp_error(mapping->error, "ERR '%s' is not supported through Keyway in databases 1 to 15",
                      mapping->cmd->name);
    return false;
}

static bool (*const ways[])(struct kw_mapping *mapping) = {
    [KW_NAMES_UNKNOWN] = refuse,           [KW_NAMES_NONE] = pass,
    [KW_NAMES_KEYS] = kw_map_keys,         [KW_NAMES_FIRST] = kw_map_keys,
    [KW_NAMES_STREAMS] = kw_map_keys,      [KW_NAMES_TRANSACTION] = pass,
    [KW_NAMES_SCRIPT] = kw_map_script,     [KW_NAMES_FUNCTION] = kw_map_function,
    [KW_NAMES_PREFIXES] = kw_map_prefixes, [KW_NAMES_SORT] = kw_map_sort,
    [KW_NAMES_COPY] = kw_map_copy,         [KW_NAMES_SELECT] = pass,
    [KW_NAMES_DATABASE] = kw_map_whole,    [KW_NAMES_FENCED] = pass,
};

/* Whether a command can use a family's key, or needs one of its rules, although its declared keys keep their names. */
static bool needs_mapping(const struct kw_mapping *mapping, const struct kw_family_found *found) {
    const struct kw_user *user = mapping->session->user;
    const struct kw_families *families = mapping->space->families;
    enum kw_name_rule rule = kw_name_rule(mapping->cmd);
    if (rule == KW_NAMES_SORT) return kw_command_has_sort_patterns(mapping->cmd, mapping->argv, mapping->argc);
    if (!kw_name_rule_runs_script(rule)) return false;
    /* A script that is not mapped could reach a family's key by its stored name, where the user's patterns match that.
     */
    if (rule == KW_NAMES_SCRIPT && user->restricts_scripts && user->matches_braces) return true;
    if (found->family >= 0 && kw_families_strictest(families)->stream_maxlen) return true;
    return kw_families_affect_scripts(families) && kw_script_may_use_undeclared_keys(mapping);
}

static bool map(struct kw_mapping *mapping) {
    const struct kw_families *families = mapping->space->families;
    /* The command that FENCED wraps is mapped after it has been unwrapped. */
    if (families && kw_name_rule(mapping->cmd) != KW_NAMES_FENCED) {
        struct kw_family_found found;
        enum kw_family_way way =
            kw_family_way(families, mapping->cmd, mapping->argv, mapping->argc, &found, mapping->error);
        if (found.family >= 0 && way != KW_FAMILY_REFUSE) way = kw_family_rules_apply(mapping, &found, way);
        if (way == KW_FAMILY_PASS && needs_mapping(mapping, &found)) way = KW_FAMILY_MAP;
        if (way != KW_FAMILY_MAP) return way != KW_FAMILY_REFUSE;
    }
    if (mapping->session->transaction && strcmp(mapping->cmd->name, "flushdb") == 0)
        return kw_map_queued_flush(mapping);
    return ways[kw_name_rule(mapping->cmd)](mapping);
}

bool kw_named_command_begin(struct kw_session *session, const struct kw_command *cmd,
                            const struct kw_frame_source *frame, size_t argc, struct kw_named_command *out,
                            struct kw_str *error) {
    struct kw_mapping mapping = {
        .session = session,
        .worker = session->worker,
        .space = kw_space_of(session->pipeline.space),
        .cmd = cmd,
        .argv = session->worker->argv,
        .argc = argc,
        .frame = frame,
        .out = out,
        .error = error,
    };
    *out = (struct kw_named_command){.cmd = cmd, .argc = argc, .frame = *frame};
    if (map(&mapping)) return true;
    kw_named_command_end(out);
    return false;
}

void kw_named_command_end(struct kw_named_command *named) {
    for (unsigned i = 0; named->big_places && i < named->frame.big_count; i++) {
        named->frame.bigs[i].at = named->big_places[i];
    }
    kw_free(named->big_places);
    if (named->parse.args) kw_request_parse_deinit(&named->parse);
    if (named->chunk) kw_chunk_unref(named->chunk);
}
