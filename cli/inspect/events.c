/*
 * `keyway-cli events`: prints the event history of the metadata service, oldest first. --follow polls for events after
 * the last ID that it has seen, so it misses none across a leader change or an outage of the service.
 */
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "base/error.h"
#include "cli/command/command.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/redis_reply.h"

enum { POLL_MS = 500, HISTORY_MAX = 5000, TYPE_WIDTH = 20 };

static struct {
    bool follow;
    unsigned count, shard;
    const char *type;
} request = {.count = 50};

static bool check_type(const char *value) {
    static const char *const groups[] = {"cluster", "host",     "shard", "node", "failover", "migration", "setting",
                                         "users",   "families", "proxy", "meta", "flush",    "failback",  "writes"};
    for (size_t i = 0; i < KW_ARRAY_LEN(groups); i++) {
        if (strcmp(value, groups[i]) == 0) return true;
    }
    return kw_report_error("Unknown event type '%s'. Run `keyway-cli events --help` to list the types.", value);
}

static const struct kw_cli_option options[] = {
    {"count", "N", "Show the last N matching events (default: 50)", .number = &request.count, .max = HISTORY_MAX},
    {"follow", NULL, "Keep printing new events until you press Ctrl-C", .flag = &request.follow},
    {"shard", "N", "Show only the events of this shard", .number = &request.shard, .min = 1, .max = INT_MAX},
    {"type", "TYPE",
     "Show only one type of event: cluster, host, shard, node, failover, migration, setting, users, families, "
     "proxy, meta, flush, failback or writes",
     .string = &request.type, .parse = check_type},
    {"json", NULL, "Print output as JSON, one line per event", .flag = &kw_cli.json},
    {0},
};

/* ---- Output */

static bool matches(const redisReply *event) {
    if (request.shard != 0 && kw_redis_reply_map_int(event, "shard", 0) != request.shard) return false;
    return request.type == NULL ||
           strncmp(kw_redis_reply_map_string(event, "type"), request.type, strlen(request.type)) == 0;
}

static void print_event(const redisReply *event, bool json) {
    long long time_ms = kw_redis_reply_map_int(event, "time_ms", 0);
    time_t seconds = (time_t)(time_ms / 1000);
    struct tm utc = {0};
    char date[32], timestamp[48];
    (void)gmtime_r(&seconds, &utc);
    (void)strftime(date, sizeof(date), "%Y-%m-%dT%H:%M:%S", &utc);
    (void)snprintf(timestamp, sizeof(timestamp), "%s.%03dZ", date, (int)(time_ms % 1000));
    if (json) {
        kw_cli_json_print(kw_cli_json_add(kw_cli_json_map(event), "{ss}", "time", timestamp));
        return;
    }
    bool warning = strcmp(kw_redis_reply_map_string(event, "severity"), "warning") == 0;
    struct kw_str line = {0};
    kw_cli_format_line(&line, "%s %c %-*s  %s", timestamp, warning ? '!' : ' ', TYPE_WIDTH,
                       kw_redis_reply_map_string(event, "type"), kw_redis_reply_map_string(event, "message"));
    kw_report_output(&line);
}

/* Prints the last `limit` events that match. Returns the number printed. */
static size_t print_events(const redisReply *events, size_t limit, bool json) {
    size_t left = 0;
    KW_REDIS_REPLY_FOREACH (event, events) left += matches(event);
    size_t printed = left < limit ? left : limit;
    KW_REDIS_REPLY_FOREACH (event, events) {
        if (matches(event) && left-- <= limit) print_event(event, json);
    }
    return printed;
}

/* ---- Following */

/* The newest event seen. A restore rewinds the IDs, so the time is needed to recognize it again. */
struct position {
    long long id, time_ms;
};

static struct position position_of(const redisReply *event) {
    return (struct position){kw_redis_reply_map_int(event, "id", 0), kw_redis_reply_map_int(event, "time_ms", 0)};
}

static struct position last_position(const redisReply *events) {
    return position_of(kw_redis_reply_at(events, kw_redis_reply_len(events) - 1));
}

/* Queries the leader, because a follower may be behind the events that were already printed. */
static const redisReply *fetch_after(struct kw_cli_meta_link *link, long long id) {
    const char *after = KW_CLI_NUMBER(id), *count = KW_CLI_NUMBER(HISTORY_MAX);
    return kw_cli_meta_call(link, KW_CLI_META_LEADER, "HISTORY", "AFTER", after, "COUNT", count, NULL);
}

/* Prints the events after `*last`, and advances it. Returns false if the service did not reply. */
static bool poll_events(const struct kw_cli_context *cli, struct position *last) {
    const redisReply *events = fetch_after(cli->meta, last->id > 0 ? last->id - 1 : 0);
    struct position first = position_of(kw_redis_reply_at(events, 0));
    bool rewound = events != NULL && first.id <= last->id && first.time_ms != last->time_ms;
    if (rewound) {
        events = fetch_after(cli->meta, 0);
    } else if (first.id > last->id + 1 && kw_redis_reply_len(events) == HISTORY_MAX) { /* repeats leave gaps too */
        kw_report_error("Warning: Missed %lld events, which the history no longer holds.", first.id - last->id - 1);
    }
    KW_REDIS_REPLY_FOREACH (event, events) {
        struct position at = position_of(event);
        if ((rewound ? at.time_ms > last->time_ms : at.id > last->id) && matches(event)) print_event(event, cli->json);
    }
    if (kw_redis_reply_len(events) > 0) *last = last_position(events);
    return events != NULL;
}

static int follow(const struct kw_cli_context *cli, struct position last) {
    bool connected = true;
    kw_cli_screen_catch_signals();
    for (kw_cli_screen_wait(POLL_MS); !kw_cli_screen_interrupted(); kw_cli_screen_wait(POLL_MS)) {
        bool replied = poll_events(cli, &last);
        if (connected && !replied && !kw_cli_screen_interrupted())
            kw_report_error("Cannot read new events: %s. Retrying until you press Ctrl-C.", cli->meta->error);
        connected = replied;
    }
    return KW_EXIT_OK;
}

/* ---- Command */

/* The history matters most during an outage, so any node's copy will do if there is no leader. */
static const redisReply *fetch_history(struct kw_cli_meta_link *link) {
    bool filtered = request.shard != 0 || request.type != NULL;
    const char *count = KW_CLI_NUMBER(filtered ? HISTORY_MAX : request.count + 1);
    const redisReply *events = kw_cli_meta_call(link, KW_CLI_META_LEADER, "HISTORY", "COUNT", count, NULL);
    if (events != NULL || link->code == KW_EPROTOCOL || link->code == KW_EINVALID) return events;
    events = kw_cli_meta_call(link, KW_CLI_META_ANY, "HISTORY", "COUNT", count, NULL);
    if (events != NULL)
        kw_report_error("Warning: The metadata leader is unreachable, so the latest events may be missing.");
    return events;
}

static int run(struct kw_cli_context *cli) {
    const redisReply *events = fetch_history(cli->meta);
    if (events == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    struct position last = last_position(events);
    size_t printed = print_events(events, request.count, cli->json);
    if (request.follow) return follow(cli, last);
    if (printed == 0 && !cli->json) (void)puts("No events.");
    return KW_EXIT_OK;
}

const struct kw_cli_command kw_cli_events_command = {
    .name = "events",
    .run = run,
    .options = options,
    .needs = KW_CLI_META,
};
