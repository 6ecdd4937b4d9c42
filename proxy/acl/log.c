/*
 * ACL LOG: denied commands and failed logins. The list is process-wide and protected by a mutex. As in Redis, an entry
 * that differs from a recent one only in time and client is merged with it.
 *
 * A failed login is also logged by address, and the client's next command is delayed with exponential backoff.
 */
#include "proxy/acl/log.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/warning.h"
#include "proxy/clients/fields.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/session/handler.h"

enum {
    MERGE_LOOKBACK = 10,
    MERGE_WINDOW_MS = 60 * 1000,
    DEFAULT_COUNT = 10,
    NAME_MAX_BYTES = 1024, /* client-supplied names are truncated to this many bytes */
    LOGIN_DELAY_MS = 100,
    MAX_DOUBLINGS = 4,
};

struct log_entry {
    TAILQ_ENTRY(log_entry) link;
    enum kw_denial denial;
    const char *context;                /* static */
    struct kw_str user, object, client; /* owned; `client` is in CLIENT LIST format */
    uint64_t count, last_ms;
    uint64_t id, created_wall_ms, last_wall_ms;
};

static TAILQ_HEAD(denials, log_entry) entries = TAILQ_HEAD_INITIALIZER(entries); /* newest first */
static size_t entry_count;
static uint64_t next_id;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static void remove_entry(struct log_entry *entry) {
    KW_ASSERT(entry_count > 0);
    TAILQ_REMOVE(&entries, entry, link);
    entry_count--;
    kw_str_deinit(&entry->user);
    kw_str_deinit(&entry->object);
    kw_str_deinit(&entry->client);
    kw_free(entry);
}

static void trim(size_t max_len) {
    while (entry_count > max_len) remove_entry(TAILQ_LAST(&entries, denials));
}

static bool is_same(const struct kw_str *a, const struct kw_str *b) {
    return kw_arg_same((struct kw_arg){a->data, a->len}, (struct kw_arg){b->data, b->len});
}

static struct log_entry *find_similar(const struct log_entry *entry) {
    struct log_entry *old = TAILQ_FIRST(&entries);
    for (unsigned i = 0; old && i < MERGE_LOOKBACK; i++, old = TAILQ_NEXT(old, link)) {
        if (old->denial == entry->denial && strcmp(old->context, entry->context) == 0 &&
            entry->last_ms <= old->last_ms + MERGE_WINDOW_MS && is_same(&old->user, &entry->user) &&
            is_same(&old->object, &entry->object)) {
            return old;
        }
    }
    return NULL;
}

static void add_entry(struct kw_session *session, const struct kw_acl_verdict *verdict, const struct kw_arg *user,
                      bool in_script) {
    struct kw_worker *worker = session->worker;
    struct kw_client_fields fields;
    struct log_entry *entry = kw_calloc(1, sizeof(*entry));
    entry->denial = verdict->denial;
    entry->context = in_script ? "lua" : session->transaction ? "multi" : "toplevel";
    entry->last_ms = kw_clock_ms();
    entry->last_wall_ms = kw_clock_wall_us() / 1000;
    kw_str_append(&entry->user, user->data, user->len < NAME_MAX_BYTES ? user->len : NAME_MAX_BYTES);
    kw_str_append(&entry->object, verdict->object.data,
                  verdict->object.len < NAME_MAX_BYTES ? verdict->object.len : NAME_MAX_BYTES);
    kw_client_fields_init(&fields, worker->topology ? &worker->topology->profile : NULL);
    kw_client_fields_print(&fields, session, &entry->client);

    pthread_mutex_lock(&lock);
    struct log_entry *old = find_similar(entry);
    entry->count = old ? old->count + 1 : 1;
    entry->id = old ? old->id : next_id++;
    entry->created_wall_ms = old ? old->created_wall_ms : entry->last_wall_ms;
    TAILQ_INSERT_HEAD(&entries, entry, link);
    entry_count++;
    if (old) remove_entry(old);
    trim(kw_server_limits(worker->server)->acllog_max_len);
    pthread_mutex_unlock(&lock);
}

void kw_acl_log_denial(struct kw_session *session, const struct kw_acl_verdict *verdict, bool in_script) {
    KW_ASSERT(verdict->denial);
    struct kw_stats *stats = &session->worker->stats;
    stats->commands_denied += verdict->denial == KW_DENIED_COMMAND;
    stats->keys_denied += verdict->denial == KW_DENIED_KEY;
    stats->channels_denied += verdict->denial == KW_DENIED_CHANNEL;
    add_entry(session, verdict, &(struct kw_arg){session->user->name, strlen(session->user->name)}, in_script);
}

void kw_acl_log_failed_login(struct kw_session *session, const struct kw_arg *command, const struct kw_arg *name) {
    char peer[KW_ADDRESS_TEXT_SIZE], subject[KW_ADDRESS_TEXT_SIZE + 16];
    struct kw_worker *worker = session->worker;
    add_entry(session, &(struct kw_acl_verdict){KW_DENIED_AUTH, *command, 0}, name, false);
    worker->stats.logins_denied++;

    kw_session_peer(session, peer, sizeof(peer));
    char *port = strrchr(peer, ':');
    if (port) *port = '\0';
    snprintf(subject, sizeof(subject), "client %s", peer);
    kw_warning(subject, 1,
               "Login failed with a wrong username or password. Further attempts are delayed. Run ACL LOG to see the "
               "username. Correct the client's credentials, or block it if you do not recognize it.");

    struct kw_session_cold *cold = kw_session_cold(session);
    unsigned doublings = cold->failed_logins < MAX_DOUBLINGS ? cold->failed_logins : MAX_DOUBLINGS;
    cold->failed_logins++;
    cold->throttled_until_us = kw_worker_now_us(worker) + ((uint64_t)LOGIN_DELAY_MS * 1000 << doublings);
    session->throttled = true;
}

/* Returns true if entries have an ID and timestamps, as in Redis 7.2 and later, and Valkey. */
static bool has_entry_ids(const struct kw_worker *worker) {
    return worker->topology && strtod(worker->topology->server_version, NULL) > 7.1;
}

static void print_entry(const struct log_entry *entry, bool with_ids, int resp, struct kw_str *out) {
    char age[32];
    snprintf(age, sizeof(age), "%.3f", (double)(kw_clock_ms() - entry->last_ms) / 1000);
    kw_str_resp_map(out, resp, with_ids ? 10 : 7);
    kw_str_resp_named_int(out, "count", (long long)entry->count);
    kw_str_resp_named_text(out, "reason", kw_denial_names[entry->denial]);
    kw_str_resp_named_text(out, "context", entry->context);
    kw_str_resp_text(out, "object");
    kw_str_resp_bulk(out, entry->object.data, entry->object.len);
    kw_str_resp_text(out, "username");
    kw_str_resp_bulk(out, entry->user.data, entry->user.len);
    kw_str_resp_text(out, "age-seconds");
    if (resp == 3) {
        kw_str_printf(out, ",%s\r\n", age);
    } else {
        kw_str_resp_text(out, age);
    }
    kw_str_resp_text(out, "client-info");
    kw_str_resp_bulk(out, entry->client.data, entry->client.len - 1); /* without the trailing newline */
    if (!with_ids) return;
    kw_str_resp_named_int(out, "entry-id", (long long)entry->id);
    kw_str_resp_named_int(out, "timestamp-created", (long long)entry->created_wall_ms);
    kw_str_resp_named_int(out, "timestamp-last-updated", (long long)entry->last_wall_ms);
}

/* ACL LOG [count | RESET] */
void kw_acl_log_cmd(struct kw_command_call *call) {
    long long count = DEFAULT_COUNT;
    bool reset = call->argc == 3 && kw_arg_is(&call->argv[2], "reset");
    if (kw_handler_too_many_args(call, 3)) return;
    if (call->argc == 3 && !reset && !kw_arg_int(&call->argv[2], &count)) {
        kw_str_resp_error(call->out, "ERR value is not an integer or out of range");
        return;
    }
    pthread_mutex_lock(&lock);
    if (reset) {
        trim(0);
        kw_str_resp_simple(call->out, "OK");
    } else {
        size_t shown = count < 0 ? 0 : count < (long long)entry_count ? (size_t)count : entry_count;
        kw_str_resp_array(call->out, shown);
        for (const struct log_entry *entry = TAILQ_FIRST(&entries); shown > 0; shown--, entry = TAILQ_NEXT(entry, link))
            print_entry(entry, has_entry_ids(call->session->worker), call->resp, call->out);
    }
    pthread_mutex_unlock(&lock);
}
