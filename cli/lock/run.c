/*
 * `keyway-cli lock run`: acquires a lock, runs a command while renewing the lease, and releases the lock.
 *
 * A lease never expires early, so it is counted from just before the last successful renewal was sent. The command is
 * killed when 90% of it has passed, which leaves a margin for clock drift and scheduling.
 */
#include "cli/lock/run.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/error.h"
#include "base/random.h"
#include "cli/lib/report.h"
#include "cli/lock/job.h"
#include "cluster/redis_reply.h"

enum { EXIT_NOT_ACQUIRED = 75, EXIT_LOST = 124, EXIT_FAILED = 125 };
enum { DAY_MS = 86400000, DEFAULT_LEASE_MS = 30000, RENEWALS = 6 /* per lease */, RETRY_MS = 100, NUMBER_SIZE = 24 };
enum { PATIENCE_LEASES = 2 }; /* a waiting request is resent after this many, in case its connection is dead */

static struct {
    unsigned lease_ms, grace_ms, wait_ms, hold_ms, skip_status;
    bool no_wait, has_wait, has_grace;
} request = {.lease_ms = DEFAULT_LEASE_MS, .skip_status = EXIT_NOT_ACQUIRED};

const struct kw_cli_option kw_cli_lock_run_options[] = {
    {"no-wait", NULL, "Skip the command if the lock is held", .flag = &request.no_wait},
    {"wait", "DURATION", "Skip the command if the lock is still held after this long (default: wait forever)",
     .flag = &request.has_wait, .duration_ms = &request.wait_ms, .max = DAY_MS},
    {"skip-status", "N", "Exit silently with this status if the command is skipped (default: 75, with a message)",
     .number = &request.skip_status, .max = UINT8_MAX},
    {"lease", "DURATION", "Free the lock this long after this host fails (default: 30s)",
     .duration_ms = &request.lease_ms, .min = 1000, .max = DAY_MS},
    {"grace", "DURATION", "Send SIGKILL this long after SIGTERM (default: a sixth of the lease)",
     .flag = &request.has_grace, .duration_ms = &request.grace_ms, .max = DAY_MS},
    {"hold", "DURATION", "Keep the lock for at least this long, even if the command ends sooner",
     .duration_ms = &request.hold_ms, .max = DAY_MS},
    {0},
};

struct claim {
    struct kw_cli_meta_link *link; /* borrowed */
    const char *name;
    char owner[128];
    long long token;
    uint64_t renewed_ms; /* when the last successful renewal was sent */
};

bool kw_cli_lock_run_check(struct kw_cli_context *cli) {
    if (!request.has_grace) request.grace_ms = request.lease_ms / RENEWALS;
    if (cli->arg_count < 2 || cli->literal_arg_count != cli->arg_count - 1 || cli->args[0][0] == '\0')
        kw_report_error("Pass a lock name, then --, then the command: `keyway-cli lock run NAME -- COMMAND`.");
    else if (request.no_wait && request.has_wait)
        kw_report_error("Pass either --wait or --no-wait, not both.");
    else if (request.grace_ms > request.lease_ms / 2)
        kw_report_error("--grace must be at most half of --lease, so that there is time to renew the lease.");
    else
        return true;
    return false;
}

/* Returns the integer in the reply and frees it. Returns 0 for nil, and -1 if the call failed. */
static long long take_number(redisReply *reply) {
    long long number = reply != NULL ? kw_redis_int(reply, 0) : -1;
    freeReplyObject(reply);
    return number;
}

/* Returns 1, 0 if the lock is lost, or -1 if the request failed. */
static long long renew(struct claim *claim, uint64_t lease_ms) {
    char lease[NUMBER_SIZE];
    uint64_t sent_ms = kw_cli_job_now_ms();
    (void)snprintf(lease, sizeof(lease), "%llu", (unsigned long long)lease_ms);
    long long held = take_number(kw_cli_meta_call(claim->link, KW_CLI_META_PLAIN, "LOCK", "RENEW", claim->name, "OWNER",
                                                  claim->owner, "PX", lease, NULL));
    if (held > 0) claim->renewed_ms = sent_ms;
    return held;
}

/* ---- Acquiring */

/*
 * Returns the token, 0 if the lock is held, or -1 if the request failed or is still waiting. A retry must pass the same
 * `id`, which also keeps its place in the queue.
 */
static long long try_acquire(struct claim *claim, unsigned wait_ms, const char *id) {
    char lease[NUMBER_SIZE], wait[NUMBER_SIZE];
    (void)snprintf(lease, sizeof(lease), "%u", request.lease_ms);
    (void)snprintf(wait, sizeof(wait), "%u", wait_ms);
    unsigned patience_ms = PATIENCE_LEASES * request.lease_ms;
    claim->link->block_ms = wait_ms < patience_ms ? wait_ms : patience_ms;
    redisReply *reply = kw_cli_meta_call(claim->link, KW_CLI_META_PLAIN, "LOCK", "ACQUIRE", claim->name, "OWNER",
                                         claim->owner, "PX", lease, "REQ", id, "WAIT", wait, NULL);
    claim->link->block_ms = 0;
    long long token = take_number(reply);
    /* The grant may be old by the time that it arrives, so the lease is counted from a renewal. */
    long long held = token > 0 ? renew(claim, request.lease_ms) : token;
    return held > 0 ? token : held;
}

static bool is_outage(const struct kw_cli_meta_link *link) {
    return link->code == KW_EUNREACHABLE || link->code == KW_ENOTLEADER || link->code == KW_EINDOUBT;
}

/* Returns like try_acquire. The first request must succeed, so that a wrong address does not mean waiting forever. */
static long long acquire(struct claim *claim) {
    char id[33];
    bool limited = request.has_wait || request.no_wait;
    uint64_t until_ms = limited ? kw_cli_job_now_ms() + request.wait_ms : UINT64_MAX;
    kw_random_hex(id, sizeof(id));
    long long token = try_acquire(claim, 0, id);
    if (token != 0) return token;
    for (uint64_t now_ms; token <= 0 && (now_ms = kw_cli_job_now_ms()) < until_ms;) {
        if (token < 0 && !is_outage(claim->link)) break;
        if (token == 0) kw_random_hex(id, sizeof(id));
        token = try_acquire(claim, until_ms - now_ms < DAY_MS ? (unsigned)(until_ms - now_ms) : DAY_MS, id);
    }
    return token;
}

/* ---- Running */

static uint64_t deadline_ms(const struct claim *claim) {
    return claim->renewed_ms + request.lease_ms - request.lease_ms / 10;
}

static bool start(const struct claim *claim, char *const argv[]) {
    char token[NUMBER_SIZE];
    (void)snprintf(token, sizeof(token), "%lld", claim->token);
    return setenv("KEYWAY_LOCK_TOKEN", token, 1) == 0 && setenv("KEYWAY_LOCK_NAME", claim->name, 1) == 0 &&
           setenv("KEYWAY_LOCK_OWNER", claim->owner, 1) == 0 &&
           kw_cli_job_start(argv, deadline_ms(claim), request.grace_ms);
}

/* Renews the lease until the job has ended. Returns the exit status. */
static int supervise(struct claim *claim) {
    int status;
    long long held = 1;
    unsigned interval_ms = request.lease_ms / RENEWALS;
    while (!kw_cli_job_wait(held > 0 ? claim->renewed_ms + interval_ms : kw_cli_job_now_ms() + RETRY_MS, &status)) {
        if (held != 0) held = renew(claim, request.lease_ms);
        if (held > 0) kw_cli_job_extend(deadline_ms(claim));
        if (held == 0) kw_cli_job_stop();
    }
    if (held == 0)
        kw_report_error("Lock '%s' was released by force or has expired, so the command was stopped.", claim->name);
    else if (kw_cli_job_was_stopped())
        kw_report_error("Lock '%s' could not be renewed in time, so the command was stopped.%s%s", claim->name,
                        held < 0 ? " Last error: " : "", held < 0 ? claim->link->error : "");
    else
        return status;
    return EXIT_LOST;
}

/* Releases the lock, or leaves it to expire at `hold_until_ms`. */
static void release(struct claim *claim, uint64_t hold_until_ms) {
    uint64_t now_ms = kw_cli_job_now_ms();
    long long result = now_ms < hold_until_ms
                           ? renew(claim, hold_until_ms - now_ms)
                           : take_number(kw_cli_meta_call(claim->link, KW_CLI_META_PLAIN, "LOCK", "RELEASE",
                                                          claim->name, "OWNER", claim->owner, "ALL", NULL));
    if (result < 0)
        kw_report_error("Warning: Cannot %s lock '%s', so it expires with its lease. Last error: %s",
                        now_ms < hold_until_ms ? "extend" : "release", claim->name, claim->link->error);
}

int kw_cli_lock_run(struct kw_cli_context *cli) {
    struct claim claim = {.link = cli->meta, .name = cli->args[0]};
    char host[65] = "", unique[17];
    (void)gethostname(host, sizeof(host) - 1);
    kw_random_hex(unique, sizeof(unique));
    (void)snprintf(claim.owner, sizeof(claim.owner), "%s:%d:%s", host, (int)getpid(), unique);

    claim.token = acquire(&claim);
    if (claim.token < 0) {
        (void)kw_cli_meta_failed(cli->meta, cli->command);
        return EXIT_FAILED;
    }
    if (claim.token == 0) {
        if (request.skip_status == EXIT_NOT_ACQUIRED)
            kw_report_error("Lock '%s' is held by another owner, so the command did not run.", claim.name);
        return (int)request.skip_status;
    }
    uint64_t hold_until_ms = claim.renewed_ms + request.hold_ms;
    /* An unresponsive server must leave time to try the others. */
    if (cli->meta->limit_ms > request.lease_ms / 3) cli->meta->limit_ms = request.lease_ms / 3;
    int status = EXIT_FAILED;
    if (start(&claim, cli->args + 1))
        status = supervise(&claim);
    else
        kw_report_error("Cannot start the command: %s.", strerror(errno));
    bool ran = status < EXIT_FAILED || status > KW_CLI_JOB_NOT_FOUND;
    cli->meta->limit_ms = cli->timeout_s * 1000;
    release(&claim, ran ? hold_until_ms : 0);
    return status;
}
