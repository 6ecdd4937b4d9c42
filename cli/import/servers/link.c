/*
 * The connections of a job to its sources and its target. Every database has its own connection, so a pipeline can mix
 * databases without SELECT. A lost connection fails the job. Only reconnect.c clears that error.
 */
#include "cli/import/servers/link.h"

#include <poll.h>
#include <string.h>

#include "base/clock.h"
#include "cli/connect/link.h"
#include "cli/import/servers/topology.h"
#include "cli/import/state/progress.h"
#include "cli/lib/process.h"
#include "cli/lib/screen.h"
#include "cluster/node_error.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum { TIMEOUT_MS = 30000, STALL_MS = 1000, RETRY_MS = 20 };

redisContext *kw_import_link_open(struct kw_import_job *job, const char *address, const struct kw_cli_login *login,
                                  unsigned database) {
    char error[256];
    if (kw_import_job_failed(job)) return NULL;
    redisContext *link = kw_cli_link_open_at(login, address, TIMEOUT_MS, error, sizeof(error));
    if (link != NULL && kw_cli_link_succeeds(link, error, sizeof(error), "SELECT %u", database)) return link;
    kw_import_job_fail(job, "Cannot open database %u on %s: %s", database, address, error);
    redisFree(link);
    return NULL;
}

bool kw_import_link_wait(struct kw_import_job *job, redisContext *link, const char *address) {
    struct pollfd poller = {.fd = link->fd, .events = POLLIN};
    uint64_t begun_ms = kw_clock_ms();
    while (poll(&poller, 1, STALL_MS) <= 0) {
        unsigned long long waited_ms = kw_clock_ms() - begun_ms;
        if (waited_ms < STALL_MS) continue;
        kw_cli_link_wake(link);
        kw_import_progress_status(job, "Waiting for %s, which has not responded for %llus.", address, waited_ms / 1000);
        if (waited_ms < TIMEOUT_MS && !kw_cli_screen_interrupted() && !kw_import_topology_is_replaced(job, address))
            continue;
        link->err = REDIS_ERR_OTHER; /* a late reply must not be taken for that of another command */
        return kw_import_job_fail(job, "%s has not responded for %llus.", address, waited_ms / 1000);
    }
    return true;
}

redisReply *kw_import_link_reply(struct kw_import_job *job, redisContext *link, const char *address) {
    void *reply = NULL;
    (void)kw_cli_link_flush(link);
    while (link->err == 0 && redisGetReplyFromReader(link, &reply) == REDIS_OK && reply == NULL &&
           kw_import_link_wait(job, link, address))
        (void)redisBufferRead(link);
    if (reply == NULL) kw_import_job_fail(job, "Lost the connection to %s (%s).", address, link->errstr);
    return reply;
}

const redisReply *kw_import_link_ask(struct kw_import_job *job, redisContext *link, const char *address,
                                     const char *format, ...) {
    for (uint64_t deadline_ms = kw_clock_ms() + TIMEOUT_MS; link != NULL; kw_process_pause_ms(RETRY_MS)) {
        va_list args;
        va_start(args, format);
        (void)redisvAppendCommand(link, format, args);
        va_end(args);
        freeReplyObject(job->reply);
        job->reply = kw_import_link_reply(job, link, address);
        const char *error = kw_redis_reply_error(job->reply, "");
        bool is_rejected = kw_module_is_rejection(error) || strstr(error, KW_NO_PRIMARY) != NULL;
        if (!is_rejected || kw_clock_ms() >= deadline_ms || kw_cli_screen_interrupted()) return job->reply;
        kw_import_progress_status(job, "Waiting for %s, because %s.", address,
                                  strstr(error, "no lease") != NULL ? "a primary has no lease"
                                                                    : "keys are locked or unavailable");
    }
    return NULL;
}

redisReply *kw_import_link_keep(struct kw_import_job *job, const redisReply *reply) {
    KW_ASSERT(reply == NULL || reply == job->reply);
    if (reply != NULL) job->reply = NULL;
    return (redisReply *)reply;
}

bool kw_import_link_error_is_transient(const char *error) {
    /* The first two are the proxy's own. The last can interrupt the commands that rebuild a stream. */
    static const char *const others[] = {"INDOUBT ", "TIMEOUT ", "NOGROUP "};
    for (size_t i = 0; i < KW_ARRAY_LEN(others); i++) {
        if (kw_starts_with(error, strlen(error), others[i])) return true;
    }
    const struct kw_node_error *row = kw_node_error_find_text(error);
    if (row->kind == KW_NODE_ERROR_READONLY) return false; /* the import stays with the address that it was given */
    return row->flags & KW_NODE_ERROR_RETRY || row->kind == KW_NODE_ERROR_NOREPLICAS || kw_module_is_rejection(error);
}
