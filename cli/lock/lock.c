/*
 * `keyway-cli lock`: runs a command under a lock, and lists, inspects, watches and releases the locks in the metadata
 * service.
 *
 * `run` renews the lease while the command runs. A lease never expires early, so it is counted from just before the
 * last successful renewal was sent. The command is killed when 90% of it has passed, which leaves a margin for clock
 * drift and scheduling.
 *
 * Every action reads from the leader. `release` first reads the current holders and then releases each by name, so an
 * owner that acquires the lock in between keeps it.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/error.h"
#include "base/random.h"
#include "cli/command/command.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cli/lock/watchdog.h"
#include "cluster/redis_reply.h"

/* ---- run */

enum { EXIT_NOT_ACQUIRED = 75, EXIT_LOST = 124, EXIT_FAILED = 125 };
enum { DAY_MS = 86400000, DEFAULT_LEASE_MS = 30000, RENEWALS = 6 /* per lease */, RETRY_MS = 100, NUMBER_SIZE = 24 };
enum { PATIENCE_LEASES = 2 }; /* a waiting request is resent after this many, in case its connection is dead */

static struct {
    unsigned lease_ms, grace_ms, wait_ms, hold_ms, skip_status;
    bool no_wait, has_wait, has_grace;
} request = {.lease_ms = DEFAULT_LEASE_MS, .skip_status = EXIT_NOT_ACQUIRED};

static const struct kw_cli_option run_options[] = {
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

/* Returns false after reporting a usage error. */
static bool check_run(struct kw_cli_context *cli) {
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

/* Returns the integer in the reply, 0 for nil, or -1 if the call failed. */
static long long number_of(const redisReply *reply) {
    return reply != NULL ? kw_redis_reply_int(reply, 0) : -1;
}

/* Returns 1, 0 if the lock is lost, or -1 if the request failed. */
static long long renew(struct claim *claim, uint64_t lease_ms) {
    KW_ASSERT(lease_ms > 0);
    char lease[NUMBER_SIZE];
    uint64_t sent_ms = kw_cli_watchdog_now_ms();
    (void)snprintf(lease, sizeof(lease), "%llu", (unsigned long long)lease_ms);
    long long held = number_of(kw_cli_meta_call(claim->link, KW_CLI_META_PLAIN, "LOCK", "RENEW", claim->name, "OWNER",
                                                claim->owner, "PX", lease, NULL));
    if (held > 0) claim->renewed_ms = sent_ms;
    return held;
}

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
    const redisReply *reply = kw_cli_meta_call(claim->link, KW_CLI_META_PLAIN, "LOCK", "ACQUIRE", claim->name, "OWNER",
                                               claim->owner, "PX", lease, "REQ", id, "WAIT", wait, NULL);
    claim->link->block_ms = 0;
    long long token = number_of(reply);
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
    uint64_t until_ms = limited ? kw_cli_watchdog_now_ms() + request.wait_ms : UINT64_MAX;
    kw_random_hex(id, sizeof(id));
    long long token = try_acquire(claim, 0, id);
    if (token != 0) return token;
    for (uint64_t now_ms; token <= 0 && (now_ms = kw_cli_watchdog_now_ms()) < until_ms;) {
        if (token < 0 && !is_outage(claim->link)) break;
        if (token == 0) kw_random_hex(id, sizeof(id));
        token = try_acquire(claim, until_ms - now_ms < DAY_MS ? (unsigned)(until_ms - now_ms) : DAY_MS, id);
    }
    return token;
}

static uint64_t deadline_ms(const struct claim *claim) {
    return claim->renewed_ms + request.lease_ms - request.lease_ms / 10;
}

static bool start(const struct claim *claim, char *const argv[]) {
    KW_ASSERT(claim->token > 0);
    char token[NUMBER_SIZE];
    (void)snprintf(token, sizeof(token), "%lld", claim->token);
    return setenv("KEYWAY_LOCK_TOKEN", token, 1) == 0 && setenv("KEYWAY_LOCK_NAME", claim->name, 1) == 0 &&
           setenv("KEYWAY_LOCK_OWNER", claim->owner, 1) == 0 &&
           kw_cli_watchdog_start_job(argv, deadline_ms(claim), request.grace_ms);
}

/* Renews the lease until the job has ended. Returns the exit status. */
static int supervise(struct claim *claim) {
    int status;
    long long held = 1;
    unsigned interval_ms = request.lease_ms / RENEWALS;
    while (!kw_cli_watchdog_wait_job(held > 0 ? claim->renewed_ms + interval_ms : kw_cli_watchdog_now_ms() + RETRY_MS,
                                     &status)) {
        if (held != 0) held = renew(claim, request.lease_ms);
        if (held > 0) kw_cli_watchdog_extend(deadline_ms(claim));
        if (held == 0) kw_cli_watchdog_stop_job();
    }
    if (held == 0)
        kw_report_error("Lock '%s' was released by force or has expired, so the command was stopped.", claim->name);
    else if (kw_cli_watchdog_has_fired())
        kw_report_error("Lock '%s' could not be renewed in time, so the command was stopped.%s%s", claim->name,
                        held < 0 ? " Last error: " : "", held < 0 ? claim->link->error : "");
    else
        return status;
    return EXIT_LOST;
}

/* Releases the lock, or leaves it to expire at `hold_until_ms`. */
static void release_claim(struct claim *claim, uint64_t hold_until_ms) {
    uint64_t now_ms = kw_cli_watchdog_now_ms();
    long long result = now_ms < hold_until_ms
                           ? renew(claim, hold_until_ms - now_ms)
                           : number_of(kw_cli_meta_call(claim->link, KW_CLI_META_PLAIN, "LOCK", "RELEASE", claim->name,
                                                        "OWNER", claim->owner, "ALL", NULL));
    if (result < 0)
        kw_report_error("Warning: Cannot %s lock '%s', so it expires with its lease. Last error: %s",
                        now_ms < hold_until_ms ? "extend" : "release", claim->name, claim->link->error);
}

/* Returns the exit status of the command, or one of those in the help. */
static int run(struct kw_cli_context *cli) {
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
    bool ran = status < EXIT_FAILED || status > KW_CLI_WATCHDOG_NOT_FOUND;
    cli->meta->limit_ms = cli->timeout_s * 1000;
    release_claim(&claim, ran ? hold_until_ms : 0);
    return status;
}

/* ---- list */

enum { WATCH_MS = 200 };
enum { ON_LIST = 1, ON_INFO = 2, ON_RELEASE = 4, ON_WATCH = 8 };

static const char *only_owner;

static const struct kw_cli_option options[] = {
    KW_CLI_JSON_OPTION(ON_LIST | ON_INFO),
    {"owner", "OWNER", "Release only this owner's hold on the lock, or remove it from the queue", .string = &only_owner,
     .actions = ON_RELEASE},
    {0},
};

static const redisReply *fetch_info(const struct kw_cli_context *cli) {
    return kw_cli_meta_call(cli->meta, KW_CLI_META_PLAIN, "LOCK", "INFO", cli->args[0], NULL);
}

static const char *const list_fields[] = {"name", "kind", "holders", "waiters", "owner"}; /* in LOCK LIST order */

static void list_row(struct kw_cli_table *table, const redisReply *row) {
    kw_cli_table_text(table, kw_redis_reply_string(kw_redis_reply_at(row, 0)));
    kw_cli_table_text(table, kw_redis_reply_string(kw_redis_reply_at(row, 1)));
    kw_cli_table_text(table, kw_redis_reply_string(kw_redis_reply_at(row, 4)));
    kw_cli_table_number(table, kw_redis_reply_int(kw_redis_reply_at(row, 2), 0));
    kw_cli_table_number(table, kw_redis_reply_int(kw_redis_reply_at(row, 3), 0));
}

/* Each lock has its own line. */
static void list_row_json(struct kw_str *out, const redisReply *row) {
    json_t *object = json_object();
    for (size_t i = 0; i < KW_ARRAY_LEN(list_fields) && i < kw_redis_reply_len(row); i++)
        json_object_set_new(object, list_fields[i], kw_cli_json_value(row->element[i]));
    kw_str_append_text(out, out->len > 0 ? ",\n " : "[");
    kw_cli_json_append(out, object);
}

/* Reads all pages of LOCK LIST into `table`, or as JSON into `out`. Returns false if a request fails. */
static bool list_read(struct kw_cli_context *cli, struct kw_cli_table *table, struct kw_str *out) {
    char cursor[24] = "0";
    do {
        const redisReply *reply =
            kw_cli_meta_call(cli->meta, KW_CLI_META_PLAIN, "LOCK", "LIST", cursor, "COUNT", "1000", NULL);
        if (reply == NULL) return false;
        KW_REDIS_REPLY_FOREACH (row, kw_redis_reply_at(reply, 1)) {
            if (cli->json)
                list_row_json(out, row);
            else
                list_row(table, row);
        }
        (void)snprintf(cursor, sizeof(cursor), "%s", kw_redis_reply_string(kw_redis_reply_at(reply, 0)));
    } while (cursor[0] != '\0' && strcmp(cursor, "0") != 0);
    return true;
}

static int list(struct kw_cli_context *cli) {
    struct kw_cli_table table = {.titles = {"LOCK", "KIND", "HELD BY", ">HOLDERS", ">WAITING"}};
    struct kw_str out = {0};
    bool ok = list_read(cli, &table, &out);
    if (cli->json)
        kw_str_append_text(&out, out.len > 0 ? "]\n" : "[]\n");
    else if (table.cells == 0)
        kw_str_append_text(&out, "There are no locks.\n");
    else
        kw_cli_table_print(&table, kw_cli_screen_width(), &out);
    if (ok) kw_report_output(&out);
    kw_str_deinit(&out);
    return ok ? KW_EXIT_OK : kw_cli_meta_failed(cli->meta, cli->command);
}

/* ---- info */

/* Adds a cell with a duration, or "-" if there is none. */
static void cell_ms(struct kw_cli_table *table, long long ms) {
    if (ms <= 0)
        kw_cli_table_text(table, "");
    else if (ms < 10000)
        kw_cli_table_format(table, "%lldms", ms);
    else
        kw_cli_table_format(table, "%llds", ms / 1000);
}

static void info_rows(struct kw_cli_table *table, const redisReply *claims) {
    KW_REDIS_REPLY_FOREACH (claim, claims) {
        long long token = kw_redis_reply_map_int(claim, "token", 0),
                  session = kw_redis_reply_map_int(claim, "session", 0);
        kw_cli_table_text(table, kw_redis_reply_map_string(claim, "owner"));
        kw_cli_table_format(table, token > 0 ? "%lld" : "waits", token);
        cell_ms(table, kw_redis_reply_map_int(claim, "ttl_ms", 0));
        kw_cli_table_number(table, kw_redis_reply_map_int(claim, "times", 0));
        kw_cli_table_format(table, session > 0 ? "%lld" : "-", session);
    }
}

static void info_print(const redisReply *lock) {
    struct kw_cli_table table = {.titles = {"OWNER", ">TOKEN", ">LEASE", ">COUNT", ">SESSION"}};
    info_rows(&table, kw_redis_reply_map_get(lock, "held_by"));
    info_rows(&table, kw_redis_reply_map_get(lock, "queue"));
    long long holders = kw_redis_reply_map_int(lock, "holders", 0);
    (void)printf("%s: %lld holder%s, %lld waiting\n\n", kw_redis_reply_map_string(lock, "kind"), holders,
                 KW_CLI_PLURAL(holders), kw_redis_reply_map_int(lock, "waiters", 0));
    kw_cli_table_output(&table, kw_cli_screen_width());
}

static json_t *info_json(const redisReply *lock) {
    return json_pack("{so sI sI so so}", "kind", kw_json_text(kw_redis_reply_map_string(lock, "kind")), "holders",
                     kw_redis_reply_map_int(lock, "holders", 0), "waiters", kw_redis_reply_map_int(lock, "waiters", 0),
                     "held_by", kw_cli_json_maps(kw_redis_reply_map_get(lock, "held_by")), "queue",
                     kw_cli_json_maps(kw_redis_reply_map_get(lock, "queue")));
}

static int info(struct kw_cli_context *cli) {
    const redisReply *lock = fetch_info(cli);
    if (lock == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    if (cli->json)
        kw_cli_json_print(lock->type == REDIS_REPLY_NIL ? json_null() : info_json(lock));
    else if (lock->type == REDIS_REPLY_NIL)
        (void)puts("The lock is free and has no waiters.");
    else
        info_print(lock);
    return KW_EXIT_OK;
}

/* ---- release */

/* Releases all of an owner's claims on the lock. Returns false if the request fails. */
static bool release_owner(struct kw_cli_meta_link *link, const char *name, const char *owner, size_t owner_len) {
    const char *argv[] = {"LOCK", "RELEASE", name, "OWNER", owner, "ALL"};
    const size_t lens[] = {4, 7, strlen(name), 5, owner_len, 3};
    if (!kw_cli_change("release lock '%s' for owner '%s'", name, owner)) return true;
    if (kw_cli_meta_call_argv(link, KW_CLI_META_PLAIN, argv, lens, KW_ARRAY_LEN(argv)) == NULL) return false;
    kw_report_progress("Released lock '%s' for owner '%s'.", KW_CLI_PRINTABLE(name), KW_CLI_PRINTABLE(owner));
    return true;
}

/* Returns the number of claims released, or -1 if a request fails. */
static int release_listed(struct kw_cli_context *cli, const redisReply *claims) {
    int count = 0;
    KW_REDIS_REPLY_FOREACH (claim, claims) {
        const redisReply *owner = kw_redis_reply_map_get(claim, "owner");
        if (owner == NULL || (only_owner != NULL && strcmp(kw_redis_reply_string(owner), only_owner) != 0)) continue;
        if (!release_owner(cli->meta, cli->args[0], owner->str, owner->len)) return -1;
        count++;
    }
    return count;
}

static int release(struct kw_cli_context *cli) {
    redisReply *lock = kw_cli_meta_keep(cli->meta, fetch_info(cli));
    if (lock == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    int count = release_listed(cli, kw_redis_reply_map_get(lock, "held_by"));
    /* Remove a waiter only if --owner names it. Otherwise the next waiter should get the lock. */
    if (count == 0 && only_owner != NULL) count = release_listed(cli, kw_redis_reply_map_get(lock, "queue"));
    freeReplyObject(lock);
    if (count < 0) return kw_cli_meta_failed(cli->meta, cli->command);
    if (count > 0) return KW_EXIT_OK;
    kw_report_error(only_owner != NULL ? "Lock '%s' has no holder or waiter with owner '%s'."
                                       : "Lock '%s' is not held.",
                    cli->args[0], only_owner);
    return KW_EXIT_FAILED;
}

/* ---- watch */

static void state_line(const redisReply *lock, struct kw_str *out) {
    const redisReply *held = kw_redis_reply_map_get(lock, "held_by"), *first = kw_redis_reply_at(held, 0);
    long long holders = kw_redis_reply_map_int(lock, "holders", 0),
              waiters = kw_redis_reply_map_int(lock, "waiters", 0);
    if (first == NULL)
        kw_str_append_text(out, "free");
    else
        kw_str_printf(out, "held by %s, token %lld", KW_CLI_PRINTABLE(kw_redis_reply_map_string(first, "owner")),
                      kw_redis_reply_map_int(first, "token", 0));
    if (holders > 1) kw_str_printf(out, ", and %lld more", holders - 1);
    if (waiters > 0) kw_str_printf(out, "; %lld waiting", waiters);
}

/* Prints a line for each change of state until interrupted. A failed request is shown as the state "unknown". */
static int watch(struct kw_cli_context *cli) {
    struct kw_str last = {0};
    while (ferror(stdout) == 0) {
        struct kw_str line = {0};
        char now[16];
        const redisReply *lock = fetch_info(cli);
        if (lock == NULL)
            kw_str_printf(&line, "unknown: %s", cli->meta->error);
        else
            state_line(lock, &line);
        (void)strftime(now, sizeof(now), "%H:%M:%S", localtime_r(&(time_t){time(NULL)}, &(struct tm){0}));
        if (last.data == NULL || strcmp(last.data, line.data) != 0) kw_report_progress("%s %s", now, line.data);
        kw_str_deinit(&last);
        last = line;
        kw_process_pause_ms(WATCH_MS);
    }
    kw_str_deinit(&last);
    return KW_EXIT_OK;
}

static const struct kw_cli_command actions[] = {
    {"run", run, .options = run_options, .check = check_run, .needs = KW_CLI_META, .max_args = KW_CLI_ANY_ARGS},
    {"list", list, ON_LIST, .synopsis = ""},
    {"info", info, ON_INFO, .min_args = 1, .max_args = 1, .synopsis = "NAME"},
    {"release", release, ON_RELEASE, .min_args = 1, .max_args = 1, .synopsis = "NAME",
     .interrupted = "The lock may have passed to its next waiter. Run `keyway-cli lock info` before you repeat the "
                    "command, because it would take the lock from that owner too."},
    {"watch", watch, ON_WATCH, .min_args = 1, .max_args = 1, .synopsis = "NAME"},
    {0},
};

const struct kw_cli_command kw_cli_lock_command = {
    .name = "lock",
    .options = options,
    .needs = KW_CLI_META,
    .actions = actions,
};
