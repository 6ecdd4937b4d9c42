/*
 * Resolves each key to its copy and to the connections that reach both, and keeps sets of keys. Every database has its
 * own connection, so a pipeline can mix databases without SELECT. A lost connection fails the job and is not reopened.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/import/import.h"
#include "cli/lib/keys.h"
#include "cli/lib/link.h"
#include "cli/lib/reply.h"

enum { TIMEOUT_MS = 30000 };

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

static bool claim(struct kw_import_job *job, unsigned database) {
    const struct kw_import_options *options = job->options;
    redisReply *reply = kw_cli_link_command(job->targets[database], "DBSIZE");
    long long keys = kw_cli_reply_int(reply, -1);
    if (keys < 0)
        kw_import_fail(job, "Cannot check that database %u on %s is empty: %s", database, options->target,
                       kw_cli_reply_error(reply, "no response"));
    freeReplyObject(reply);
    if (keys != 0)
        return kw_import_fail(job,
                              "Cannot %s into database %u on %s because it is not empty (DBSIZE is %lld). %s To resume "
                              "an earlier %s, run the command in the same directory or pass --state.",
                              options->noun, database, options->target, keys, options->not_empty_hint, options->noun);
    job->claimed |= 1U << database;
    kw_import_state_save(job); /* before the first copy, so that a later run accepts the keys */
    return !kw_import_failed(job);
}

redisContext *kw_import_target_link(struct kw_import_job *job, unsigned database) {
    KW_ASSERT(database < KW_DATABASES_MAX);
    redisContext **link = &job->targets[database];
    if (*link == NULL) *link = open_database(job, job->options->target, &job->options->target_login, database);
    return *link != NULL && (job->claimed >> database & 1 || claim(job, database)) ? *link : NULL;
}

struct kw_import *kw_import_owner(const struct kw_import_job *job, struct kw_arg name) {
    return &job->sources[job->owners != NULL ? job->owners[kw_slot_of_key(name.data, name.len)] : 0];
}

/* ---- Databases */

/* The reply has a line such as "db3:keys=12,expires=0" for each database that has keys. */
unsigned kw_import_read_databases(struct kw_import *import, unsigned *highest) {
    const struct kw_import_options *options = import->job->options;
    redisReply *reply = kw_cli_link_command(import->source, "INFO keyspace");
    const char *line = kw_cli_reply_text(reply);
    unsigned databases = 0;
    if (line[0] == '\0')
        kw_import_fail(import->job, "Cannot list the databases of %s: %s", import->address,
                       kw_cli_reply_error(reply, "no response"));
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
        if (database < KW_DATABASES_MAX) databases |= 1U << database;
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
    key->from = from->from;
    key->to = from->to;
    key->database = from->database;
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

struct kw_import_key *kw_import_key_new(struct kw_import *import, unsigned database, struct kw_arg name) {
    struct kw_import_job *job = import->job;
    unsigned into = database;
    kw_str_clear(&job->scratch);
    if (!job->options->to_target(job, &into, name, &job->scratch)) return NULL;
    struct kw_arg copy = text_of(&job->scratch);
    struct kw_import_key key = {
        .database = database, .name = name.data, .len = name.len, .copy = copy.data, .copy_len = copy.len};
    key.from = kw_import_source_link(import, database);
    if (key.from == NULL) return NULL;
    key.to = kw_import_target_link(job, into);
    return key.to != NULL ? key_alloc(&key) : NULL;
}

struct kw_import_key *kw_import_key_of_copy(struct kw_import_job *job, unsigned database, struct kw_arg copy,
                                            struct kw_import **owner) {
    struct kw_str name = {0};
    struct kw_import_key *key = NULL;
    if (job->options->to_source(job, &database, copy, &name)) {
        *owner = kw_import_owner(job, text_of(&name));
        key = kw_import_key_new(*owner, database, text_of(&name));
    }
    kw_str_deinit(&name);
    return key;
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

static struct kw_table_node *set_find(const struct kw_import_set *set, const struct kw_import_key *key) {
    return kw_table_find(&set->table, key->bytes, 1 + key->len);
}

bool kw_import_set_has(const struct kw_import_set *set, const struct kw_import_key *key) {
    return set_find(set, key) != NULL;
}

void kw_import_set_add(struct kw_import_set *set, const struct kw_import_key *key) {
    if (kw_import_set_has(set, key)) return;
    struct kw_import_key *added = key_alloc(key);
    kw_table_add(&set->table, &added->node, added->bytes, 1 + added->len);
    if (set->last != NULL)
        set->last->next = added;
    else
        set->first = added;
    set->last = added;
}

unsigned kw_import_set_take(struct kw_import_set *set, struct kw_import_key *page[KW_IMPORT_PAGE]) {
    unsigned count = 0;
    for (; set->first != NULL && count < KW_IMPORT_PAGE; count++) {
        page[count] = set->first;
        set->first = page[count]->next;
        kw_table_remove(&set->table, &page[count]->node);
    }
    if (set->first == NULL) set->last = NULL;
    return count;
}

void kw_import_set_remove(struct kw_import_set *set, const struct kw_import_key *key) {
    const struct kw_table_node *node = set_find(set, key);
    struct kw_import_key *previous = NULL, **link = &set->first;
    if (node == NULL) return;
    for (; &(*link)->node != node; link = &previous->next) previous = *link;
    struct kw_import_key *found = *link;
    *link = found->next;
    if (set->last == found) set->last = previous;
    kw_table_remove(&set->table, &found->node);
    kw_free(found->reason);
    kw_free(found);
}

void kw_import_set_clear(struct kw_import_set *set) {
    for (struct kw_import_key *key = set->first, *next; key != NULL; key = next) {
        next = key->next;
        kw_free(key->reason);
        kw_free(key);
    }
    kw_table_deinit(&set->table);
    *set = (struct kw_import_set){0};
}

void kw_import_requeue(struct kw_import *import, const struct kw_import_key *key) {
    kw_import_set_add(&import->changed, key);
    import->has_requeued = true;
}

void kw_import_hand_over(struct kw_import *import, const struct kw_import_key *key) {
    struct kw_import_key *own = kw_import_key_new(import, key->database, (struct kw_arg){key->name, key->len});
    if (own != NULL) kw_import_requeue(import, own);
    import->rounds_due = 2; /* the round that copies the key, and the one after it */
    kw_free(own);
}
