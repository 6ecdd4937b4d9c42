/*
 * Resolves each key to its copy and to the connections that reach both, and keeps sets of keys. Every database has its
 * own connection, so a pipeline can mix databases without SELECT. A lost connection fails the job and is not reopened.
 */
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/connect/key_scan.h"
#include "cli/connect/link.h"
#include "cli/import/job.h"
#include "cli/lib/process.h"
#include "cli/lib/screen.h"
#include "cluster/nodes/lock_module.h"
#include "cluster/redis_reply.h"

enum { TIMEOUT_MS = 30000, STALL_MS = 1000, RETRY_MS = 20 };

/* Bounds the memory for tracking. A small key costs little to copy again when it next changes. */
enum { SMALL_TRACKED_MAX = 250000, SMALL_BYTES = 4096 };

bool kw_import_fail(struct kw_import_job *job, const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    if (!kw_import_failed(job)) (void)vsnprintf(job->error, sizeof(job->error), fmt, args);
    va_end(args);
    return false;
}

/* ---- Connections */

static redisContext *open_database(struct kw_import_job *job, const char *address, const struct kw_cli_login *login,
                                   unsigned database) {
    char error[256];
    if (kw_import_failed(job)) return NULL;
    redisContext *link = kw_cli_link_open_address(login->peer, address, login, TIMEOUT_MS, error, sizeof(error));
    if (link != NULL && kw_cli_link_succeeds(link, error, sizeof(error), "SELECT %u", database)) return link;
    kw_import_fail(job, "Cannot open database %u on %s: %s", database, address, error);
    redisFree(link);
    return NULL;
}

redisContext *kw_import_source_link(struct kw_import *import, unsigned database) {
    const struct kw_import_options *options = import->job->options;
    unsigned index = options->all_databases ? database : 0;
    if (index >= KW_DATABASES_MAX) {
        kw_import_fail(import->job,
                       "Cannot import database %u of %s, because Keyway has only databases 0 to 15. Import each "
                       "database separately, with --db and --into.",
                       database, import->address);
        return NULL;
    }
    if (import->links[index] == NULL)
        import->links[index] = open_database(import->job, import->address, &options->source_login, database);
    return import->links[index];
}

long long kw_import_read_only_value(redisContext *link) {
    redisReply *reply = kw_cli_link_command(link, "CONFIG GET min-replicas-to-write");
    long long value = strtoll(kw_redis_string(kw_redis_at(reply, 1)), NULL, 10);
    freeReplyObject(reply);
    return value >= KW_IMPORT_READ_ONLY ? value : 0;
}

/* The keys may be live data, so no message suggests deleting them. */
static bool check_empty(struct kw_import_job *job, unsigned database) {
    const struct kw_import_options *options = job->options;
    redisReply *reply = kw_import_ask_target(job, job->targets[database], "DBSIZE");
    long long keys = kw_redis_int(reply, -1);
    if (keys < 0)
        kw_import_fail(job, "Cannot check that database %u on %s is empty: %s", database, options->target,
                       kw_redis_error(reply, "no response"));
    freeReplyObject(reply);
    if (keys <= 0) return keys == 0;
    if (kw_import_read_only_value(job->sources[0].source) != 0)
        return kw_import_fail(job,
                              "The cutover is already done: %s is read-only. Nothing was copied into database %u on %s "
                              "because it is not empty, and may have newer data.",
                              job->sources[0].address, database, options->target);
    return kw_import_fail(job,
                          "Cannot %s into database %u on %s because it is not empty (DBSIZE is %lld). If you have "
                          "already cut over, those keys are your live data. %s To resume an earlier %s, run the "
                          "command in the same directory or pass --state.",
                          options->noun, database, options->target, keys, options->not_empty_hint, options->noun);
}

static bool claim(struct kw_import_job *job, unsigned database) {
    KW_ASSERT((job->claimed >> database & 1) == 0);
    if (job->options->inspect == NULL && !job->options->overwrites && !check_empty(job, database)) return false;
    job->claimed |= 1U << database;
    kw_import_state_save(job); /* before the first copy, so that a later run accepts the keys */
    return !kw_import_failed(job);
}

/* Saves the connection's ID before its first write, so that a later run can close it. */
static redisContext *open_writer(struct kw_import_job *job, unsigned database) {
    const struct kw_import_options *options = job->options;
    redisContext *link = open_database(job, options->target, &options->target_login, database);
    if (link == NULL || !options->target_is_proxy) return link;
    (void)snprintf(job->writers.proxy, sizeof(job->writers.proxy), "%s", options->target);
    job->writers.ids[database] = kw_cli_link_number(link, "CLIENT ID", KW_IMPORT_UNKNOWN);
    kw_import_state_save(job);
    return link;
}

redisContext *kw_import_target_link(struct kw_import_job *job, unsigned database) {
    KW_ASSERT(database < KW_DATABASES_MAX);
    redisContext **link = &job->targets[database];
    if (*link == NULL) *link = open_writer(job, database);
    return *link != NULL && (job->claimed >> database & 1 || claim(job, database)) ? *link : NULL;
}

redisContext *kw_import_control_link(struct kw_import_job *job) {
    if (job->control == NULL) job->control = open_database(job, job->options->target, &job->options->target_login, 0);
    return job->control;
}

/* ---- Replies */

bool kw_import_wait(struct kw_import_job *job, redisContext *link, const char *address) {
    struct pollfd poller = {.fd = link->fd, .events = POLLIN};
    uint64_t begun_ms = kw_clock_ms();
    while (poll(&poller, 1, STALL_MS) <= 0) {
        unsigned long long waited_ms = kw_clock_ms() - begun_ms;
        if (waited_ms < STALL_MS) continue;
        kw_import_show_status(job, "Waiting for %s, which has not responded for %llus.", address, waited_ms / 1000);
        if (waited_ms < TIMEOUT_MS && !kw_cli_screen_interrupted()) continue;
        link->err = REDIS_ERR_OTHER; /* a late reply must not be taken for that of another command */
        return kw_import_fail(job, "%s has not responded for %llus. Run the same command again to resume.", address,
                              waited_ms / 1000);
    }
    return true;
}

static redisReply *next_reply(struct kw_import_job *job, redisContext *link, const char *address) {
    void *reply = NULL;
    (void)kw_cli_link_flush(link);
    while (link->err == 0 && redisGetReplyFromReader(link, &reply) == REDIS_OK && reply == NULL &&
           kw_import_wait(job, link, address))
        (void)redisBufferRead(link);
    if (reply == NULL)
        kw_import_fail(job, "Lost the connection to %s (%s). Run the same command again to resume.", address,
                       link->errstr);
    return reply;
}

redisReply *kw_import_source_reply(const struct kw_import_key *key) {
    return next_reply(key->source->job, key->from, key->source->address);
}

redisReply *kw_import_target_reply(const struct kw_import_key *key) {
    return next_reply(key->source->job, key->to, key->source->job->options->target);
}

redisReply *kw_import_ask(struct kw_import_job *job, redisContext *link, const char *address, const char *format, ...) {
    for (uint64_t deadline_ms = kw_clock_ms() + TIMEOUT_MS; link != NULL; kw_process_pause_ms(RETRY_MS)) {
        va_list args;
        va_start(args, format);
        (void)redisvAppendCommand(link, format, args);
        va_end(args);
        redisReply *reply = next_reply(job, link, address);
        const char *error = kw_redis_error(reply, "");
        bool is_rejected = kw_module_is_rejection(error) || strstr(error, KW_NO_PRIMARY) != NULL;
        if (!is_rejected || kw_clock_ms() >= deadline_ms || kw_cli_screen_interrupted()) return reply;
        kw_import_show_status(job, "Waiting for %s, because %s.", address,
                              strstr(error, "no lease") != NULL ? "a primary has no lease"
                                                                : "keys are locked or unavailable");
        freeReplyObject(reply);
    }
    return NULL;
}

/* ---- Databases */

unsigned kw_import_parse_databases(const char *info) {
    unsigned databases = 0;
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        char line[24];
        (void)snprintf(line, sizeof(line), "\ndb%u:keys=", database);
        if (strstr(info, line) != NULL) databases |= 1U << database;
    }
    return databases;
}

/* The reply has a line such as "db3:keys=12,expires=0" for each database that has keys. */
unsigned kw_import_read_databases(struct kw_import *import, unsigned *highest) {
    const struct kw_import_options *options = import->job->options;
    redisReply *reply = kw_import_ask_source(import, import->source, "INFO keyspace");
    const char *line = kw_redis_string(reply);
    unsigned databases = kw_import_parse_databases(line);
    if (line[0] == '\0')
        kw_import_fail(import->job, "Cannot list the databases of %s: %s", import->address,
                       kw_redis_error(reply, "no response"));
    *highest = 0;
    import->keys = 0;
    while ((line = strstr(line, "\ndb")) != NULL) {
        char *end;
        unsigned database = (unsigned)strtoul(line + strlen("\ndb"), &end, 10);
        line = end;
        if (strncmp(line, ":keys=", strlen(":keys=")) != 0) continue;
        unsigned long long keys = strtoull(line + strlen(":keys="), NULL, 10);
        if (keys == 0) continue;
        if (options->all_databases || database == options->database) import->keys += keys;
        if (database > *highest) *highest = database;
    }
    freeReplyObject(reply);
    return databases;
}

void kw_import_refresh_databases(struct kw_import *import) {
    unsigned highest, databases = kw_import_read_databases(import, &highest);
    if (!import->job->options->all_databases || kw_import_source_link(import, highest) == NULL) return;
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if (databases >> database & 1) (void)kw_import_target_link(import->job, database);
    }
}

/* ---- Keys */

static struct kw_import_key *key_alloc(const struct kw_import_key *from) {
    struct kw_import_key *key = kw_calloc(1, sizeof(*key) + 1 + from->len + from->copy_len);
    key->source = from->source;
    key->from = from->from;
    key->to = from->to;
    key->database = from->database;
    key->into = from->into;
    key->is_late = from->is_late;
    key->len = from->len;
    key->copy_len = from->copy_len;
    key->bytes[0] = (char)from->database;
    key->name = memcpy(key->bytes + 1, from->name, from->len);
    key->copy = memcpy(key->bytes + 1 + from->len, from->copy, from->copy_len);
    return key;
}

static struct kw_arg text_of(const struct kw_str *name) {
    return (struct kw_arg){name->len > 0 ? name->data : "", name->len};
}

/* Returns the source that owned the name's slot when the job began. */
static struct kw_import *owner_of(struct kw_import_job *job, struct kw_arg name) {
    return &job->sources[job->owners != NULL ? job->owners[kw_slot_of_key(name.data, name.len)] : 0];
}

struct kw_import_key *kw_import_key_new(struct kw_import *import, unsigned database, struct kw_arg name) {
    struct kw_import_job *job = import->job;
    unsigned into = database;
    kw_str_clear(&job->scratch);
    kw_str_clear(&job->current_name);
    if (!job->options->to_target(job, &into, name, &job->scratch)) return NULL;
    struct kw_arg copy = text_of(&job->scratch);
    if (!job->options->to_source(job, &(unsigned){into}, copy, &job->current_name)) return NULL;
    if (!kw_arg_same(name, text_of(&job->current_name))) {
        name = text_of(&job->current_name);
        import = owner_of(job, name);
    }
    struct kw_import_key key = {.source = import,
                                .database = database,
                                .into = into,
                                .name = name.data,
                                .len = name.len,
                                .copy = copy.data,
                                .copy_len = copy.len};
    key.from = kw_import_source_link(import, database);
    if (key.from == NULL) return NULL;
    key.to = kw_import_target_link(job, into);
    return key.to != NULL ? key_alloc(&key) : NULL;
}

struct kw_import_key *kw_import_key_of_copy(struct kw_import_job *job, unsigned database, struct kw_arg copy) {
    struct kw_str text = {0};
    struct kw_import_key *key = NULL;
    if (job->options->to_source(job, &database, copy, &text))
        key = kw_import_key_new(owner_of(job, text_of(&text)), database, text_of(&text));
    kw_str_deinit(&text);
    return key;
}

void kw_import_key_free(struct kw_import_key *key) {
    if (key == NULL || key->writes-- > 0) return;
    kw_free(key->reason);
    kw_free(key);
}

const char *kw_import_key_format(const struct kw_import_key *key, char out[KW_IMPORT_SHOWN]) {
    struct kw_str text = {0};
    kw_cli_keys_format(&text, key->name, key->len, KW_IMPORT_SHOWN / 5);
    if (text.len == 0) kw_str_append_text(&text, "''");
    if (key->database > 0) kw_str_printf(&text, " (database %u)", key->database);
    (void)snprintf(out, KW_IMPORT_SHOWN, "%s", text.data);
    kw_str_deinit(&text);
    return out;
}

/* ---- Sets */

static struct kw_import_key *find(const struct kw_import_set *set, const char *id, size_t len) {
    struct kw_table_node *node = kw_table_find(&set->table, id, len);
    return node != NULL ? KW_CONTAINER_OF(node, struct kw_import_key, node) : NULL;
}

struct kw_import_key *kw_import_set_find(const struct kw_import_set *set, const struct kw_import_key *key) {
    return find(set, key->bytes, 1 + key->len);
}

struct kw_import_key *kw_import_set_add(struct kw_import_set *set, const struct kw_import_key *key) {
    struct kw_import_key *own = kw_import_set_find(set, key);
    if (own != NULL) return own;
    own = key_alloc(key);
    kw_table_add(&set->table, &own->node, own->bytes, 1 + own->len);
    own->previous = set->last;
    *(set->last != NULL ? &set->last->next : &set->first) = own;
    set->last = own;
    return own;
}

static struct kw_import_key *detach(struct kw_import_set *set, struct kw_import_key *own) {
    KW_ASSERT(set->table.count > 0);
    *(own->previous != NULL ? &own->previous->next : &set->first) = own->next;
    *(own->next != NULL ? &own->next->previous : &set->last) = own->previous;
    kw_table_remove(&set->table, &own->node);
    return own;
}

unsigned kw_import_set_take(struct kw_import_set *set, struct kw_import_key *page[KW_IMPORT_PAGE]) {
    unsigned count = 0;
    while (set->first != NULL && count < KW_IMPORT_PAGE) page[count++] = detach(set, set->first);
    return count;
}

void kw_import_set_remove(struct kw_import_set *set, const struct kw_import_key *key) {
    struct kw_import_key *own = kw_import_set_find(set, key);
    if (own != NULL) kw_import_key_free(detach(set, own));
}

void kw_import_set_clear(struct kw_import_set *set) {
    for (struct kw_import_key *key = set->first, *next; key != NULL; key = next) {
        next = key->next;
        kw_import_key_free(key);
    }
    kw_table_deinit(&set->table);
    *set = (struct kw_import_set){0};
}

/* ---- Queued and tracked keys */

void kw_import_queue(const struct kw_import_key *key, bool is_late) {
    struct kw_import_set *changed = &key->source->changed;
    const struct kw_import_key *queued = kw_import_set_find(changed, key);
    is_late = is_late && (queued == NULL || queued->is_late);
    kw_import_set_add(changed, key)->is_late = is_late;
}

void kw_import_invalidate(const struct kw_import_key *key, bool is_late) {
    kw_import_queue(key, is_late);
    kw_import_set_remove(&key->source->job->tracked, key);
}

struct kw_import_key *kw_import_track(const struct kw_import_key *key) {
    struct kw_import_job *job = key->source->job;
    if (job->tracked.table.count >= job->tracked_kept + SMALL_TRACKED_MAX) {
        for (struct kw_import_key *each = job->tracked.first, *next; each != NULL; each = next) {
            next = each->next;
            if (each->state == KW_IMPORT_EXACT && each->size < SMALL_BYTES) kw_import_set_remove(&job->tracked, each);
        }
        job->tracked_kept = job->tracked.table.count;
    }
    kw_import_set_remove(&job->tracked, key);
    return kw_import_set_add(&job->tracked, key);
}

struct kw_import_key *kw_import_find_tracked(struct kw_import *import, unsigned database, struct kw_arg name) {
    struct kw_str *id = &import->job->scratch;
    kw_str_clear(id);
    kw_str_append(id, &(char){(char)database}, 1);
    kw_str_append(id, name.data, name.len);
    struct kw_import_key *key = find(&import->job->tracked, id->data, id->len);
    return key != NULL && key->source == import && key->database == database ? key : NULL;
}

/* ---- Changes of the mapping */

/* A key whose name has changed is queued under the new one. A rejected key stays rejected until it has been copied. */
static void remap_set(struct kw_import_set *set) {
    for (struct kw_import_key *key = set->first, *next; key != NULL; key = next) {
        struct kw_arg name = {key->name, key->len};
        struct kw_import_key *renamed = kw_import_key_new(key->source, key->database, name);
        next = key->next;
        if (renamed != NULL && !kw_import_key_is(renamed, name)) {
            kw_import_queue(renamed, key->is_late);
            if (set == &key->source->rejected) {
                struct kw_import_key *rejected = kw_import_set_add(&renamed->source->rejected, renamed);
                if (rejected->reason == NULL) rejected->reason = kw_strdup(key->reason);
            }
            kw_import_set_remove(set, key);
        }
        kw_import_key_free(renamed);
    }
}

void kw_import_remap(struct kw_import_job *job, unsigned long long mapping) {
    KW_ASSERT(job->pipeline.count == 0);
    if (mapping != job->mapping) {
        job->mapping = mapping;
        kw_import_start_again(job, "a key family has been set or deleted");
        return;
    }
    remap_set(&job->tracked);
    for (unsigned i = 0; i < job->count; i++) {
        remap_set(&job->sources[i].changed);
        remap_set(&job->sources[i].rejected);
    }
}
