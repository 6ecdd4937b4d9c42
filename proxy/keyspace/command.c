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

static bool map_script(struct kw_mapping *mapping) {
    return kw_mapping_features.map_script(mapping);
}

static bool (*const mappers[])(struct kw_mapping *mapping) = {
    [KW_NAMES_UNKNOWN] = reject,
    [KW_NAMES_NONE] = pass,
    [KW_NAMES_KEYS] = kw_map_keys,
    [KW_NAMES_FIRST] = kw_map_keys,
    [KW_NAMES_STREAMS] = kw_map_keys,
    [KW_NAMES_TRANSACTION] = pass,
    [KW_NAMES_SCRIPT] = map_script,
    [KW_NAMES_FUNCTION] = map_script,
    [KW_NAMES_PREFIXES] = kw_map_prefixes,
    [KW_NAMES_SORT] = kw_map_sort,
    [KW_NAMES_COPY] = kw_map_copy,
    [KW_NAMES_SELECT] = pass,
    [KW_NAMES_DATABASE] = kw_map_database_command,
    [KW_NAMES_FENCED] = pass,
};

bool kw_map_by_rule(struct kw_mapping *mapping) {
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
    /* The command that FENCED wraps is mapped after it has been unwrapped. */
    bool has_families = mapping.ns->families && kw_name_rule(cmd) != KW_NAMES_FENCED;
    if (has_families ? kw_mapping_features.map_family(&mapping) : kw_map_by_rule(&mapping)) return true;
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
