/* Entry point of key mapping: applies key family rules, then dispatches on the command's name rule (mapping.h). */
#include "proxy/keyspace/command.h"

#include <string.h>

#include "base/alloc.h"
#include "base/buffer.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "proxy/core/worker.h"
#include "proxy/families/family.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/session/session.h"

static bool pass(struct kw_mapping *mapping) {
    (void)mapping;
    return true;
}

static bool reject(struct kw_mapping *mapping) {
    if (mapping->cmd->serving->how == KW_SERVE_REJECTED) return true; /* the planner reports the error */
    kw_str_resp_error(mapping->error, "ERR '%s' is not supported through Keyway in databases 1 to 15",
                      mapping->cmd->name);
    return false;
}

static bool (*const mappers[])(struct kw_mapping *mapping) = {
    [KW_NAMES_UNKNOWN] = reject,
    [KW_NAMES_NONE] = pass,
    [KW_NAMES_KEYS] = kw_map_keys,
    [KW_NAMES_FIRST] = kw_map_keys,
    [KW_NAMES_STREAMS] = kw_map_keys,
    [KW_NAMES_TRANSACTION] = pass,
    [KW_NAMES_SCRIPT] = kw_map_script,
    [KW_NAMES_FUNCTION] = kw_map_function,
    [KW_NAMES_PREFIXES] = kw_map_prefixes,
    [KW_NAMES_SORT] = kw_map_sort,
    [KW_NAMES_COPY] = kw_map_copy,
    [KW_NAMES_SELECT] = pass,
    [KW_NAMES_DATABASE] = kw_map_database_command,
    [KW_NAMES_FENCED] = pass,
};

/* Returns true if a command may use a family's key or rules even though its declared keys keep their names. */
static bool needs_mapping(const struct kw_mapping *mapping) {
    if (kw_name_rule(mapping->cmd) != KW_NAMES_SORT) return mapping->worker->scripts.current.plan.names;
    return kw_command_has_sort_patterns(mapping->cmd, mapping->argv, mapping->argc);
}

static bool map(struct kw_mapping *mapping) {
    const struct kw_families *families = mapping->ns->families;
    /* The command that FENCED wraps is mapped after it has been unwrapped. */
    if (families && kw_name_rule(mapping->cmd) != KW_NAMES_FENCED) {
        struct kw_family_match_result found;
        enum kw_family_action action =
            kw_family_classify(families, mapping->cmd, mapping->argv, mapping->argc, &found, mapping->error);
        if (found.family >= 0 && action != KW_FAMILY_REJECT) action = kw_family_rules_apply(mapping, &found, action);
        if (action == KW_FAMILY_PASS && needs_mapping(mapping)) action = KW_FAMILY_MAP;
        if (action != KW_FAMILY_MAP) return action != KW_FAMILY_REJECT;
    }
    if (mapping->session->transaction && strcmp(mapping->cmd->name, "flushdb") == 0)
        return kw_map_queued_flush(mapping);
    return mappers[kw_name_rule(mapping->cmd)](mapping);
}

bool kw_mapped_command_init(struct kw_session *session, const struct kw_command *cmd,
                            const struct kw_frame_source *frame, size_t argc, struct kw_mapped_command *out,
                            struct kw_str *error) {
    struct kw_mapping mapping = {
        .session = session,
        .worker = session->worker,
        .ns = kw_namespace_get(session->pipeline.ns),
        .cmd = cmd,
        .argv = session->worker->argv,
        .argc = argc,
        .frame = frame,
        .out = out,
        .error = error,
    };
    *out = (struct kw_mapped_command){.cmd = cmd, .argc = argc, .frame = *frame};
    if (map(&mapping)) return true;
    kw_mapped_command_deinit(out);
    return false;
}

void kw_mapped_command_deinit(struct kw_mapped_command *mapped) {
    for (unsigned i = 0; mapped->big_offsets && i < mapped->frame.big_count; i++) {
        mapped->frame.bigs[i].at = mapped->big_offsets[i];
    }
    if (mapped->big_offsets) kw_free(mapped->big_offsets);
    if (mapped->parse.args) kw_request_parse_deinit(&mapped->parse);
    if (mapped->chunk) kw_chunk_unref(mapped->chunk);
}
