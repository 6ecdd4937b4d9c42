/* Keeps the state of each stream in a round, builds the commands of its steps, and merges their replies. */
#include "cluster/txn/blocking/xread.h"

#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "base/seal_wire.h"
#include "cluster/catalog/command.h"
#include "cluster/slot.h"
#include "cluster/stream_peek.h"

static const char one_pair[] = "%1\r\n";

enum {
    MAX_RESTARTS = 8, /* among many busy streams, some are always locked */
    MAX_VIEWS = 6,    /* of an atomic round; among many busy streams, some always change */
    /* A consumer reads about 50 of its idle streams per second, so that it does not appear to have died. */
    REFRESH_MS_PER_STREAM = 20,
    MAX_REFRESH_MS = 30 * 1000,
};

enum stream_state { TO_PEEK, TO_CHECK, TO_READ, LOCKED, UNAVAILABLE, DONE };

struct stream {
    struct kw_str key, id;
    struct kw_str reply_data; /* an error, or entries */
    unsigned slot, rejections;
    enum stream_state state;
    long long peeked;   /* its new entries, or an enum kw_peek_result */
    bool checked;       /* it has had the group */
    bool has_valid_id;  /* otherwise, the check lets the node reject it */
    bool lacks_group;   /* XPENDING has failed, so the read itself must get the error */
    bool needs_refresh; /* a node reports KW_PEEK_REFRESH only once */

    /* For atomic rounds */
    uint64_t version, earlier_version; /* from the last peek, and from the view before it */
    struct kw_str last_id;             /* what `$` meant at the last peek */
    struct kw_str first_last_id;       /* and at the first one */
    bool was_read;                     /* after the earlier view */
};

struct round {
    enum kw_xread_step step;
    uint64_t patient_until_us; /* for locks; 0 until it has met one */
    unsigned restarts;
    bool has_waited; /* since it has last peeked at all streams */
    bool is_reading;

    bool is_atomic, is_last;
    unsigned views;  /* how often it has peeked at all streams */
    bool has_read;   /* since the last view */
    bool is_settled; /* it ends after its reads */
};

struct kw_xread {
    struct kw_str head; /* the arguments before STREAMS in RESP, without BLOCK */
    size_t head_count, count;
    struct kw_str group_name, consumer;
    long long max_entries; /* of COUNT */
    bool group, claims;
    bool may_skip; /* the options are valid, and none of them gives an idle stream a reply */
    bool has_blocked;
    bool has_earlier_view; /* which may be that of an earlier round */
    struct round round;
    struct stream each[];
};

/* ---- The command */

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

size_t kw_xread_command_streams(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    if (cmd->serving->timeout != KW_TIMEOUT_AFTER_BLOCK) return 0;
    size_t at = 1;
    while (at < argc && !kw_arg_is(&argv[at], "streams")) at = next_option(argv, at);
    return at < argc && (argc - at) % 2 == 1 ? (argc - at) / 2 : 0;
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

/* Returns false if only a node can tell whether the option is valid, or what it does. */
static bool parse_option(struct kw_xread *streams, const struct kw_arg *option) {
    streams->claims |= kw_arg_is(option, "claim");
    if (kw_arg_is(option, "count")) return kw_arg_int(&option[1], &streams->max_entries);
    if (kw_arg_is(option, "noack")) return streams->group;
    if (!kw_arg_is(option, "group")) return kw_arg_is(option, "block");
    kw_str_set(&streams->group_name, option[1].data, option[1].len);
    kw_str_set(&streams->consumer, option[2].data, option[2].len);
    return streams->group;
}

struct kw_xread *kw_xread_new(const struct kw_arg *argv, size_t argc, size_t count, long long *block_ms,
                              struct kw_str *error) {
    size_t keys = argc - 2 * count, end = keys - 1;
    struct kw_xread *streams = kw_calloc(1, sizeof(*streams) + count * sizeof(streams->each[0]));
    streams->count = count;
    streams->group = kw_arg_is(&argv[0], "xreadgroup");
    streams->may_skip = true;
    for (size_t at = 0, next = 1; at < end && !error->len; at = next, next = next_option(argv, at)) {
        if (at > 0) streams->may_skip &= parse_option(streams, &argv[at]);
        if (!kw_arg_is(&argv[at], "block")) {
            for (; at < next && at < end; at++, streams->head_count++) {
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
        streams->each[i].slot = kw_slot_of_key(argv[keys + i].data, argv[keys + i].len);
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
        kw_str_deinit(&streams->each[i].last_id);
        kw_str_deinit(&streams->each[i].first_last_id);
    }
    kw_str_deinit(&streams->head);
    kw_str_deinit(&streams->group_name);
    kw_str_deinit(&streams->consumer);
    kw_free(streams);
}

size_t kw_xread_count(const struct kw_xread *streams) {
    return streams->count;
}

unsigned kw_xread_slot(const struct kw_xread *streams, size_t nth) {
    return streams->each[nth].slot;
}

void kw_xread_set_id(struct kw_xread *streams, size_t nth, struct kw_arg id) {
    kw_str_set(&streams->each[nth].id, id.data, id.len);
}

struct kw_arg kw_xread_id(const struct kw_xread *streams, size_t nth) {
    return (struct kw_arg){streams->each[nth].id.data, streams->each[nth].id.len};
}

static bool wants_last(const struct kw_xread *streams, const struct stream *stream) {
    return !streams->group && stream->id.len == 1 && stream->id.data[0] == '$';
}

static bool wants_undelivered(const struct stream *stream) {
    return stream->id.len == 1 && stream->id.data[0] == '>';
}

void kw_xread_set_blocked(struct kw_xread *streams) {
    streams->has_blocked = true;
}

bool kw_xread_claims(const struct kw_xread *streams) {
    return streams->claims;
}

/* ---- Peeks */

static void record_peek(const struct kw_xread *streams, struct stream *stream, long long result) {
    stream->needs_refresh |= result == KW_PEEK_REFRESH;
    stream->peeked = result == KW_PEEK_IDLE && stream->needs_refresh ? KW_PEEK_REFRESH : result;
    if (stream->peeked == KW_PEEK_IDLE) {
        stream->state = DONE;
    } else if (stream->peeked > 0 || stream->peeked == KW_PEEK_MANY || stream->peeked == KW_PEEK_REFRESH) {
        stream->state = TO_READ;
    } else if (result == KW_PEEK_LOCKED || result == KW_PEEK_STALLED) {
        stream->rejections++;
        stream->state = result == KW_PEEK_LOCKED ? LOCKED : UNAVAILABLE;
    } else {
        bool needs_check = streams->group ? !stream->checked : wants_last(streams, stream);
        stream->peeked = KW_PEEK_UNKNOWN;
        stream->state = needs_check ? TO_CHECK : TO_READ;
    }
}

/* A read of a consumer's pending entries has a reply even if the stream is idle. */
static bool may_skip(const struct kw_xread *streams, const struct stream *stream) {
    return streams->may_skip && streams->group == wants_undelivered(stream);
}

/* An atomic round always peeks, to find out whether the stream is available. */
static void request_peek(const struct kw_xread *streams, struct stream *stream) {
    if (stream->reply_data.len > 0 && !streams->round.is_atomic) return; /* its check has failed */
    if (streams->round.is_atomic || may_skip(streams, stream))
        stream->state = TO_PEEK;
    else
        record_peek(streams, stream, KW_PEEK_UNKNOWN);
}

static void record_last_id(const struct kw_xread *streams, struct stream *stream, struct kw_arg id) {
    kw_str_set(streams->round.is_atomic ? &stream->last_id : &stream->id, id.data, id.len);
    if (streams->round.is_atomic && !stream->first_last_id.len) kw_str_set(&stream->first_last_id, id.data, id.len);
}

static void record_versions(struct kw_xread *streams, const size_t *indexes, size_t count,
                            struct kw_resp_reader *reader) {
    struct kw_arg versions = kw_resp_take_string(reader);
    reader->failed |= versions.len != count * sizeof(uint64_t);
    for (size_t i = 0; i < count && !reader->failed; i++)
        streams->each[indexes[i]].version = kw_seal_wire_get(versions.data, i);
}

void kw_xread_peek(const struct kw_xread *streams, const size_t *indexes, size_t count, struct kw_str *out) {
    long long limit = streams->max_entries > 0 ? MIN(streams->max_entries, KW_PEEK_MAX_LIMIT) : KW_PEEK_MAX_LIMIT;
    kw_resp_command_start(out, 4 + 2 * count + streams->round.is_atomic, "KW.STREAMS");
    kw_str_resp_count(out, (size_t)limit);
    kw_str_resp_count(out, MIN(streams->count * REFRESH_MS_PER_STREAM, MAX_REFRESH_MS));
    kw_str_resp_bulk(out, streams->group_name.len ? streams->group_name.data : "", streams->group_name.len);
    kw_str_resp_bulk(out, streams->consumer.len ? streams->consumer.data : "", streams->consumer.len);
    for (size_t i = 0; i < count; i++) {
        const struct stream *stream = &streams->each[indexes[i]];
        KW_ASSERT(stream->state == TO_PEEK);
        kw_str_resp_bulk(out, stream->key.data, stream->key.len);
        kw_str_resp_bulk(out, stream->id.data, stream->id.len);
    }
    if (streams->round.is_atomic) kw_str_resp_text(out, "VERSIONS");
}

bool kw_xread_on_peek(struct kw_xread *streams, const size_t *indexes, size_t count, struct kw_arg reply) {
    struct kw_resp_reader reader = kw_resp_reader_over(reply.data, reply.len);
    for (size_t left = kw_resp_take_array(&reader) / 2; left > 0; left--) {
        size_t at = (size_t)kw_resp_take_integer(&reader);
        reader.failed |= at >= count;
        if (reader.failed) break;
        if (kw_resp_peek(&reader) == '$')
            record_last_id(streams, &streams->each[indexes[at]], kw_resp_take_string(&reader));
        else
            record_peek(streams, &streams->each[indexes[at]], kw_resp_take_integer(&reader));
    }
    if (streams->round.is_atomic) record_versions(streams, indexes, count, &reader);
    for (size_t i = 0; i < count; i++) {
        struct stream *stream = &streams->each[indexes[i]];
        if (reader.failed)
            record_peek(streams, stream, KW_PEEK_UNKNOWN);
        else if (stream->state == TO_PEEK)
            record_peek(streams, stream, KW_PEEK_IDLE);
    }
    return !reader.failed;
}

/* ---- Checks and reads */

/* Even a read that delivers nothing can create its consumer, so none may succeed until every stream has the group. */
static bool probes_group(const struct kw_xread *streams, const struct stream *stream) {
    return streams->group && stream->state == TO_CHECK && stream->has_valid_id && !stream->lacks_group;
}

static bool delivers(const struct stream *stream) {
    return stream->state == TO_READ && stream->peeked != KW_PEEK_REFRESH;
}

bool kw_xread_query_writes(const struct kw_xread *streams, size_t nth) {
    return streams->group && delivers(&streams->each[nth]);
}

void kw_xread_query(const struct kw_xread *streams, size_t nth, struct kw_str *out) {
    const struct stream *stream = &streams->each[nth];
    KW_ASSERT(stream->state == TO_CHECK || stream->state == TO_READ);
    if (wants_last(streams, stream)) {
        kw_resp_command(out, "XREVRANGE %.*s + - COUNT 1", KW_ARG(stream->key));
        return;
    }
    if (probes_group(streams, stream)) {
        kw_resp_command(out, "XPENDING %.*s %.*s - + 1", KW_ARG(stream->key), KW_ARG(streams->group_name));
        return;
    }
    /*
     * An entry that was added after the peek may belong to a transaction whose other streams were idle. The read
     * therefore stops before it. This COUNT is below the client's, and overrides it.
     */
    bool is_limited = stream->peeked > 0 && !streams->round.is_atomic;
    kw_str_resp_array(out, streams->head_count + (is_limited ? 5 : 3));
    kw_str_append(out, streams->head.data, streams->head.len);
    if (is_limited) {
        kw_str_resp_text(out, "COUNT");
        kw_str_resp_count(out, (size_t)stream->peeked);
    }
    struct kw_arg id =
        delivers(stream) || !stream->has_valid_id ? kw_xread_id(streams, nth) : kw_arg_of(KW_PEEK_MAX_ID);
    kw_str_resp_text(out, "STREAMS");
    kw_str_resp_bulk(out, stream->key.data, stream->key.len);
    kw_str_resp_bulk(out, id.data, id.len);
}

static bool has_entries(const struct stream *stream) {
    return stream->peeked > 0 || stream->peeked == KW_PEEK_MANY;
}

static size_t count_with_entries(const struct kw_xread *streams) {
    size_t count = 0;
    for (size_t i = 0; i < streams->count; i++) count += has_entries(&streams->each[i]);
    return count;
}

void kw_xread_delivery(const struct kw_xread *streams, struct kw_str *out) {
    KW_ASSERT(streams->round.step == KW_XREAD_DELIVER);
    struct kw_str id = {0};
    kw_str_resp_array(out, streams->head_count + 1 + 2 * count_with_entries(streams));
    kw_str_append(out, streams->head.data, streams->head.len);
    kw_str_resp_text(out, "STREAMS");
    for (size_t i = 0; i < streams->count; i++) {
        const struct stream *stream = &streams->each[i];
        if (has_entries(stream)) kw_str_resp_bulk(out, stream->key.data, stream->key.len);
    }
    for (size_t i = 0; i < streams->count; i++) {
        if (!has_entries(&streams->each[i])) continue;
        kw_str_clear(&id);
        kw_str_printf(&id, ">" KW_PEEK_CONDITION "%" PRIu64, streams->each[i].version);
        kw_str_resp_bulk(out, id.data, id.len);
    }
    kw_str_deinit(&id);
}

/* Replaces `$` with the ID in the reply of XREVRANGE, or with 0 if the stream is empty. */
static void resolve_last_id(struct stream *stream, const char *reply_data, size_t len) {
    struct kw_resp_reader reader = kw_resp_reader_over(reply_data, len);
    bool is_empty = kw_resp_take_array(&reader) == 0;
    struct kw_arg id = !is_empty && kw_resp_take_array(&reader) ? kw_resp_take_string(&reader) : kw_arg_of("0");
    kw_str_set(&stream->id, id.data, id.len);
}

void kw_xread_on_reply(struct kw_xread *streams, size_t nth, struct kw_arg reply) {
    struct stream *stream = &streams->each[nth];
    bool is_error = kw_starts_with(reply.data, reply.len, "-");
    if (is_error && probes_group(streams, stream)) {
        stream->lacks_group = true;
        return;
    }
    /* As in Redis, a key of another type does not wake a blocked XREAD. It counts as an empty stream. */
    if (streams->has_blocked && !streams->group && kw_resp_is_error(reply.data, reply.len, "WRONGTYPE")) {
        if (wants_last(streams, stream)) kw_str_set(&stream->id, "0", 1);
    } else if (is_error || (delivers(stream) && kw_starts_with(reply.data, reply.len, one_pair))) {
        kw_str_append(&stream->reply_data, reply.data, reply.len);
    } else if (wants_last(streams, stream)) {
        resolve_last_id(stream, reply.data, reply.len);
    }
    stream->checked = true;
    stream->needs_refresh = false;
    stream->state = stream->state == TO_CHECK && !is_error ? TO_READ : DONE;
}

void kw_xread_on_locked(struct kw_xread *streams, size_t nth) {
    struct stream *stream = &streams->each[nth];
    stream->rejections++;
    stream->state = stream->peeked == KW_PEEK_REFRESH ? DONE : LOCKED;
}

void kw_xread_on_unavailable(struct kw_xread *streams, size_t nth) {
    streams->each[nth].state = UNAVAILABLE;
}

/* ---- Rounds */

static void begin_round(struct kw_xread *streams, struct round round) {
    bool was_atomic = streams->round.is_atomic;
    streams->round = round;
    for (size_t i = 0; i < streams->count; i++) {
        streams->each[i].rejections = 0;
        if (was_atomic) kw_str_clear(&streams->each[i].reply_data); /* that round has not validated it */
    }
}

void kw_xread_begin(struct kw_xread *streams) {
    begin_round(streams, (struct round){0});
    for (size_t i = 0; i < streams->count; i++) {
        struct stream *stream = &streams->each[i];
        /* The client must get the entries that have been added while atomic rounds were waiting for another shard. */
        if (wants_last(streams, stream) && stream->first_last_id.len)
            kw_str_set(&stream->id, stream->first_last_id.data, stream->first_last_id.len);
        request_peek(streams, stream);
    }
}

void kw_xread_begin_atomic(struct kw_xread *streams, bool is_last) {
    begin_round(streams, (struct round){.is_atomic = true, .is_last = is_last});
    for (size_t i = 0; i < streams->count; i++) streams->each[i].state = TO_PEEK;
}

void kw_xread_begin_snapshot(struct kw_xread *streams) {
    KW_ASSERT(!streams->group);
    begin_round(streams, (struct round){.is_reading = true});
    for (size_t i = 0; i < streams->count; i++) {
        streams->each[i].peeked = KW_PEEK_UNKNOWN;
        streams->each[i].state = TO_READ;
    }
}

static bool has_state(const struct kw_xread *streams, enum stream_state state) {
    for (size_t i = 0; i < streams->count; i++) {
        if (streams->each[i].state == state) return true;
    }
    return false;
}

/* Makes the locked streams due again, or leaves them out if the round has waited long enough. Returns true to pause. */
static bool retry_locked(struct kw_xread *streams, uint64_t now_us) {
    struct round *round = &streams->round;
    if (!has_state(streams, LOCKED)) return false;
    /* An atomic round waits until a peek would report one lock as stalled. If it has not, the locks keep changing. */
    uint64_t patience_us = KW_PEEK_LOCK_WAIT_MS * UINT64_C(1000) * (round->is_atomic ? 2 : 1);
    if (!round->patient_until_us) round->patient_until_us = now_us + patience_us;
    bool waits = now_us < round->patient_until_us;
    for (size_t i = 0; i < streams->count; i++) {
        struct stream *stream = &streams->each[i];
        if (stream->state != LOCKED) continue;
        if (!waits)
            stream->state = UNAVAILABLE;
        else if (round->is_reading)
            stream->state = TO_READ;
        else
            request_peek(streams, stream);
    }
    round->has_waited |= waits;
    return waits;
}

/* The transactions that the round has waited for may also have added to the streams that it had already seen. */
static void restart_after_wait(struct kw_xread *streams, uint64_t now_us) {
    struct round *round = &streams->round;
    if (!round->has_waited || round->restarts == MAX_RESTARTS || now_us >= round->patient_until_us) return;
    round->has_waited = false;
    round->restarts++;
    for (size_t i = 0; i < streams->count; i++) request_peek(streams, &streams->each[i]);
}

/* A group must deliver nothing after an error. Nor may a consumer take a missing stream for one without pending
 * entries. */
static bool may_read(const struct kw_xread *streams) {
    for (size_t i = 0; streams->group && i < streams->count; i++) {
        const struct stream *stream = &streams->each[i];
        if (stream->reply_data.len > 0) return false;
        if (stream->state == UNAVAILABLE && !wants_undelivered(stream)) return false;
    }
    return true;
}

static enum kw_xread_step choose_step(struct kw_xread *streams, uint64_t now_us) {
    struct round *round = &streams->round;
    if (!has_state(streams, TO_PEEK) && !has_state(streams, TO_CHECK)) {
        if (retry_locked(streams, now_us)) return KW_XREAD_PAUSE;
        if (!round->is_reading) restart_after_wait(streams, now_us);
    }
    if (has_state(streams, TO_PEEK)) return KW_XREAD_PEEK;
    if (has_state(streams, TO_CHECK)) return KW_XREAD_CHECK;
    if (!round->is_reading) {
        if (!may_read(streams)) return KW_XREAD_END;
        round->is_reading = true;
        round->patient_until_us = 0; /* a later transaction can lock a stream between its peek and its read */
    }
    return has_state(streams, TO_READ) ? KW_XREAD_READ : KW_XREAD_END;
}

/* ---- Atomic rounds. A view is one peek at each stream that has found it unlocked. */

static bool can_judge_all(const struct kw_xread *streams) {
    for (size_t i = 0; i < streams->count; i++) {
        if (streams->each[i].peeked == KW_PEEK_UNKNOWN || !may_skip(streams, &streams->each[i])) return false;
    }
    return true;
}

static bool any_wants_last(const struct kw_xread *streams) {
    for (size_t i = 0; i < streams->count; i++) {
        if (wants_last(streams, &streams->each[i])) return true;
    }
    return false;
}

static enum kw_xread_step peek_again(struct kw_xread *streams) {
    streams->round.is_reading = false;
    streams->round.patient_until_us = 0;
    for (size_t i = 0; i < streams->count; i++) streams->each[i].state = TO_PEEK;
    return KW_XREAD_PEEK;
}

/*
 * Returns true if the last two views prove the result. If XREAD has read only one stream, it takes effect at that read.
 * That stream may therefore keep changing, as long as all others have stayed idle.
 */
static bool is_validated(const struct kw_xread *streams) {
    size_t read_count = 0, changed_count = 0;
    for (size_t i = 0; i < streams->count; i++) {
        const struct stream *stream = &streams->each[i];
        bool has_changed = stream->version != stream->earlier_version;
        bool was_read = !streams->group && streams->round.has_read && stream->was_read;
        if (has_changed && !was_read) return false;
        if (!streams->group && has_entries(stream) && !was_read) return false;
        read_count += was_read;
        changed_count += has_changed;
    }
    return streams->has_earlier_view && (changed_count == 0 || read_count == 1);
}

static void accept_last_ids(struct kw_xread *streams) {
    for (size_t i = 0; i < streams->count; i++) {
        struct stream *stream = &streams->each[i];
        if (wants_last(streams, stream)) kw_str_set(&stream->id, stream->last_id.data, stream->last_id.len);
    }
}

/* Makes this view the earlier one, and chooses its reads. Those of a group only refresh its consumer. */
static void keep_view(struct kw_xread *streams) {
    streams->has_earlier_view = true;
    for (size_t i = 0; i < streams->count; i++) {
        struct stream *stream = &streams->each[i];
        stream->earlier_version = stream->version;
        if (streams->group && has_entries(stream)) stream->state = DONE;
        stream->was_read = stream->state == TO_READ;
        kw_str_clear(&stream->reply_data);
    }
}

static enum kw_xread_step judge_view(struct kw_xread *streams) {
    struct round *round = &streams->round;
    if (!can_judge_all(streams)) return KW_XREAD_TRANSACT;
    bool is_idle = count_with_entries(streams) == 0, is_valid = is_validated(streams);
    if (is_valid && !streams->group) {
        accept_last_ids(streams);
        return KW_XREAD_END;
    }

    keep_view(streams);
    round->views++;
    round->has_read = has_state(streams, TO_READ);
    if (is_valid && !is_idle) return KW_XREAD_DELIVER;
    /* A client that continues to wait needs no proof, because any new entry starts another round. */
    round->is_settled = is_valid || (is_idle && !round->is_last && !any_wants_last(streams));
    if (!round->is_settled && round->views >= MAX_VIEWS) return KW_XREAD_TRANSACT;
    round->is_reading = true;
    round->patient_until_us = 0;
    if (round->has_read) return KW_XREAD_READ;
    return round->is_settled ? KW_XREAD_END : peek_again(streams);
}

static enum kw_xread_step choose_atomic_step(struct kw_xread *streams, uint64_t now_us) {
    struct round *round = &streams->round;
    if (round->step == KW_XREAD_DELIVER) return round->views >= MAX_VIEWS ? KW_XREAD_TRANSACT : peek_again(streams);
    if (has_state(streams, UNAVAILABLE)) return KW_XREAD_OBSTRUCTED;
    if (has_state(streams, TO_PEEK)) return KW_XREAD_PEEK;
    if (has_state(streams, LOCKED) && retry_locked(streams, now_us)) return KW_XREAD_PAUSE;
    /* A read does not show a lock's age, so that is left to the next round's peeks. */
    if (has_state(streams, UNAVAILABLE)) return round->is_reading ? KW_XREAD_OBSTRUCTED : KW_XREAD_TRANSACT;
    if (!round->is_reading) return judge_view(streams);
    if (has_state(streams, TO_READ)) return KW_XREAD_READ;
    return round->is_settled ? KW_XREAD_END : peek_again(streams);
}

/* ---- Steps */

enum kw_xread_step kw_xread_next(struct kw_xread *streams, uint64_t now_us) {
    struct round *round = &streams->round;
    round->step = round->is_atomic ? choose_atomic_step(streams, now_us) : choose_step(streams, now_us);
    return round->step;
}

bool kw_xread_is_unavailable(const struct kw_xread *streams, size_t nth) {
    return streams->each[nth].state == UNAVAILABLE;
}

bool kw_xread_is_due(const struct kw_xread *streams, size_t nth) {
    static const enum stream_state due[] = {
        [KW_XREAD_PEEK] = TO_PEEK, [KW_XREAD_CHECK] = TO_CHECK, [KW_XREAD_READ] = TO_READ};
    KW_ASSERT(streams->round.step < KW_ARRAY_LEN(due));
    return streams->each[nth].state == due[streams->round.step];
}

unsigned kw_xread_rejections(const struct kw_xread *streams, size_t nth) {
    return streams->each[nth].rejections;
}

bool kw_xread_has_full_view(const struct kw_xread *streams) {
    for (size_t i = 0; i < streams->count; i++) {
        if (streams->each[i].state == UNAVAILABLE || streams->each[i].peeked == KW_PEEK_UNKNOWN) return false;
    }
    return !streams->round.has_waited;
}

enum kw_xread_end kw_xread_end(const struct kw_xread *streams, int resp, struct kw_str *reply) {
    const struct kw_str *error = NULL;
    size_t full = 0;
    bool in_doubt = false;
    for (size_t i = streams->count; i-- > 0;) {
        const struct kw_str *reply_data = &streams->each[i].reply_data;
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
    if (!full) return has_state(streams, UNAVAILABLE) ? KW_XREAD_INCOMPLETE : KW_XREAD_EMPTY;
    kw_str_printf(reply, "%c%zu\r\n", resp == 3 ? '%' : '*', full);
    for (size_t i = 0; i < streams->count; i++) {
        const struct kw_str *reply_data = &streams->each[i].reply_data;
        if (!reply_data->len || reply_data->data[0] != '%') continue;
        if (resp == 2) kw_str_resp_array(reply, 2);
        kw_str_append(reply, reply_data->data + strlen(one_pair), reply_data->len - strlen(one_pair));
    }
    return KW_XREAD_REPLY;
}
