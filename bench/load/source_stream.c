/*
 * A source that simulates stream consumers. Each client has a stream and a consumer in its group. Of every ten
 * requests, eight add an entry, one reads up to ten new entries, and one acknowledges entries. IDs come from the
 * replies, so a pipelined read is acknowledged by a later batch.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "bench/load/load.h"
#include "bench/load/sources.h"

const char load_stream_group[] = "workers";

enum { ROUND = 10, STEP_READ = 8, STEP_ACK = 9, READ_COUNT = 10, ID_BYTES = 48 };

struct reader {
    struct load_frame add, read;
    char stream[32];
    unsigned step;
    char (*ids)[ID_BYTES]; /* owned; IDs that were read but not acknowledged */
    size_t count, cap;
};

struct stream {
    struct load_source source;
    uint32_t clients;
    struct reader *readers; /* owned; one per client */
    struct kw_str ack;      /* the XACK command being built */
};

void load_stream_name(char name[32], uint64_t number) {
    (void)snprintf(name, 32, "stream:%012llu", (unsigned long long)number);
}

/* ---- Sending. */

/* Acknowledges up to ten of the most recently read entries. */
static void ack_send(struct stream *stream, struct reader *reader, struct load_run *run, struct load_client *client,
                     uint32_t request) {
    size_t count = reader->count < READ_COUNT ? reader->count : READ_COUNT;
    struct kw_str *ack = &stream->ack;
    kw_str_clear(ack);
    kw_str_resp_array(ack, 3 + count);
    kw_str_resp_text(ack, "XACK");
    kw_str_resp_text(ack, reader->stream);
    kw_str_resp_text(ack, load_stream_group);
    while (count-- > 0) kw_str_resp_text(ack, reader->ids[--reader->count]);
    struct load_conn *conn = load_client_conn(run, client, &reader->read);
    if (!kw_outq_copy_try(&conn->out, run->pool, ack->data, ack->len, run->chunk_bytes)) load_die("out of memory");
    load_client_expect(client, conn, request);
}

static void request(struct load_source *source, struct load_run *run, struct load_client *client, uint32_t index) {
    struct stream *stream = KW_CONTAINER_OF(source, struct stream, source);
    struct reader *reader = &stream->readers[client->index];
    unsigned step = reader->step++ % ROUND;
    if (step == STEP_ACK && reader->count > 0) {
        ack_send(stream, reader, run, client, index);
        return;
    }
    struct load_frame *frame = step == STEP_READ ? &reader->read : &reader->add;
    load_frame_fill(frame, run->generator);
    load_client_send(run, client, frame, index);
}

/* ---- Parsing replies. */

/* Parses a RESP header into `number` and advances past it. Returns false if it is incomplete or has another type. */
static bool parse_header(const char **at, const char *end, char type, size_t *number) {
    const char *lf = memchr(*at, '\n', (size_t)(end - *at));
    if (!lf || **at != type) return false;
    *number = kw_arg_digits(*at + 1, lf);
    *at = lf + 1;
    return *number != SIZE_MAX;
}

static bool parse_bulk(const char **at, const char *end, const char **bytes, size_t *len) {
    if (!parse_header(at, end, '$', len) || (size_t)(end - *at) < *len + 2) return false;
    *bytes = *at;
    *at += *len + 2;
    return true;
}

static bool parse_entry(struct reader *reader, const char **at, const char *end) {
    const char *bytes = NULL;
    size_t count = 0;
    size_t len = 0;
    if (!parse_header(at, end, '*', &count) || count != 2 || !parse_bulk(at, end, &bytes, &len) || len >= ID_BYTES)
        return false;
    if (reader->count == reader->cap) {
        reader->cap = reader->cap ? reader->cap * 2 : 16;
        reader->ids = kw_realloc(reader->ids, reader->cap * sizeof(*reader->ids));
    }
    memcpy(reader->ids[reader->count], bytes, len);
    reader->ids[reader->count++][len] = '\0';
    if (!parse_header(at, end, '*', &count)) return false;
    while (count-- > 0) {
        if (!parse_bulk(at, end, &bytes, &len)) return false;
    }
    return true;
}

/* Parses an XREADGROUP reply, which holds one stream's name and entries. */
static bool parse_entries(struct reader *reader, const char *at, const char *end) {
    const char *name = NULL;
    size_t len = 0;
    size_t count = 0;
    if (!parse_header(&at, end, '*', &count) || count != 1 || !parse_header(&at, end, '*', &count) || count != 2)
        return false;
    if (!parse_bulk(&at, end, &name, &len) || !parse_header(&at, end, '*', &count)) return false;
    while (count-- > 0) {
        if (!parse_entry(reader, &at, end)) return false;
    }
    return true;
}

/* Collects entry IDs. Only XREADGROUP returns an array. */
static void on_reply(struct load_source *source, struct load_client *client, const struct load_reply *reply) {
    struct stream *stream = KW_CONTAINER_OF(source, struct stream, source);
    if (reply->bytes[0] != '*' || reply->nil) return;
    if (!parse_entries(&stream->readers[client->index], reply->bytes, reply->bytes + reply->len)) {
        load_die("XREADGROUP returned a malformed reply: %.*s", (int)(reply->len < 100 ? reply->len : 100),
                 reply->bytes);
    }
}

/* ---- Lifecycle. */

static void reader_init(struct reader *reader, uint32_t index, const struct load_value *value,
                        const struct load_generator *generator) {
    char text[160];
    load_stream_name(reader->stream, index % generator->keys);
    (void)snprintf(text, sizeof(text), "XADD %s MAXLEN ~ 10000 * f __value__", reader->stream);
    load_frame_command(&reader->add, value, generator, text, NULL, 0);
    (void)snprintf(text, sizeof(text), "XREADGROUP GROUP %s client:%u COUNT %d STREAMS %s >", load_stream_group, index,
                   READ_COUNT, reader->stream);
    load_frame_command(&reader->read, value, generator, text, NULL, 0);
}

static void stream_free(struct load_source *source) {
    struct stream *stream = KW_CONTAINER_OF(source, struct stream, source);
    for (uint32_t i = 0; i < stream->clients; i++) {
        load_frame_deinit(&stream->readers[i].add);
        load_frame_deinit(&stream->readers[i].read);
        kw_free(stream->readers[i].ids);
    }
    kw_free(stream->readers);
    kw_str_deinit(&stream->ack);
    kw_free(stream);
}

struct load_source *load_source_stream(uint32_t clients, const struct load_value *value,
                                       const struct load_generator *generator) {
    struct stream *stream = kw_calloc(1, sizeof(*stream));
    stream->source = (struct load_source){.request = request, .reply = on_reply, .free = stream_free};
    stream->clients = clients;
    stream->readers = kw_calloc(clients, sizeof(*stream->readers));
    for (uint32_t i = 0; i < clients; i++) reader_init(&stream->readers[i], i, value, generator);
    stream->source.bytes = load_frame_bytes(&stream->readers[0].add);
    return &stream->source;
}
