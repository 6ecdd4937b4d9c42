/* Splits a blocking multi-stream read into one non-blocking query per stream, and merges the replies. */
#include "cluster/txn/blocking/xread.h"

#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/catalog/command.h"
#include "cluster/txn/wire/error.h"

/* Reading after this ID returns nothing, but still gets the command's errors. */
static const char max_id[] = "18446744073709551615-0";
static const char one_pair[] = "%1\r\n";

struct stream {
    struct kw_str key, id;
    struct kw_str reply_data; /* an error, or entries */
    bool checked;
    bool has_valid_id; /* otherwise, the first round lets the node reject it */
    bool lacks_group;  /* XPENDING has failed, so the read itself must get the error */
};

struct kw_xread {
    struct kw_str head; /* the arguments up to STREAMS in RESP, without BLOCK */
    size_t head_count, count;
    struct kw_str group_name;
    bool group, checked, claims;
    bool has_blocked;
    struct stream each[];
};

/* Returns the index of the option after the one at `at`. */
static size_t next_option(const struct kw_arg *argv, size_t at) {
    return at + (kw_arg_is(&argv[at], "group") ? 3 : kw_arg_is(&argv[at], "noack") ? 1 : 2);
}

bool kw_xread_command_blocks(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    if (cmd->serving->how != KW_SERVE_BLOCKING || cmd->serving->timeout != KW_TIMEOUT_AFTER_BLOCK)
        return cmd->serving->how == KW_SERVE_BLOCKING && cmd->key_spec_count > 0;
    size_t at = 1;
    bool blocks = false;
    for (; at + 1 < argc && !kw_arg_is(&argv[at], "streams"); at = next_option(argv, at))
        blocks |= kw_arg_is(&argv[at], "block");
    return blocks && at < argc && (argc - at) % 2 == 1; /* otherwise, a node reports that an ID is missing */
}

/* Returns true if XREADGROUP certainly accepts the ID. */
static bool is_group_id(const struct kw_arg *id) {
    const char *dash = memchr(id->data, '-', id->len);
    size_t time_len = dash ? (size_t)(dash - id->data) : id->len;
    uint64_t part;
    return kw_arg_is(id, ">") ||
           (kw_arg_uint((struct kw_arg){id->data, time_len}, UINT64_MAX, &part) &&
            (!dash || kw_arg_uint((struct kw_arg){dash + 1, id->len - time_len - 1}, UINT64_MAX, &part)));
}

struct kw_xread *kw_xread_new(const struct kw_arg *argv, size_t argc, size_t count, long long *block_ms,
                              struct kw_str *error) {
    size_t keys = argc - 2 * count;
    struct kw_xread *streams = kw_calloc(1, sizeof(*streams) + count * sizeof(streams->each[0]));
    streams->count = count;
    streams->group = kw_arg_is(&argv[0], "xreadgroup");
    for (size_t at = 0, next = 1; at < keys && !error->len; at = next, next = next_option(argv, at)) {
        streams->claims |= kw_arg_is(&argv[at], "claim");
        if (kw_arg_is(&argv[at], "group")) kw_str_set(&streams->group_name, argv[at + 1].data, argv[at + 1].len);
        if (!kw_arg_is(&argv[at], "block")) {
            for (; at < next && at < keys; at++, streams->head_count++) {
                kw_str_resp_bulk(&streams->head, argv[at].data, argv[at].len);
            }
        } else if (!kw_arg_int(&argv[at + 1], block_ms)) {
            kw_str_resp_error(error, "ERR timeout is not an integer or out of range");
        } else if (*block_ms < 0) {
            kw_str_resp_error(error, "ERR timeout is negative");
        }
    }
    for (size_t i = 0; i < count; i++) {
        kw_str_append(&streams->each[i].key, argv[keys + i].data, argv[keys + i].len);
        kw_str_append(&streams->each[i].id, argv[keys + count + i].data, argv[keys + count + i].len);
        streams->each[i].has_valid_id = !streams->group || is_group_id(&argv[keys + count + i]);
    }
    if (!error->len) return streams;
    kw_xread_free(streams);
    return NULL;
}

void kw_xread_free(struct kw_xread *streams) {
    if (!streams) return;
    for (size_t i = 0; i < streams->count; i++) {
        kw_str_deinit(&streams->each[i].key);
        kw_str_deinit(&streams->each[i].id);
        kw_str_deinit(&streams->each[i].reply_data);
    }
    kw_str_deinit(&streams->head);
    kw_str_deinit(&streams->group_name);
    kw_free(streams);
}

struct kw_arg kw_xread_id(const struct kw_xread *streams, size_t nth) {
    return (struct kw_arg){streams->each[nth].id.data, streams->each[nth].id.len};
}

static bool wants_last(const struct kw_xread *streams, const struct stream *stream) {
    return !streams->group && stream->id.len == 1 && stream->id.data[0] == '$';
}

/* Even a read that delivers nothing can create its consumer, so none may succeed until every stream has the group. */
static bool probes_group(const struct kw_xread *streams, const struct stream *stream) {
    return streams->group && !streams->checked && stream->has_valid_id && !stream->lacks_group;
}

void kw_xread_set_blocked(struct kw_xread *streams) {
    streams->has_blocked = true;
}

bool kw_xread_claims(const struct kw_xread *streams) {
    return streams->claims;
}

bool kw_xread_round_writes(const struct kw_xread *streams) {
    return streams->group && streams->checked;
}

void kw_xread_query(const struct kw_xread *streams, size_t nth, struct kw_str *out) {
    const struct stream *stream = &streams->each[nth];
    if (wants_last(streams, stream)) {
        kw_resp_command(out, "XREVRANGE %.*s + - COUNT 1", KW_ARG(stream->key));
        return;
    }
    if (probes_group(streams, stream)) {
        kw_resp_command(out, "XPENDING %.*s %.*s - + 1", KW_ARG(stream->key), KW_ARG(streams->group_name));
        return;
    }
    kw_str_resp_array(out, streams->head_count + 2);
    kw_str_append(out, streams->head.data, streams->head.len);
    struct kw_arg id = streams->checked || !stream->has_valid_id ? kw_xread_id(streams, nth) : kw_arg_of(max_id);
    kw_str_resp_bulk(out, stream->key.data, stream->key.len);
    kw_str_resp_bulk(out, id.data, id.len);
}

/* Replaces `$` with the ID in the reply of XREVRANGE, or with 0 if the stream is empty. */
static void resolve_last_id(struct stream *stream, const char *reply_data, size_t len) {
    struct kw_resp_reader reader = kw_resp_reader_over(reply_data, len);
    bool is_empty = kw_resp_take_array(&reader) == 0;
    struct kw_arg id = !is_empty && kw_resp_take_array(&reader) ? kw_resp_take_string(&reader) : kw_arg_of("0");
    kw_str_set(&stream->id, id.data, id.len);
}

bool kw_xread_on_reply(struct kw_xread *streams, size_t nth, const char *reply_data, size_t len) {
    struct stream *stream = &streams->each[nth];
    if (!reply_data || kw_txn_error_is_transient(reply_data, len)) return false;
    if (reply_data[0] == '-' && probes_group(streams, stream)) {
        stream->lacks_group = true;
        stream->checked = false;
        return true;
    }
    /* As in Redis, a key of another type does not wake a blocked XREAD. It counts as an empty stream. */
    if (streams->has_blocked && !streams->group && kw_resp_is_error(reply_data, len, "WRONGTYPE")) {
        if (wants_last(streams, stream)) kw_str_set(&stream->id, "0", 1);
    } else if (reply_data[0] == '-' || (streams->checked && strncmp(reply_data, one_pair, strlen(one_pair)) == 0)) {
        kw_str_append(&stream->reply_data, reply_data, len);
    } else if (wants_last(streams, stream)) {
        resolve_last_id(stream, reply_data, len);
    }
    stream->checked = true;
    return true;
}

static bool awaits_group_error(const struct kw_xread *streams) {
    for (size_t i = 0; i < streams->count; i++) {
        if (streams->each[i].lacks_group && !streams->each[i].checked) return true;
    }
    return false;
}

enum kw_xread_end kw_xread_end(struct kw_xread *streams, int resp, struct kw_str *reply) {
    if (awaits_group_error(streams)) {
        for (size_t i = 0; i < streams->count; i++) kw_str_clear(&streams->each[i].reply_data);
        return KW_XREAD_AGAIN;
    }
    const struct kw_str *error = NULL;
    size_t full = 0, checked = 0;
    bool in_doubt = false;
    for (size_t i = streams->count; i-- > 0;) {
        const struct kw_str *reply_data = &streams->each[i].reply_data;
        checked += streams->each[i].checked;
        full += reply_data->len && reply_data->data[0] == '%';
        if (in_doubt || !reply_data->len || reply_data->data[0] != '-') continue;
        error = reply_data;
        in_doubt = kw_resp_is_error(error->data, error->len, "INDOUBT");
    }
    /* Entries that a group has delivered must reach the consumer. The next call reports any other error. */
    if (in_doubt || (error && !(full && streams->group))) {
        kw_str_append(reply, error->data, error->len);
        return KW_XREAD_REPLY;
    }
    if (!streams->checked && checked == streams->count) {
        streams->checked = true;
        return KW_XREAD_AGAIN;
    }
    if (!full) return KW_XREAD_EMPTY;
    kw_str_printf(reply, "%c%zu\r\n", resp == 3 ? '%' : '*', full);
    for (size_t i = 0; i < streams->count; i++) {
        const struct kw_str *reply_data = &streams->each[i].reply_data;
        if (!reply_data->len || reply_data->data[0] != '%') continue;
        if (resp == 2) kw_str_resp_array(reply, 2);
        kw_str_append(reply, reply_data->data + strlen(one_pair), reply_data->len - strlen(one_pair));
    }
    return KW_XREAD_REPLY;
}
