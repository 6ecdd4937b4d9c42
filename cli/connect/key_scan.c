/*
 * In each round of a scan, every node gets one pipeline: the queries for the keys of its last page, and the SCAN for
 * the next. Replies are read node by node while the other nodes work. Losing a node stops only that node's scan. After
 * BUSY, the rest of the page is sent again once the script has finished. Locked keys are queried again after their
 * page.
 *
 * INFO at both ends of the pipeline measures its CPU time. The elapsed time would also count the network, this process
 * and the wait for a CPU, so a scan would sleep the longest where it is already slow.
 */
#include "cli/connect/key_scan.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/resp/command.h"
#include "cli/connect/link.h"
#include "cli/connect/locked_key.h"
#include "cli/lib/process.h"
#include "cli/lib/screen.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum { PAGE_KEYS = 500, PAUSE_MAX_MS = 200, BUSY_WAIT_MS = 15000 };

struct scanner {
    struct kw_cli_pool_node *node; /* borrowed */
    unsigned index;                /* of the node in the pool */
    redisReply *page;              /* owned; the last SCAN reply, or NULL before the first */
    char cursor[24];
    unsigned long long seen;
    uint64_t cpu_us;           /* what the node spent on this round, or UINT64_MAX if unknown */
    size_t next;               /* the first key of `page` that has no result yet */
    const redisReply **locked; /* owned array; the keys of `page` that transactions had locked */
    size_t locked_count;
    bool busy; /* a reply of this round was BUSY */
    bool done;
};

/* ---- Sending */

static bool has_more(const struct scanner *scanner) {
    return scanner->page == NULL || strcmp(scanner->cursor, "0") != 0;
}

static void send_page(struct scanner *scanner, const struct kw_cli_key_scan *scan) {
    const redisReply *keys = kw_redis_reply_at(scanner->page, 1);
    struct kw_str pipeline = {0};
    if (scanner->node->link == NULL) return;
    kw_resp_command(&pipeline, "INFO cpu");
    for (size_t i = scanner->next; i < kw_redis_reply_len(keys); i++) {
        for (unsigned q = 0; q < scan->query_count; q++)
            kw_resp_command(&pipeline, scan->queries[q], (int)keys->element[i]->len, keys->element[i]->str);
    }
    if (has_more(scanner)) kw_resp_command(&pipeline, "SCAN %s COUNT %d", scanner->cursor, PAGE_KEYS);
    kw_resp_command(&pipeline, "INFO cpu");
    (void)redisAppendFormattedCommand(scanner->node->link, pipeline.data, pipeline.len);
    kw_str_deinit(&pipeline);
    kw_cli_node_pool_flush(scanner->node);
}

/* ---- Receiving */

/* Returns 0 if INFO has failed. */
static uint64_t receive_cpu_us(struct kw_cli_pool_node *node) {
    redisReply *info = kw_cli_node_pool_reply(node);
    const char *user = kw_redis_reply_info_find(kw_redis_reply_string(info), "used_cpu_user");
    const char *sys = kw_redis_reply_info_find(kw_redis_reply_string(info), "used_cpu_sys");
    double seconds = user != NULL && sys != NULL ? strtod(user, NULL) + strtod(sys, NULL) : 0;
    freeReplyObject(info);
    return (uint64_t)(seconds * 1e6);
}

static void deliver(struct scanner *scanner, const struct kw_cli_key_scan *scan, const redisReply *name,
                    redisReply *const *replies) {
    if (scan->max_keys != 0 && scanner->seen >= scan->max_keys) return;
    scan->on_key(scan->ctx, &(struct kw_cli_key){.node = scanner->index, .name = name, .replies = replies});
    scanner->seen++;
}

static void query_locked_keys(struct scanner *scanner, const struct kw_cli_key_scan *scan) {
    struct kw_cli_pool_node *node = scanner->node;
    for (size_t i = 0; i < scanner->locked_count; i++) {
        const redisReply *name = scanner->locked[i];
        redisReply *replies[KW_CLI_KEY_SCAN_QUERIES_MAX] = {0};
        bool complete = true;
        for (unsigned q = 0; q < scan->query_count && complete; q++) {
            replies[q] = kw_cli_node_pool_query_key(node, scan->queries[q], (struct kw_arg){name->str, name->len});
            complete = replies[q] != NULL;
        }
        if (complete) deliver(scanner, scan, name, replies);
        for (unsigned q = 0; q < scan->query_count; q++) freeReplyObject(replies[q]);
    }
    kw_free((void *)scanner->locked);
    scanner->locked = NULL;
    scanner->locked_count = 0;
}

static bool receive_key(struct scanner *scanner, const struct kw_cli_key_scan *scan, const redisReply *name) {
    redisReply *replies[KW_CLI_KEY_SCAN_QUERIES_MAX] = {0};
    bool complete = true, is_locked = false;
    for (unsigned q = 0; q < scan->query_count && complete; q++) {
        replies[q] = kw_cli_node_pool_reply(scanner->node);
        complete = replies[q] != NULL;
        scanner->busy |= complete && kw_redis_reply_is_error(replies[q], "BUSY ");
        is_locked |= kw_cli_locked_key_is_rejection(replies[q]);
    }
    scanner->next += !scanner->busy;
    bool is_wanted = complete && !scanner->busy && !kw_module_is_record(name->str, name->len);
    if (is_wanted && is_locked) {
        scanner->locked = (const redisReply **)kw_realloc((void *)scanner->locked,
                                                          (scanner->locked_count + 1) * sizeof(redisReply *));
        scanner->locked[scanner->locked_count++] = name;
    } else if (is_wanted) {
        deliver(scanner, scan, name, replies);
    }
    for (unsigned q = 0; q < scan->query_count; q++) freeReplyObject(replies[q]);
    return complete;
}

/* Returns the last reply to PING, which the caller frees. */
static redisReply *wait_for_script(struct kw_cli_pool_node *node, unsigned wait_ms) {
    uint64_t deadline_ms = kw_clock_ms() + wait_ms;
    redisReply *reply;
    do {
        reply = kw_cli_node_pool_command(node, "PING");
    } while (!kw_cli_screen_interrupted() && kw_cli_link_should_retry(reply, deadline_ms));
    return reply;
}

static void receive_page(struct scanner *scanner, const struct kw_cli_key_scan *scan) {
    const redisReply *keys = kw_redis_reply_at(scanner->page, 1);
    bool more = has_more(scanner), complete = true;
    uint64_t before_us = receive_cpu_us(scanner->node);
    scanner->busy = false;
    for (size_t i = scanner->next; i < kw_redis_reply_len(keys) && complete; i++)
        complete = receive_key(scanner, scan, keys->element[i]);
    redisReply *page = complete && more ? kw_cli_node_pool_reply(scanner->node) : NULL;
    uint64_t after_us = receive_cpu_us(scanner->node);
    scanner->cpu_us = before_us > 0 && after_us > 0 ? after_us - before_us : UINT64_MAX;
    query_locked_keys(scanner, scan);
    if (scanner->busy || kw_redis_reply_is_error(page, "BUSY ")) {
        freeReplyObject(page);
        page = wait_for_script(scanner->node, scan->limit_ms > 0 ? 0 : BUSY_WAIT_MS);
        if (kw_redis_reply_text(page) != NULL) {
            freeReplyObject(page);
            return;
        }
    }
    freeReplyObject(scanner->page);
    scanner->page = page;
    scanner->next = 0;
    if (kw_redis_reply_is(scanner->page, REDIS_REPLY_ERROR)) {
        scanner->node->rejects_scan = true;
        (void)snprintf(scanner->node->error, sizeof(scanner->node->error), "%.127s", scanner->page->str);
    }
    scanner->done = kw_redis_reply_len(scanner->page) != 2 || (scan->max_keys > 0 && scanner->seen >= scan->max_keys);
    if (scanner->done) return;
    (void)snprintf(scanner->cursor, sizeof(scanner->cursor), "%s",
                   kw_redis_reply_string(kw_redis_reply_at(scanner->page, 0)));
}

/* ---- Scan loop */

/* Sleeps until the next round is due. Returns that time, limited so that a late scan catches up only briefly. */
static uint64_t throttle(uint64_t due_us) {
    uint64_t now_us = kw_clock_us(), limit_us = PAUSE_MAX_MS * 1000ULL;
    if (due_us > now_us + limit_us) due_us = now_us + limit_us;
    if (due_us > now_us) kw_process_pause_ms((unsigned)((due_us - now_us) / 1000));
    return due_us + limit_us < now_us ? now_us - limit_us : due_us;
}

/* Returns true if there are more keys. Sets `cpu_us` to the most that a node has spent. */
static bool run_round(struct scanner *scanners, unsigned count, const struct kw_cli_key_scan *scan, uint64_t *cpu_us) {
    bool more = false;
    uint64_t begun_us = kw_clock_us(), most_us = 0;
    for (unsigned i = 0; i < count; i++) {
        if (!scanners[i].done) send_page(&scanners[i], scan);
    }
    for (unsigned i = 0; i < count; i++) {
        if (scanners[i].done) continue;
        receive_page(&scanners[i], scan);
        more = more || !scanners[i].done;
        if (scanners[i].cpu_us > most_us) most_us = scanners[i].cpu_us;
    }
    uint64_t took_us = kw_clock_us() - begun_us;
    *cpu_us = most_us < took_us ? most_us : took_us;
    return more;
}

unsigned long long kw_cli_key_scan_run(struct kw_cli_node_pool *pool, const unsigned *nodes, unsigned count,
                                       const struct kw_cli_key_scan *scan) {
    KW_ASSERT(scan->share >= 1 && scan->share <= 100);
    KW_ASSERT(scan->query_count <= KW_CLI_KEY_SCAN_QUERIES_MAX && scan->on_key != NULL);
    struct scanner *scanners = kw_calloc(count + 1, sizeof(*scanners));
    uint64_t deadline_ms = scan->limit_ms > 0 ? kw_clock_ms() + scan->limit_ms : UINT64_MAX;
    uint64_t due_us = kw_clock_us(), cpu_us;
    unsigned long long seen = 0;
    for (unsigned i = 0; i < count; i++) {
        KW_ASSERT(nodes[i] < pool->count);
        scanners[i] = (struct scanner){.node = &pool->nodes[nodes[i]], .index = nodes[i], .cursor = "0"};
    }
    for (bool more = true; more && kw_clock_ms() < deadline_ms && !kw_cli_screen_interrupted();) {
        more = run_round(scanners, count, scan, &cpu_us);
        uint64_t received_us = kw_clock_us();
        seen = 0;
        for (unsigned i = 0; i < count; i++) seen += scanners[i].seen;
        if (scan->on_page != NULL) scan->on_page(scan->ctx, seen);
        cpu_us += (kw_clock_us() - received_us) / 2; /* an estimate for the commands that on_page has sent */
        if (more) due_us = throttle(due_us + cpu_us * 100 / scan->share);
    }
    for (unsigned i = 0; i < count; i++) freeReplyObject(scanners[i].page);
    kw_free(scanners);
    return seen;
}
