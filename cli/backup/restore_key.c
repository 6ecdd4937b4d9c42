/*
 * Most keys become one RESTORE, whose payload is the value's bytes from the file. A node does nothing else while it
 * decodes a payload, and is failed over if that takes seconds. Large strings, lists, sets, hashes and sorted sets are
 * therefore built with many short commands instead.
 */
#include "cli/backup/restore_key.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/resp/command.h"
#include "cli/backup/progress.h"
#include "cli/backup/restore_sender.h"

enum {
    LARGE_BYTES = 4 * 1024 * 1024,
    LARGE_STRINGS = 10000,
    COPY_TTL_MS = 60000,
    PART_COMMANDS = 4,          /* MULTI, the command, PEXPIRE and EXEC */
    COMMAND_BYTES = 256 * 1024, /* the target size of a command that adds elements */
    COMMAND_ELEMENTS = 256,
    PAYLOAD_EXTRA = 11, /* bytes around the value: its type, an RDB version and a checksum */
    LIST_NODE_PLAIN = 1,
    LISTPACK_HEADER = 6,
    LISTPACK_END = 255,
};

#define NEVER UINT64_MAX /* as an expiry time */

struct load {
    struct kw_rdb *rdb;
    struct kw_restore_sender *sender;
    struct kw_str *out; /* the sender's or the copy's */
    struct kw_arg key;
    uint64_t crc;                           /* of the payload so far */
    uint64_t position;                      /* in a large string */
    const struct kw_restore_key_copy *copy; /* set instead of `sender` */
    bool is_stopped;                        /* by the copy's run_part() */
    bool has_parts;                         /* the key must exist by now */
    struct kw_backup_progress progress;
};

static bool is_large(const struct kw_rdb_entry *entry) {
    return entry->type->elements != KW_RDB_OPAQUE &&
           (entry->string_bytes > LARGE_BYTES || entry->strings > LARGE_STRINGS);
}

uint64_t kw_restore_key_largest_bytes(const struct kw_rdb_entry *entry) {
    return is_large(entry) ? entry->longest_bytes : entry->value_bytes + PAYLOAD_EXTRA;
}

static bool is_working(const struct load *load) {
    if (load->rdb->error[0] != '\0') return false;
    if (load->copy) return !load->is_stopped;
    return !load->sender->failed && !load->sender->rejected;
}

static void write_bytes(void *ctx, const void *bytes, size_t len) {
    struct load *load = ctx;
    if (load->copy)
        kw_str_append(load->out, bytes, len);
    else
        kw_restore_sender_write(load->sender, bytes, len);
}

static void run_part(struct load *load, unsigned count) {
    if (is_working(load)) load->is_stopped = !load->copy->run_part(load->copy->ctx, count);
    kw_str_clear(load->out);
}

/* A read error can leave a command incomplete, so it must never count as sent. */
static void end_command(struct load *load) {
    if (load->copy)
        run_part(load, 1);
    else if (load->rdb->error[0] == '\0')
        kw_restore_sender_end_command(load->sender, load->key);
}

/*
 * Starts a command that adds a part to a large value, with its name and the key. `more` arguments must follow.
 *
 * A copy can expire, be evicted or be flushed between two parts. The next part would create it again, incomplete and
 * without a TTL. Each part is therefore a transaction that also sets the TTL. Renaming the copy to itself changes
 * nothing, but fails if it is missing.
 */
static void begin(struct load *load, const char *name, uint64_t more) {
    if (load->copy) {
        kw_resp_command(load->out, "MULTI");
        if (load->has_parts) kw_resp_command(load->out, "RENAME %.*s %.*s", KW_ARG(load->key), KW_ARG(load->key));
    }
    kw_resp_command_start(load->out, more, "%s %.*s", name, KW_ARG(load->key));
}

static void end(struct load *load) {
    const struct kw_rdb *rdb = load->rdb;
    if (load->copy) {
        kw_resp_command(load->out, "PEXPIRE %.*s %d", KW_ARG(load->key), COPY_TTL_MS);
        kw_resp_command(load->out, "EXEC");
        run_part(load, load->has_parts ? PART_COMMANDS + 1 : PART_COMMANDS);
    } else {
        end_command(load);
    }
    load->has_parts = true;
    kw_backup_progress_update(&load->progress, rdb->offset - rdb->entry.value_at, rdb->entry.value_bytes);
}

static void begin_bulk(struct load *load, uint64_t len) {
    char header[KW_RESP_HEADER_MAX];
    kw_str_append(load->out, header, kw_str_format_resp_header(header, '$', len));
}

/* ---- RESTORE */

static void write_payload(void *ctx, const void *bytes, size_t len) {
    struct load *load = ctx;
    load->crc = kw_rdb_crc64(load->crc, bytes, len);
    write_bytes(load, bytes, len);
}

/* The payload states the oldest RDB version that has its type, so that older servers and other vendors accept it. */
static void restore_value(struct load *load) {
    const struct kw_rdb_entry *entry = &load->rdb->entry;
    unsigned char version[2] = {entry->type->version, 0}, crc[8];
    bool creates = load->copy && load->copy->is_final;
    if (load->copy && !creates)
        kw_resp_command_start(load->out, 2, "RESTORE %.*s %d", KW_ARG(load->key), COPY_TTL_MS);
    else
        kw_resp_command_start(load->out, creates ? 2 : 3, "RESTORE %.*s %llu", KW_ARG(load->key),
                              (unsigned long long)entry->expires_ms);
    begin_bulk(load, entry->value_bytes + PAYLOAD_EXTRA);
    write_payload(load, &entry->type->code, 1);
    kw_rdb_copy(load->rdb, entry->value_bytes, write_payload, load);
    write_payload(load, version, sizeof(version));
    for (unsigned i = 0; i < sizeof(crc); i++) crc[i] = (unsigned char)(load->crc >> (8 * i));
    kw_str_append(load->out, crc, sizeof(crc));
    kw_str_append_text(load->out, "\r\n");
    kw_str_resp_text(load->out, creates ? "ABSTTL" : "REPLACE");
    if (load->copy) return;
    kw_str_resp_text(load->out, "ABSTTL");
    end_command(load);
}

/* ---- Large values */

/* Returns the length of the next string without consuming it. */
static uint64_t peek_length(struct kw_rdb *rdb) {
    uint64_t at = rdb->offset, len = kw_rdb_string(rdb, NULL, NULL);
    rdb->offset = at;
    return len;
}

/* Sends the next string as an argument. */
static void copy_string(struct load *load) {
    begin_bulk(load, peek_length(load->rdb));
    (void)kw_rdb_string(load->rdb, write_bytes, load);
    kw_str_append_text(load->out, "\r\n");
}

static void set_range(void *ctx, const void *bytes, size_t len) {
    struct load *load = ctx;
    if (!is_working(load)) return;
    begin(load, "SETRANGE", 2);
    kw_str_resp_count(load->out, load->position);
    kw_str_resp_bulk(load->out, bytes, len);
    end(load);
    load->position += len;
}

/* Writing the last byte first makes the node allocate the string only once. */
static void build_string(struct load *load) {
    load->position = load->rdb->entry.string_bytes - 1;
    set_range(load, "", 1);
    load->position = 0;
    (void)kw_rdb_string(load->rdb, set_range, load);
}

static void copy_field(struct load *load) {
    copy_string(load);
    copy_string(load);
}

/* The file has the score after the member. 17 digits identify a double exactly. */
static void copy_scored_member(struct load *load) {
    struct kw_rdb *rdb = load->rdb;
    char text[32];
    double score;
    uint64_t member_at = rdb->offset;
    (void)kw_rdb_string(rdb, NULL, NULL);
    uint64_t bits = kw_rdb_fixed(rdb, sizeof(bits)), next_at = rdb->offset;
    memcpy(&score, &bits, sizeof(score));
    (void)snprintf(text, sizeof(text), "%.17g", score);
    kw_str_resp_text(load->out, text);
    rdb->offset = member_at;
    copy_string(load);
    rdb->offset = next_at;
}

/* Sends the command `name` repeatedly, with as many elements as fit. `copy` sends the `arguments` of one element. */
static void add_elements(struct load *load, const char *name, unsigned arguments, void (*copy)(struct load *load)) {
    uint64_t left = kw_rdb_number(load->rdb), longest_bytes = load->rdb->entry.longest_bytes;
    uint64_t batch =
        longest_bytes < COMMAND_BYTES / COMMAND_ELEMENTS ? COMMAND_ELEMENTS : COMMAND_BYTES / longest_bytes + 1;
    for (; left > 0 && is_working(load); left -= batch) {
        if (batch > left) batch = left;
        begin(load, name, batch * arguments);
        for (uint64_t i = 0; i < batch; i++) copy(load);
        end(load);
    }
}

/* The fields of a KW_RDB_REDIS_HASH or KW_RDB_VALKEY_HASH. */
struct fields {
    uint64_t left, base_ms;
    uint64_t field_at, expires_ms; /* of the current field; NEVER if it has no TTL */
};

static struct fields open_fields(struct kw_rdb *rdb) {
    struct fields fields = {0};
    if (rdb->entry.type->elements == KW_RDB_REDIS_HASH) fields.base_ms = kw_rdb_fixed(rdb, 8);
    fields.left = kw_rdb_number(rdb);
    return fields;
}

/* Advances past the next field. Returns false at the end, and after a read error. */
static bool next_field(struct kw_rdb *rdb, struct fields *fields) {
    if (fields->left == 0) return false;
    fields->left--;
    bool is_valkey = rdb->entry.type->elements == KW_RDB_VALKEY_HASH;
    if (!is_valkey) {
        uint64_t relative_ms = kw_rdb_number(rdb);
        fields->expires_ms = relative_ms > 0 ? fields->base_ms + relative_ms - 1 : NEVER;
    }
    fields->field_at = rdb->offset;
    (void)kw_rdb_string(rdb, NULL, NULL);
    (void)kw_rdb_string(rdb, NULL, NULL);
    if (is_valkey) fields->expires_ms = kw_rdb_fixed(rdb, 8);
    return rdb->error[0] == '\0';
}

static void build_hash_with_ttls(struct load *load) {
    struct kw_rdb *rdb = load->rdb;
    struct fields fields = open_fields(rdb);
    while (is_working(load) && next_field(rdb, &fields)) {
        /* An expired first field would delete the copy, which would then count as lost. */
        if (load->copy && fields.expires_ms <= kw_clock_wall_us() / 1000) continue;

        uint64_t next_at = rdb->offset;
        rdb->offset = fields.field_at;
        begin(load, "HSET", 2);
        copy_field(load);
        end(load);
        rdb->offset = next_at;
        if (fields.expires_ms == NEVER) continue;

        kw_resp_command_start(load->out, 1, "HPEXPIREAT %.*s %llu FIELDS 1", KW_ARG(load->key),
                              (unsigned long long)fields.expires_ms);
        rdb->offset = fields.field_at;
        copy_string(load);
        rdb->offset = next_at;
        end_command(load);
    }
}

/* ---- Lists */

/* One entry of a listpack: a string, or else a number. */
struct element {
    struct kw_arg string;
    long long number;
};

static uint64_t little_endian(const unsigned char *at, size_t bytes) {
    uint64_t value = 0;
    for (size_t i = 0; i < bytes; i++) value |= (uint64_t)at[i] << (8 * i);
    return value;
}

static long long sign_extend(uint64_t value, size_t bits) {
    KW_ASSERT(bits >= 1 && bits <= 64);
    uint64_t sign = UINT64_C(1) << (bits - 1);
    return (long long)((value ^ sign) - sign);
}

/* Returns the size of an entry's encoding, from its first byte, or 0 at the end of the listpack. */
static size_t header_size(unsigned first) {
    static const unsigned char wide[] = {5, 3, 4, 5, 9}; /* from 0xf0: a long string, then integers of 16 to 64 bits */
    if (first < 0xf0) return first < 0xc0 ? 1 : 2;
    return first - 0xf0 < sizeof(wide) ? wide[first - 0xf0] : 0;
}

/* Decodes the entry at `*offset` and advances past it. Returns false at the end, and for invalid data. */
static bool next_element(const struct kw_str *listpack, size_t *offset, struct element *element) {
    if (*offset >= listpack->len) return false;
    const unsigned char *at = (const unsigned char *)listpack->data + *offset;
    size_t left = listpack->len - *offset, header = header_size(at[0]), len = 0;
    if (header == 0 || header > left) return false;
    bool is_string = (at[0] >= 0x80 && at[0] < 0xc0) || (at[0] >= 0xe0 && at[0] <= 0xf0);
    *element = (struct element){0};
    if (is_string)
        len = at[0] < 0xc0 ? at[0] & 63U : at[0] < 0xf0 ? (at[0] & 15U) << 8 | at[1] : little_endian(at + 1, 4);
    else if (at[0] < 0xe0)
        element->number = at[0] < 0x80 ? at[0] : sign_extend((at[0] & 31U) << 8 | at[1], 13);
    else
        element->number = sign_extend(little_endian(at + 1, header - 1), 8 * (header - 1));
    if (len >= left - header) return false;
    if (is_string) element->string = (struct kw_arg){(const char *)at + header, len};
    /* The entry ends with its own size, in groups of 7 bits. Servers write a leading zero group for some sizes. */
    size_t size = header + len;
    *offset += size + (at[size] == 0);
    for (; size > 0; size >>= 7) (*offset)++;
    return true;
}

static void push_element(struct load *load, const struct element *element) {
    char text[24];
    struct kw_arg value = element->string;
    if (value.data == NULL)
        value = (struct kw_arg){text, (size_t)snprintf(text, sizeof(text), "%lld", element->number)};
    begin_bulk(load, value.len);
    for (size_t at = 0; at < value.len; at += COMMAND_BYTES)
        write_bytes(load, value.data + at, value.len - at < COMMAND_BYTES ? value.len - at : COMMAND_BYTES);
    kw_str_append_text(load->out, "\r\n");
}

static void push_listpack(struct load *load, const struct kw_str *listpack) {
    struct element element;
    size_t offset = LISTPACK_HEADER, count = 0;
    while (next_element(listpack, &offset, &element)) count++;
    if (offset + 1 != listpack->len || (unsigned char)listpack->data[offset] != LISTPACK_END)
        kw_rdb_fail(load->rdb, "invalid list before byte %llu", (unsigned long long)load->rdb->offset);
    if (count == 0 || !is_working(load)) return;
    begin(load, "RPUSH", count);
    for (offset = LISTPACK_HEADER; next_element(listpack, &offset, &element);) push_element(load, &element);
    end(load);
}

static void build_list(struct load *load) {
    struct kw_str listpack = {0};
    for (uint64_t nodes = kw_rdb_number(load->rdb); nodes > 0 && is_working(load); nodes--) {
        if (kw_rdb_number(load->rdb) == LIST_NODE_PLAIN) {
            begin(load, "RPUSH", 1);
            copy_string(load);
            end(load);
        } else {
            kw_rdb_read_string(load->rdb, &listpack);
            push_listpack(load, &listpack);
        }
    }
    kw_str_deinit(&listpack);
}

/* ---- Expiry */

/* A small hash of Redis is a base time and a listpack with each field, value and expiry time (0: none). */
static uint64_t last_listpack_field_expiry_ms(struct kw_rdb *rdb) {
    struct kw_str listpack = {0};
    struct element element;
    size_t offset = LISTPACK_HEADER;
    uint64_t last_ms = 0;
    (void)kw_rdb_fixed(rdb, 8);
    kw_rdb_read_string(rdb, &listpack);
    for (size_t position = 1; next_element(&listpack, &offset, &element); position++) {
        if (position % 3 == 0) last_ms = MAX(last_ms, element.number > 0 ? (uint64_t)element.number : NEVER);
    }
    kw_str_deinit(&listpack);
    return last_ms > 0 ? last_ms : NEVER;
}

static uint64_t last_field_expiry_ms(struct kw_rdb *rdb) {
    rdb->offset = rdb->entry.value_at;
    if (rdb->entry.type->elements == KW_RDB_OPAQUE) return last_listpack_field_expiry_ms(rdb);
    uint64_t last_ms = 0;
    struct fields fields = open_fields(rdb);
    while (last_ms != NEVER && next_field(rdb, &fields)) last_ms = MAX(last_ms, fields.expires_ms);
    return last_ms;
}

uint64_t kw_restore_key_expiry_ms(struct kw_rdb *rdb) {
    uint64_t key_ms = rdb->entry.expires_ms > 0 ? (uint64_t)rdb->entry.expires_ms : NEVER;
    if (!rdb->entry.type->has_field_ttls) return key_ms;
    uint64_t fields_ms = last_field_expiry_ms(rdb);
    return MIN(key_ms, fields_ms);
}

/* ---- Keys */

static void build_value(struct load *load) {
    const struct kw_rdb_entry *entry = &load->rdb->entry;
    kw_resp_command(load->out, "UNLINK %.*s", KW_ARG(load->key));
    end_command(load);
    switch (entry->type->elements) {
    case KW_RDB_STRING: build_string(load); break;
    case KW_RDB_LIST: build_list(load); break;
    case KW_RDB_SET: add_elements(load, "SADD", 1, copy_string); break;
    case KW_RDB_HASH: add_elements(load, "HSET", 2, copy_field); break;
    case KW_RDB_SORTED_SET: add_elements(load, "ZADD", 2, copy_scored_member); break;
    default: build_hash_with_ttls(load); break;
    }
    if (entry->expires_ms == 0 || load->copy) return;
    begin(load, "PEXPIREAT", 1);
    kw_str_resp_count(load->out, (unsigned long long)entry->expires_ms);
    end(load);
}

static void send_value(struct load *load) {
    const struct kw_rdb_entry *entry = &load->rdb->entry;
    KW_ASSERT(entry->type != NULL); /* not a library */
    load->out = load->copy ? load->copy->out : &load->sender->out;
    load->progress.step = "Loading a large key";
    load->rdb->offset = entry->value_at;
    if (is_large(entry))
        build_value(load);
    else
        restore_value(load);
}

void kw_restore_key_send(struct kw_rdb *rdb, struct kw_restore_sender *sender) {
    send_value(&(struct load){.rdb = rdb, .sender = sender, .key = {rdb->entry.name.data, rdb->entry.name.len}});
}

/* The node would accept a hash whose fields have all just expired, and create nothing. */
bool kw_restore_key_is_simple(const struct kw_rdb_entry *entry) {
    return !is_large(entry) && !entry->type->has_field_ttls;
}

bool kw_restore_key_copy(struct kw_rdb *rdb, const struct kw_restore_key_copy *copy) {
    KW_ASSERT(!copy->is_final || kw_restore_key_is_simple(&rdb->entry));
    struct load load = {.rdb = rdb, .copy = copy, .key = copy->name};
    send_value(&load);
    return !load.is_stopped;
}
