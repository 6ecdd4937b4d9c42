/* The words for what `keyway-cli doctor` finds, and its output. A fault is one sentence, however many have it. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/doctor.h"
#include "cli/json.h"
#include "cli/paragraph.h"

enum { NAMED_MAX = 4 }; /* subjects that a sentence names; the others are counted */

static const struct words {
    const char *code, *one, *several, *why;
} words[KW_FAULTS] = {
    [KW_FAULT_METADATA] = {"metadata", "", "", "Without a majority of its nodes nobody replaces a dead primary."},
    [KW_FAULT_NO_OWNER] = {"slots-without-owner", "has no owner", "have no owner",
                           "Commands on keys there are answered -CLUSTERDOWN, and perhaps all others, too."},
    [KW_FAULT_NO_ANSWER] = {"no-answer", "does not answer", "do not answer",
                            "Start it. As long as it is gone its shard has a copy of the data less, or none."},
    [KW_FAULT_NO_REPLICA] = {"no-replica", "has no replica", "have no replica",
                             "Nobody takes over when it dies: its part of the keys is down, or lost."},
    [KW_FAULT_NOT_SAVED] = {"not-saved", "writes nothing to its disk", "write nothing to their disks",
                            "After a restart the keys are gone, and a primary that starts empty empties its replicas. "
                            "Right for a cache only."},
    [KW_FAULT_SAVE_FAILED] = {"save-failed", "could not write to its disk", "could not write to their disks",
                              "Until that works again the node may refuse all writes. The disk is full, or the "
                              "machine gave no memory for the fork (vm.overcommit_memory should be 1)."},
    [KW_FAULT_NO_LINK] = {"replica-cut-off", "has no link to its primary", "have no link to their primaries",
                          "What is written now would be lost with the primary. The replica's log says why, often "
                          "`masterauth`."},
    [KW_FAULT_COPYING] = {"replica-copying", "still copies the data of its primary",
                          "still copy the data of their primaries", "It cannot take over before that is done. Wait."},
    [KW_FAULT_BEHIND] = {"replica-behind", "is far behind its primary", "are far behind their primaries",
                         "What is missing there would be lost with the primary. See the replica's processor, disk and "
                         "network."},
    [KW_FAULT_OPEN_SLOT] = {"slot-open", "is half moved, and nothing moves it",
                            "are half moved, and nothing moves them",
                            "Some of their keys are at one shard, some at another; commands with several keys fail."},
    [KW_FAULT_FULL] = {"memory-full", "is nearly full", "are nearly full",
                       "At its maxmemory a node refuses writes (-OOM), or evicts keys. Give it more, or add a shard: "
                       "`keyway-cli shard add`."},
    [KW_FAULT_MACHINE_FULL] = {"machine-full", "has hardly any memory left", "have hardly any memory left",
                               "The kernel ends the process that takes the last of it, or swaps, which is as bad."},
    [KW_FAULT_EVICTS_WORK] =
        {"evicts-work", "may evict queues, locks or limits", "may evict queues, locks or limits",
         "When memory is full jobs vanish unseen, and a lock is given to a second owner. Keep such "
         "keys where nothing is evicted."},
    [KW_FAULT_CLIENTS] = {"clients-full", "has hardly any connection left", "have hardly any connections left",
                          "New connections will be refused, those of proxies and replicas, too."},
    [KW_FAULT_CLOCK] = {"clock", "has another time than the others", "have another time than the others",
                        "After a failover or a move keys expire too early or too late. See to NTP there: `chronyc "
                        "tracking`."},
    [KW_FAULT_SAME_MACHINE] = {"same-machine", "has all its replicas on its own machine",
                               "have all their replicas on their own machines",
                               "The shard is gone with that machine. Put a replica on another one."},
    [KW_FAULT_EVICTS] = {"evicts", "may evict keys", "may evict keys",
                         "Right for a cache. Queues, locks and counters of limiters would go, too."},
    [KW_FAULT_NO_LIMIT] = {"no-maxmemory", "has no maxmemory", "have no maxmemory",
                           "It grows until the kernel ends it. With a limit it refuses writes, and goes on serving "
                           "reads."},
    [KW_FAULT_UNEVEN_SLOTS] = {"uneven-slots", "has far more slots than others", "have far more slots than others",
                               "It is busy and full before the others are."},
    [KW_FAULT_UNEVEN_KEYS] = {"uneven-keys", "has far more keys than others", "have far more keys than others",
                              "Hash tags put keys into one slot, and a slot cannot be divided. See which."},
    [KW_FAULT_UNEVEN_MEMORY] = {"uneven-memory", "holds far more data than others", "hold far more data than others",
                                "Large keys, or hash tags that put many into one slot. See which."},
    [KW_FAULT_BIG_KEY] = {"big-key", "is a very large key", "are very large keys",
                          "While it is read whole, deleted or moved its shard stands still for all others."},
    [KW_FAULT_LIMITER] = {"limiter-without-ttl", "looks like a counter of a limiter, and has no TTL",
                          "look like counters of a limiter, and have no TTL",
                          "Who has reached the limit stays locked out for ever. Often INCR ran and EXPIRE did not: let "
                          "one script do both, or a function of the library (`keyway-cli library list`)."},
    [KW_FAULT_LOCK] = {"lock-without-ttl", "looks like a lock, and has no TTL", "look like locks, and have no TTL",
                       "If its holder died nobody ever gets it. Take locks with SET NX PX, or LOCK ACQUIRE."},
    [KW_FAULT_SERVER_VERSION] = {"server-version", "runs an older server than others",
                                 "run an older server than others",
                                 "It cannot copy a newer primary's data, nor run its commands. Upgrade replicas first, "
                                 "then `keyway-cli failover` and the rest."},
    [KW_FAULT_PROXY_VERSION] = {"proxy-version", "is a proxy of another version than this keyway-cli (" KW_VERSION ")",
                                "are proxies of another version than this keyway-cli (" KW_VERSION ")",
                                "Fine during an upgrade. Afterwards clients get different answers from each."},
    [KW_FAULT_FORK] = {"slow-fork", "stood still to fork", "stood still to fork",
                       "That happens at each save and each new replica. Smaller shards fork faster; so does a kernel "
                       "without transparent huge pages."},
    [KW_FAULT_HUGE_PAGES] = {"huge-pages", "uses transparent huge pages", "use transparent huge pages",
                             "They make it stand still after each fork, and take more memory."},
};

/* ---- collecting */

static void add(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, const char *subject, const char *detail,
                struct kw_str *command) {
    if (doctor->count == doctor->room) {
        doctor->room = doctor->room * 2 + 16;
        doctor->list = kw_realloc(doctor->list, doctor->room * sizeof(*doctor->list));
    }
    doctor->list[doctor->count++] = (struct kw_cli_finding){
        .fault = fault,
        .subject = kw_strdup(subject),
        .detail = kw_strdup(detail != NULL ? detail : ""),
        .command = kw_strdup(command->len > 0 ? command->data : ""),
    };
    kw_str_deinit(command);
}

static void append_args(struct kw_str *out, const char *fmt, va_list args) {
    char text[512];
    (void)vsnprintf(text, sizeof(text), fmt, args);
    kw_str_append_text(out, text);
}

void kw_cli_doctor_add(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, const char *subject, const char *detail,
                       const char *command, ...) {
    struct kw_str text = {0};
    va_list args;
    va_start(args, command);
    if (command != NULL) append_args(&text, command, args);
    va_end(args);
    add(doctor, fault, subject, detail, &text);
}

void kw_cli_doctor_add_node(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, unsigned node, const char *detail,
                            const char *command, ...) {
    const struct kw_topo_node *at = doctor->fleet.nodes[node].at;
    struct kw_str text = {0};
    va_list args;
    va_start(args, command);
    if (command != NULL) kw_str_printf(&text, "redis-cli -h %s -p %u ", at->host, at->port);
    if (command != NULL) append_args(&text, command, args);
    va_end(args);
    add(doctor, fault, at->addr, detail, &text);
}

void kw_cli_doctor_unseen(struct kw_cli_doctor *doctor, const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    append_args(&doctor->unseen, fmt, args);
    va_end(args);
    kw_str_append_text(&doctor->unseen, "\n");
}

/* ---- going through the faults */

static int by_subject(const void *a, const void *b) {
    const struct kw_cli_finding *one = a, *other = b;
    return strverscmp(one->subject, other->subject);
}

void kw_cli_doctor_sort(struct kw_cli_doctor *doctor) {
    if (doctor->count > 0) qsort(doctor->list, doctor->count, sizeof(*doctor->list), by_subject);
}

struct group {
    const struct kw_cli_finding *first; /* NULL: nothing has the fault */
    size_t count;
    struct kw_str text; /* own: the sentence */
};

/* Texts of the metadata service are sentences of their own already, and stand alone. */
static void group_make(struct group *group, const struct kw_cli_doctor *doctor, enum kw_cli_fault fault, size_t *at) {
    *group = (struct group){0};
    for (; *at < doctor->count; (*at)++) {
        const struct kw_cli_finding *finding = &doctor->list[*at];
        if (finding->fault != fault) continue;
        if (group->first == NULL) group->first = finding;
        if (group->count++ >= NAMED_MAX) continue;
        if (group->count > 1) kw_str_append_text(&group->text, ", ");
        kw_str_append_text(&group->text, finding->subject);
        if (finding->detail[0] != '\0') kw_str_printf(&group->text, " (%s)", finding->detail);
        if (words[fault].one[0] != '\0') continue;
        (*at)++;
        return;
    }
    if (group->count > NAMED_MAX) kw_str_printf(&group->text, " and %zu more", group->count - NAMED_MAX);
    if (group->count > 0)
        kw_str_printf(&group->text, " %s", group->count > 1 ? words[fault].several : words[fault].one);
}

static void faults_each(const struct kw_cli_doctor *doctor, void *ctx,
                        void (*see)(void *ctx, enum kw_cli_fault fault, const struct group *group)) {
    for (enum kw_cli_fault fault = 0; fault < KW_FAULTS; fault++) {
        struct group group;
        for (size_t at = 0; at < doctor->count; kw_str_deinit(&group.text)) {
            group_make(&group, doctor, fault, &at);
            if (group.first != NULL) see(ctx, fault, &group);
        }
    }
}

static bool is_grave(enum kw_cli_fault fault) {
    return fault < KW_FAULT_SAME_MACHINE;
}

struct counts {
    unsigned grave, advice;
};

static void count_see(void *ctx, enum kw_cli_fault fault, const struct group *group) {
    struct counts *counts = ctx;
    (void)group;
    if (is_grave(fault))
        counts->grave++;
    else
        counts->advice++;
}

unsigned kw_cli_doctor_grave(const struct kw_cli_doctor *doctor) {
    struct counts counts = {0};
    faults_each(doctor, &counts, count_see);
    return counts.grave;
}

/* ---- for people */

struct page {
    struct kw_str *out;
    unsigned width;
};

static void fault_print(void *ctx, enum kw_cli_fault fault, const struct group *group) {
    const struct page *page = ctx;
    const char *why = words[fault].why, *command = group->first->command;
    kw_str_append_text(page->out, "\n");
    kw_cli_paragraph_print(page->out, is_grave(fault) ? "  ! " : "  - ", group->text.data, group->text.len,
                           page->width);
    kw_cli_paragraph_print(page->out, "    ", why, strlen(why), page->width);
    if (command[0] == '\0') return;
    kw_str_printf(page->out, "      %s", command);
    if (group->count > 1 && strncmp(command, "redis-cli", 9) == 0)
        kw_str_printf(page->out, "   # and at the other%s", group->count > 2 ? "s" : "");
    kw_str_append_text(page->out, "\n");
}

static void unseen_print(const struct kw_cli_doctor *doctor, const struct page *page) {
    const char *at = doctor->unseen.len > 0 ? doctor->unseen.data : "";
    if (*at != '\0') kw_str_append_text(page->out, "\nNot looked at:\n");
    for (size_t len; *at != '\0'; at += len + 1) {
        len = strcspn(at, "\n");
        kw_cli_paragraph_print(page->out, "  ? ", at, len, page->width);
    }
}

static void amount_put(struct kw_str *out, unsigned long long count, const char *what) {
    kw_str_printf(out, "%llu %s%s", count, what, count == 1 ? "" : "s");
}

void kw_cli_doctor_print(const struct kw_cli_doctor *doctor, unsigned width, struct kw_str *out) {
    struct counts counts = {0};
    struct page page = {out, width};
    faults_each(doctor, &counts, count_see);
    if (counts.grave == 0) kw_str_append_text(out, "Nothing has to be mended");
    if (counts.grave > 0) amount_put(out, counts.grave, "fault");
    if (counts.advice > 0) kw_str_append_text(out, counts.grave > 0 ? ", and " : "; ");
    if (counts.advice > 0) kw_str_printf(out, "%u to consider", counts.advice);
    kw_str_append_text(out, ". Looked at ");
    amount_put(out, doctor->fleet.shard_count, "shard");
    kw_str_append_text(out, ", ");
    amount_put(out, doctor->fleet.count, "node");
    if (doctor->fleet.meta != NULL) {
        kw_str_append_text(out, ", ");
        kw_str_printf(out, "%u %s", doctor->proxies, doctor->proxies == 1 ? "proxy" : "proxies");
    }
    kw_str_printf(out, ", and %llu of ", doctor->sampled);
    amount_put(out, doctor->keys, "key");
    kw_str_append_text(out, ".\n");
    faults_each(doctor, &page, fault_print);
    unseen_print(doctor, &page);
}

/* ---- for programs */

static void field(struct kw_str *out, const char *name, const char *text) {
    kw_str_printf(out, ", \"%s\": ", name);
    kw_cli_json_text(out, text);
}

struct json {
    const struct kw_cli_doctor *doctor;
    struct kw_str *out;
    unsigned count;
};

static void fault_json(void *ctx, enum kw_cli_fault fault, const struct group *group) {
    struct json *json = ctx;
    const char *separator = "";
    kw_str_printf(json->out, "%s{\"code\": \"%s\", \"level\": \"%s\"", json->count++ > 0 ? ", " : "", words[fault].code,
                  is_grave(fault) ? "fault" : "advice");
    field(json->out, "text", group->text.data);
    field(json->out, "why", words[fault].why);
    kw_str_append_text(json->out, ", \"where\": [");
    for (const struct kw_cli_finding *at = group->first; at < json->doctor->list + json->doctor->count; at++) {
        if (at->fault != fault || (words[fault].one[0] == '\0' && at != group->first)) continue;
        kw_str_printf(json->out, "%s{\"subject\": ", separator);
        kw_cli_json_text(json->out, at->subject);
        field(json->out, "detail", at->detail);
        field(json->out, "command", at->command);
        kw_str_append_text(json->out, "}");
        separator = ", ";
    }
    kw_str_append_text(json->out, "]}");
}

void kw_cli_doctor_json(const struct kw_cli_doctor *doctor, struct kw_str *out) {
    struct json json = {.doctor = doctor, .out = out};
    const char *separator = "";
    kw_str_printf(
        out, "{\"faults\": %u, \"shards\": %u, \"nodes\": %u, \"keys\": %llu, \"sampled\": %llu, \"findings\": [",
        kw_cli_doctor_grave(doctor), doctor->fleet.shard_count, doctor->fleet.count, doctor->keys, doctor->sampled);
    faults_each(doctor, &json, fault_json);
    kw_str_append_text(out, "], \"not_looked_at\": [");
    struct kw_str line = {0};
    for (const char *at = doctor->unseen.len > 0 ? doctor->unseen.data : ""; *at != '\0'; at += line.len + 1) {
        kw_str_clear(&line);
        kw_str_append(&line, at, strcspn(at, "\n"));
        kw_str_append_text(out, separator);
        kw_cli_json_text(out, line.data);
        separator = ", ";
    }
    kw_str_deinit(&line);
    kw_str_append_text(out, "]}\n");
}
