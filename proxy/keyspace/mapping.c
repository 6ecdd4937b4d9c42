/* Shared helpers for key mapping, and the default mapper, which renames a command's declared keys. */
#include "proxy/keyspace/mapping.h"

#include <string.h>

#include "base/buffer.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/command.h"

bool kw_mapping_fail(struct kw_mapping *mapping, const char *text) {
    kw_str_resp_error(mapping->error, "%s", text);
    return false;
}

/* A large argument may not be contiguous. */
void kw_mapping_put_arg(const struct kw_mapping *mapping, size_t at, struct kw_str *text) {
    const struct kw_arg *arg = &mapping->argv[at];
    if (arg->data) {
        kw_str_resp_bulk(text, arg->data, arg->len);
        return;
    }
    unsigned nth = 0;
    for (size_t i = 0; i < at; i++) nth += mapping->frame->parse->args[i].big;
    kw_str_printf(text, "$%zu\r\n", arg->len);
    for (const struct kw_seg *seg = mapping->frame->bigs[nth].data.head; seg; seg = seg->next) {
        kw_str_append(text, seg->chunk->data + seg->off, seg->len);
    }
    kw_str_append(text, "\r\n", 2);
}

void kw_mapping_put_args(const struct kw_mapping *mapping, size_t from, struct kw_str *text) {
    for (size_t i = from; i < mapping->argc; i++) kw_mapping_put_arg(mapping, i, text);
}

bool kw_mapping_replace(struct kw_mapping *mapping, const struct kw_command *cmd, struct kw_str *text) {
    struct kw_mapped_command *out = mapping->out;
    struct kw_worker *worker = mapping->worker;
    struct kw_chunk *chunk = kw_chunk_new_try(worker->pool, text->len);
    bool ok = chunk != NULL;
    if (ok) {
        memcpy(chunk->data, text->data, text->len);
        chunk->len = text->len;
        kw_request_parse_init(&out->parse);
        out->chunk = chunk;
        ok = kw_request_parse(&out->parse, &kw_request_unlimited, chunk->data, chunk->len) == KW_REQUEST_COMPLETE &&
             kw_worker_argv_reserve(worker, out->parse.argc);
    }
    kw_str_deinit(text);
    if (!ok) return kw_mapping_fail(mapping, "ERR out of memory");
    for (uint32_t i = 0; i < out->parse.argc; i++) {
        worker->argv[i] = (struct kw_arg){chunk->data + out->parse.args[i].off, out->parse.args[i].len};
    }
    out->cmd = cmd;
    out->argc = out->parse.argc;
    out->frame = (struct kw_frame_source){
        .parse = &out->parse,
        .base = chunk->data,
        .chunk = chunk,
        .len = chunk->len,
        .original_cmd = cmd == mapping->cmd ? NULL : mapping->cmd,
    };
    return true;
}

static bool rewrite_keys(struct kw_mapping *mapping, const struct kw_key_positions *keys) {
    struct kw_str text = {0};
    unsigned next = 0;
    kw_str_resp_array(&text, mapping->argc);
    for (size_t i = 0; i < mapping->argc; i++) {
        if (next < keys->count && keys->pos[next] == i) {
            kw_namespace_append_bulk(mapping->ns, &mapping->argv[i], &text);
            next++;
        } else {
            kw_mapping_put_arg(mapping, i, &text);
        }
    }
    return kw_mapping_replace(mapping, mapping->cmd, &text);
}

static bool has_large_key(const struct kw_mapping *mapping, const struct kw_key_positions *keys) {
    for (unsigned i = 0; i < keys->count; i++) {
        if (mapping->frame->parse->args[keys->pos[i]].big) return true;
    }
    return false;
}

/* A command without keys is invalid. It is forwarded so that the node reports the error. */
bool kw_map_keys(struct kw_mapping *mapping) {
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    bool ok = true;
    if (kw_command_keys(mapping->cmd, mapping->argv, mapping->argc, &keys) > 0) {
        bool reencode =
            mapping->frame->parse->is_inline || (mapping->frame->big_count && has_large_key(mapping, &keys));
        ok = reencode ? rewrite_keys(mapping, &keys) : kw_mapping_rename(mapping, &keys);
    }
    kw_key_positions_deinit(&keys);
    return ok;
}
