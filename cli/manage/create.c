/*
 * `keyway-cli create`: makes a cluster of new, empty Redis nodes, and attaches it. Each node gets its share of the
 * slots and an epoch of its own, all meet each other, and when every one sees the whole the metadata service is told.
 *
 * Each step looks first whether it was done already, so an interrupted command is simply repeated. Nodes of another
 * cluster, and nodes with keys, are refused before anything has changed.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/link.h"
#include "cli/lib/report.h"
#include "cli/manage/access_check.h"
#include "cli/manage/attach.h"
#include "cli/manage/node.h"
#include "cluster/slot.h"

enum { OPT_USER = KW_CLI_META_OPT_LAST + 1 };
enum { TIMEOUT_S = 60, MEET_AGAIN_MS = 2000 };

static const struct kw_cli_option options[] = {
    KW_CLI_LOGIN_OPTION(OPT_USER),
    KW_CLI_META_OPTIONS,
};

/* One of the nodes, and what it saw when it was last asked. */
struct member {
    struct kw_cli_redis_node at; /* own */
    unsigned bus_port, slots, known;
    bool complete; /* it sees an owner of every slot */
};

struct creation {
    struct kw_cli_attach_request attach; /* own */
    struct kw_seed *seeds;               /* own */
    struct member *members;              /* own; as many as seeds */
    unsigned count;
    uint64_t deadline_ms;
};

/* ---- looking */

/* Whether the node knows only those that were named. */
static bool is_among_us(const struct creation *create, const struct kw_topology *view) {
    for (unsigned i = 0; i < view->node_count; i++) {
        bool named = false;
        for (unsigned m = 0; m < create->count && !named; m++) {
            const struct kw_cli_redis_node *at = &create->members[m].at;
            named = view->nodes[i].port == at->port && strcmp(view->nodes[i].host, at->host) == 0;
        }
        if (!named) return false;
    }
    return true;
}

static bool look(const struct creation *create, struct member *member) {
    struct kw_str text = {0};
    unsigned self;
    struct kw_topology *view = kw_cli_redis_node_topology(&member->at, &self, &text);
    if (view == NULL) return false;
    bool good = view->node_count == 1 || is_among_us(create, view);
    if (!good) {
        kw_report_error("Node %s already belongs to a cluster with other nodes. To manage that cluster, run "
                        "`keyway-cli attach %s`.",
                        member->at.name, member->at.name);
    }
    member->bus_port = kw_cli_node_bus_port(text.data, view->nodes[self].id);
    member->slots = view->nodes[self].slot_count;
    member->known = view->node_count;
    member->complete = view->owned_slots == KW_SLOT_COUNT;
    kw_topology_unref(view);
    kw_str_deinit(&text);
    return good;
}

static bool has_no_keys(const struct member *member) {
    redisReply *info = kw_cli_redis_node_text(&member->at, "INFO keyspace");
    bool good = info != NULL && strstr(info->str, "\ndb0:") == NULL;
    if (info != NULL && !good)
        kw_report_error("Node %s contains keys, but new nodes must be empty. Create the cluster from empty nodes, then "
                        "copy the data with `keyway-cli import`.",
                        member->at.name);
    if (info != NULL) freeReplyObject(info);
    return good;
}

static bool check(struct creation *create) {
    for (unsigned i = 0; i < create->count; i++) {
        struct member *member = &create->members[i];
        if (kw_cli_redis_node_check(&member->at) != 0 || !look(create, member)) return false;
        if (member->slots == 0 && !has_no_keys(member)) return false;
    }
    return true;
}

/* ---- doing */

/* Different epochs from the start save the nodes from sorting it out later; one that has an epoch refuses another. */
static bool give_slots(const struct creation *create, unsigned index) {
    const struct member *member = &create->members[index];
    char error[256];
    unsigned first = KW_SLOT_COUNT * index / create->count, last = KW_SLOT_COUNT * (index + 1) / create->count - 1;
    if (member->slots > 0) return true;
    bool good = kw_cli_link_succeeds(member->at.link, error, sizeof(error), "CLUSTER ADDSLOTSRANGE %u %u", first, last);
    if (!good) kw_report_error("CLUSTER ADDSLOTSRANGE failed on node %s: %s", member->at.name, error);
    (void)kw_cli_link_succeeds(member->at.link, error, sizeof(error), "CLUSTER SET-CONFIG-EPOCH %u", index + 1);
    return good;
}

static bool meet(const struct creation *create) {
    char error[256];
    for (unsigned i = 0; i < create->count; i++) {
        const struct kw_cli_redis_node *at = &create->members[i].at;
        for (unsigned other = i + 1; other < create->count; other++) {
            const struct member *to = &create->members[other];
            if (kw_cli_link_succeeds(at->link, error, sizeof(error), "CLUSTER MEET %s %u %u", to->at.host, to->at.port,
                                     to->bus_port))
                continue;
            kw_report_error("CLUSTER MEET failed on node %s: %s", at->name, error);
            return false;
        }
    }
    return true;
}

static bool is_whole(const struct creation *create, const struct member *member) {
    redisReply *info = kw_cli_redis_node_text(&member->at, "CLUSTER INFO");
    bool good = info != NULL && strstr(info->str, "cluster_state:ok") != NULL;
    if (info != NULL) freeReplyObject(info);
    return good && member->complete && member->known == create->count;
}

/* Nodes forget an unanswered MEET after their timeout, so it is said again now and then. */
static bool become_whole(struct creation *create) {
    uint64_t meet_at = 0;
    for (unsigned i = 0; i < create->count;) {
        struct member *member = &create->members[i];
        if (!look(create, member)) return false;
        if (is_whole(create, member)) {
            i++;
            continue;
        }
        if (kw_clock_ms() >= meet_at) {
            if (!meet(create)) return false;
            meet_at = kw_clock_ms() + MEET_AGAIN_MS;
        }
        if (!kw_cli_node_wait(create->deadline_ms, member->at.name, "to join the cluster")) return false;
    }
    return true;
}

static int work(struct creation *create) {
    create->members = kw_calloc(create->count, sizeof(*create->members));
    for (unsigned i = 0; i < create->count; i++) {
        if (kw_cli_redis_node_open(&create->members[i].at, &create->seeds[i], &create->attach.login,
                                   KW_CLI_NODE_ANSWER_MS) != 0)
            return KW_EXIT_FAILED;
    }
    if (!check(create)) return KW_EXIT_FAILED;
    if (!kw_cli_access_check(&create->attach.target, "create", create->seeds, create->count)) return KW_EXIT_FAILED;
    create->attach.access_checked = true;
    for (unsigned i = 0; i < create->count; i++) {
        if (!give_slots(create, i)) return KW_EXIT_FAILED;
    }
    return become_whole(create) ? kw_cli_attach_run(&create->attach) : KW_EXIT_FAILED;
}

/* ---- the command line */

static int parse(struct creation *create, int argc, char **argv, bool *leave) {
    struct kw_cli_args args = {
        .argc = argc, .argv = argv, .command = "create", .options = options, .option_count = KW_ARRAY_LEN(options)};
    char why[256];
    int id;
    *leave = true;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (kw_cli_meta_target_option(&create->attach.target, id, args.value)) continue;
        switch (id) {
        case KW_CLI_ARGS_HELP: return kw_cli_help(&args);
        case KW_CLI_ARGS_WORD: kw_cli_attach_address(&create->attach, args.value); break;
        case OPT_USER: create->attach.login.user = args.value; break;
        default: return KW_EXIT_USAGE;
        }
    }
    if (create->attach.addresses.len == 0) {
        kw_report_error(
            "Missing node addresses. Run `keyway-cli create HOST:PORT ...` with one Redis node for each shard.");
        return KW_EXIT_USAGE;
    }
    int count = kw_seeds_parse(&create->seeds, create->attach.addresses.data, why, sizeof(why));
    if (count < 0) {
        kw_report_error("Invalid node address: %s", why);
        return KW_EXIT_USAGE;
    }
    create->count = (unsigned)count;
    *leave = !kw_cli_login_complete(&create->attach.login);
    return *leave ? KW_EXIT_USAGE : KW_EXIT_OK;
}

int kw_cli_command_create(int argc, char **argv) {
    struct creation create = {.deadline_ms = kw_clock_ms() + TIMEOUT_S * 1000ULL};
    bool leave;
    int code = parse(&create, argc, argv, &leave);
    if (!leave) {
        code = kw_cli_meta_target_resolve(&create.attach.target) == 0 ? work(&create) : KW_EXIT_FAILED;
        kw_cli_meta_target_deinit(&create.attach.target);
    }
    for (unsigned i = 0; create.members != NULL && i < create.count; i++) {
        if (create.members[i].at.link != NULL) kw_cli_redis_node_close(&create.members[i].at);
    }
    kw_free(create.members);
    kw_free(create.seeds);
    kw_str_deinit(&create.attach.addresses);
    return code;
}
