/*
 * `keyway-cli transactions`: lists the cross-slot transactions that hold locks, and retries or aborts a parked one.
 * It also ends a running script. It sends steps to the primaries (module/txn/locks/parking.c). They only record the
 * decision, and the proxies' recovery does the rest, with the usual replication.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/resp/resp.h"
#include "cli/command/command.h"
#include "cli/connect/naming.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cluster/redis_reply.h"
#include "cluster/slot_set.h"
#include "cluster/txn/txn.h"

enum { LIST = 1, RETRY = 2, ABORT = 4 };
enum { MAX_KEYS = 10, MAX_KEY_LEN = 200, WAIT_MS = 15000, POLL_MS = 100 };

#define CHECK_LIST "Run `keyway-cli transactions list`"

/* What a transaction has on one shard. */
struct part {
    bool has_locks;
    bool has_applied, has_pending; /* writes; these are known only for the transaction that the user has named */
    long long key_count;
    json_t *keys; /* owned; the first MAX_KEYS of its locked keys */
};

struct txn {
    struct txn *next;
    char id[KW_TXN_ID_SIZE];
    struct kw_txn_id_fields fields;
    struct kw_slot_set slots; /* with its locks */
    bool is_committed, is_waiting, is_batch;
    bool has_parked_slot, has_other_slot;
    long long failures;
    struct kw_str record; /* owned; its protocol and program, as kw_txn_program_load() reads them */
    struct part parts[];  /* in the order of pool->primaries */
};

/* ---- Reading the nodes */

static struct kw_cli_pool_node *primary_of(struct kw_cli_node_pool *pool, unsigned index) {
    return &pool->nodes[pool->primaries[index]];
}

/* Returns the index of the slot's shard, or pool->shard_count. */
static unsigned shard_of(const struct kw_cli_node_pool *pool, unsigned slot) {
    unsigned index = 0;
    while (index < pool->shard_count && (int)pool->primaries[index] != pool->topology->owner[slot]) index++;
    return index;
}

/* Returns the step's reply, which the caller frees, or NULL after reporting an error. */
static redisReply *send_step(struct kw_cli_pool_node *node, const char *step, const char *id) {
    struct kw_str request = kw_txn_step_node_request(step, id, NULL, 0);
    const char *command = strcmp(step, "list") == 0 ? "KW.STEP_RO" : "KW.STEP";
    redisReply *reply = kw_cli_node_pool_command(node, "%s %b", command, request.data, request.len);
    kw_str_deinit(&request);
    if (kw_redis_reply_text(reply) != NULL || kw_redis_reply_is_error(reply, "ERR unknown command")) return reply;
    kw_report_error("Cannot access the transactions of shard %u (%s): %s", node->shard, node->topo->addr,
                    kw_redis_reply_error(reply, node->error));
    freeReplyObject(reply);
    return NULL;
}

static struct txn *find(struct txn *list, const char *id) {
    while (list != NULL && strcmp(list->id, id) != 0) list = list->next;
    return list;
}

/* Reads the fields of reply_with_holder() in module/txn/locks/parking.c. The list is sorted by ID, and therefore by
 * age. */
static void read_slot(struct txn **list, struct kw_resp_reader *reader, unsigned shard, unsigned shard_count) {
    char id[KW_TXN_ID_SIZE];
    struct kw_arg name = kw_resp_take_string(reader);
    (void)snprintf(id, sizeof(id), "%.*s", (int)name.len, name.data);
    while (*list != NULL && strcmp((*list)->id, id) < 0) list = &(*list)->next;
    struct txn *txn = *list;
    if (txn == NULL || strcmp(txn->id, id) != 0) {
        txn = kw_calloc(1, sizeof(*txn) + (shard_count + 1) * sizeof(struct part));
        txn->next = *list;
        *list = txn;
        memcpy(txn->id, id, sizeof(id));
        txn->fields = kw_txn_id_parse(kw_arg_of(id));
    }
    struct part *part = &txn->parts[shard];
    if (!part->has_locks) part->keys = json_array();
    part->has_locks = true;
    kw_slot_set_add(&txn->slots, (unsigned)kw_resp_take_integer(reader) % KW_SLOT_COUNT);
    *(kw_resp_take_integer(reader) ? &txn->has_parked_slot : &txn->has_other_slot) = true;
    long long failures = kw_resp_take_integer(reader);
    if (failures > txn->failures) txn->failures = failures;
    part->has_applied |= kw_resp_take_integer(reader) != 0;
    txn->is_waiting |= kw_resp_take_string(reader).len > 0;
    struct kw_arg protocol = kw_resp_take_string(reader), program = kw_resp_take_string(reader);
    if (protocol.len > 0) {
        txn->is_committed = true;
        txn->is_batch = kw_starts_with(protocol.data, protocol.len, "batch");
        kw_str_resp_bulk(&txn->record, protocol.data, protocol.len);
        kw_str_resp_bulk(&txn->record, program.data, program.len);
    }
    part->key_count += kw_resp_take_integer(reader);
    for (size_t count = kw_resp_take_array(reader); count > 0; count--) {
        struct kw_arg key = kw_resp_take_string(reader);
        struct kw_str text = {0};
        kw_cli_naming_format(&text, key.data, key.len, MAX_KEY_LEN);
        if (json_array_size(part->keys) < MAX_KEYS)
            (void)json_array_append_new(part->keys, kw_json_text(text.len > 0 ? text.data : ""));
        kw_str_deinit(&text);
    }
}

static void free_list(const struct kw_cli_node_pool *pool, struct txn *list) {
    for (struct txn *next; list != NULL; list = next) {
        next = list->next;
        for (unsigned i = 0; i < pool->shard_count; i++) json_decref(list->parts[i].keys);
        kw_str_deinit(&list->record);
        kw_free(list);
    }
}

/* Sets *list, with details about the transaction `id`. Returns false after reporting a shard that it lacks. */
static bool read_list(struct kw_cli_node_pool *pool, const char *id, struct txn **list) {
    bool is_complete = true;
    *list = NULL;
    for (unsigned i = 0; i < pool->shard_count; i++) {
        redisReply *reply = send_step(primary_of(pool, i), "list", id);
        struct kw_resp_reader reader =
            kw_resp_reader_over(kw_redis_reply_string(reply), kw_redis_reply_text(reply) ? reply->len : 0);
        (void)kw_resp_take_string(&reader);
        while (!reader.failed && kw_resp_peek(&reader)) read_slot(list, &reader, i, pool->shard_count);
        is_complete &= reply != NULL;
        freeReplyObject(reply);
    }
    return is_complete;
}

static bool send_to_all(struct kw_cli_node_pool *pool, const char *step, const char *id) {
    bool succeeded = true;
    for (unsigned i = 0; i < pool->shard_count; i++) {
        redisReply *reply = send_step(primary_of(pool, i), step, id);
        succeeded &= reply != NULL;
        freeReplyObject(reply);
    }
    return succeeded;
}

/* ---- list */

static const char *state_of(const struct txn *txn) {
    if (txn->has_parked_slot) return "parked";
    return txn->is_waiting ? "waiting" : txn->is_committed ? "running" : "uncommitted";
}

static bool holds_token(const struct txn *txn) {
    return txn->fields.has_token && kw_slot_set_has(&txn->slots, KW_TXN_TOKEN_SLOT);
}

static long long age_ms(const struct txn *txn) {
    long long age = (long long)(kw_clock_wall_us() / 1000) - txn->fields.start_ms;
    return age > 0 ? age : 0;
}

static void append_keys(struct kw_str *out, const struct part *part) {
    size_t shown = json_array_size(part->keys);
    for (size_t i = 0; i < shown; i++)
        kw_str_printf(out, "%s%s", out->len > 0 ? " " : "", json_string_value(json_array_get(part->keys, i)));
    if (part->key_count > (long long)shown) kw_str_printf(out, " (+%lld more)", part->key_count - (long long)shown);
}

static json_t *part_json(const struct kw_cli_pool_node *node, const struct part *part) {
    return json_pack("{si ss sI so}", "shard", (int)node->shard, "primary", node->topo->addr, "key_count",
                     (json_int_t)part->key_count, "keys", part->keys != NULL ? json_incref(part->keys) : json_array());
}

static json_t *txn_json(struct kw_cli_node_pool *pool, const struct txn *txn) {
    json_t *shards = json_array();
    for (unsigned i = 0; i < pool->shard_count; i++) {
        if (txn->parts[i].has_locks)
            (void)json_array_append_new(shards, part_json(primary_of(pool, i), &txn->parts[i]));
    }
    return json_pack("{so sI ss sb sI so}", "id", kw_json_text(txn->id), "age_ms", (json_int_t)age_ms(txn), "state",
                     state_of(txn), "holds_token", holds_token(txn), "attempts", (json_int_t)txn->failures, "shards",
                     shards);
}

static void add_row(struct kw_cli_table *table, struct kw_cli_node_pool *pool, const struct txn *txn) {
    struct kw_str shards = {0}, keys = {0};
    long long seconds = age_ms(txn) / 1000;
    for (unsigned i = 0; i < pool->shard_count; i++) {
        if (txn->parts[i].has_locks)
            kw_str_printf(&shards, "%s%u", shards.len > 0 ? "," : "", primary_of(pool, i)->shard);
        append_keys(&keys, &txn->parts[i]);
    }
    const char *age = seconds < 120    ? KW_CLI_TEXT("%llds", seconds)
                      : seconds < 7200 ? KW_CLI_TEXT("%lldm", seconds / 60)
                                       : KW_CLI_TEXT("%lldh", seconds / 3600);
    KW_CLI_ROW(table, txn->id, age, state_of(txn), KW_CLI_NUMBER(txn->failures), shards.data, keys.data);
    kw_str_deinit(&shards);
    kw_str_deinit(&keys);
}

static void print_list(struct kw_cli_node_pool *pool, const struct txn *list) {
    struct kw_cli_table table = {.titles = {"ID", ">AGE", "STATE", ">ATTEMPTS", "SHARDS", "KEYS"}};
    const struct txn *parked = NULL, *holder = NULL;
    for (const struct txn *txn = list; txn != NULL; txn = txn->next) {
        add_row(&table, pool, txn);
        if (parked == NULL && txn->has_parked_slot) parked = txn;
        if (holds_token(txn)) holder = txn;
    }
    kw_cli_table_output(&table, kw_cli_screen_width());
    if (holder != NULL) {
        (void)printf("\nTransaction %s holds the token.\n"
                     "Other scripts that switch shards for undeclared keys cannot run until it has ended.\n",
                     holder->id);
    }
    if (holder != NULL && !holder->has_parked_slot) {
        (void)printf("If its script is endless, run:\n"
                     "  keyway-cli transactions abort %s   # its writes until then remain; asks first\n",
                     holder->id);
    }
    if (parked == NULL) return;
    (void)printf("\nA parked transaction was running each time that a node failed. Its keys stay locked.\n"
                 "Unless it has hung a node, Keyway retries it once, when all nodes are up and its shard has had\n"
                 "an in-sync replica for 60 seconds. If it stays parked, you must decide.\n"
                 "Find the cause in the logs of its shards' nodes, and then run one of these commands:\n"
                 "  keyway-cli transactions retry %s   # runs it once more; the node may fail again\n"
                 "  keyway-cli transactions abort %s   # drops its remaining writes; asks first\n",
                 parked->id, parked->id);
}

static int run_list(struct kw_cli_context *cli) {
    struct txn *list;
    bool is_complete = read_list(&cli->pool, "0-0", &list);
    if (cli->json) {
        json_t *all = json_array();
        for (const struct txn *txn = list; txn != NULL; txn = txn->next)
            (void)json_array_append_new(all, txn_json(&cli->pool, txn));
        kw_cli_json_print(all);
    } else if (list != NULL) {
        print_list(&cli->pool, list);
    } else if (is_complete) {
        (void)puts("No cross-slot transaction holds a lock.");
    }
    free_list(&cli->pool, list);
    return is_complete ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* ---- retry and abort */

enum outcome { FINISHED, PARKED_AGAIN, UNFINISHED, UNKNOWN };

/* A recovery that had already started can park an aborted transaction once more, so that is undone as needed. */
static enum outcome wait_for_recovery(struct kw_cli_node_pool *pool, const char *id, bool is_aborted) {
    enum outcome outcome = UNFINISHED;
    for (uint64_t end_ms = kw_clock_ms() + WAIT_MS; outcome == UNFINISHED && kw_clock_ms() < end_ms;) {
        struct txn *list;
        kw_process_pause_ms(POLL_MS);
        bool is_complete = read_list(pool, "0-0", &list);
        const struct txn *txn = find(list, id);
        outcome = !is_complete ? UNKNOWN : txn == NULL ? FINISHED : txn->has_parked_slot ? PARKED_AGAIN : UNFINISHED;
        if (outcome == PARKED_AGAIN && is_aborted) outcome = send_to_all(pool, "unpark", id) ? UNFINISHED : UNKNOWN;
        free_list(pool, list);
    }
    return outcome;
}

static int retry(struct kw_cli_context *cli, struct txn *txn) {
    static const char *const problems[] = {
        [PARKED_AGAIN] = "The transaction was parked again, and its keys are still locked. " CHECK_LIST ".",
        [UNFINISHED] =
            "The transaction has not finished yet, which takes a running proxy. " CHECK_LIST " to follow it.",
        [UNKNOWN] = "The transaction may have taken that node down again. It is then parked again once the shard is "
                    "back. Run `keyway-cli status` and `keyway-cli transactions list`."};
    if (!kw_cli_change("run transaction %s once more, which may take a node down again", txn->id)) return KW_EXIT_OK;
    if (!send_to_all(&cli->pool, "retry", txn->id))
        return KW_FAIL(KW_EXIT_FAILED,
                       "The transaction may still be parked. " CHECK_LIST " when all shards are available.");
    enum outcome outcome = wait_for_recovery(&cli->pool, txn->id, false);
    if (outcome != FINISHED)
        kw_report_error("%s", problems[outcome]);
    else if (cli->json)
        kw_cli_json_print(json_pack("{ss ss}", "id", txn->id, "state", "finished"));
    else
        (void)printf("Transaction %s has finished, and its keys are unlocked.\n", txn->id);
    return outcome == FINISHED ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* A batch's record has the commands for the other shards, each of which has run if its slot is no longer locked. */
static void find_applied_parts(const struct kw_cli_node_pool *pool, struct txn *txn) {
    struct kw_txn_program program = {0};
    struct kw_resp_reader record = kw_resp_reader_over(txn->record.data, txn->record.len);
    if (!txn->is_batch || !kw_txn_program_load(&program, &record)) {
        for (unsigned i = 0; i < pool->shard_count; i++) txn->parts[i].has_pending = txn->parts[i].key_count > 0;
    }
    for (size_t i = 0; i < program.command_count; i++) {
        int slot = program.commands[i].slot;
        if (slot < 0) continue;
        struct part *part = &txn->parts[shard_of(pool, (unsigned)slot)];
        *(kw_slot_set_has(&txn->slots, (unsigned)slot) ? &part->has_pending : &part->has_applied) = true;
    }
    txn->parts[shard_of(pool, txn->fields.home_slot)].has_applied |= txn->is_batch;
    kw_txn_program_deinit(&program);
}

/* Prints what an abort leaves behind on each shard, and returns the same in JSON. */
static json_t *describe_writes(struct kw_cli_node_pool *pool, const struct txn *txn) {
    static const struct {
        const char *name, *text;
    } states[] = {
        {"not-applied", "has NOT applied its writes, and never will"},
        {"applied", "has applied its writes, and keeps them"},
        {"partly-applied", "has run part of the transaction. It keeps any writes so far, and drops the rest"}};
    json_t *shards = json_array();
    for (unsigned i = 0; i < pool->shard_count; i++) {
        const struct kw_cli_pool_node *node = primary_of(pool, i);
        const struct part *part = &txn->parts[i];
        struct kw_str keys = {0};
        if (!part->has_applied && !part->has_pending) continue;
        unsigned state = !part->has_applied ? 0 : part->has_pending ? 2 : 1;
        append_keys(&keys, part);
        kw_report_progress("  Shard %u (%s) %s.%s%s", node->shard, node->topo->addr, states[state].text,
                           keys.len > 0 ? " Locked keys: " : "", keys.len > 0 ? keys.data : "");
        (void)json_array_append_new(shards,
                                    kw_cli_json_add(part_json(node, part), "{ss}", "writes", states[state].name));
        kw_str_deinit(&keys);
    }
    return shards;
}

/* Without its record, a recovery releases the transaction's other locks, but only once the deletion is replicated. */
static int drop(struct kw_cli_node_pool *pool, const struct txn *txn) {
    unsigned home = shard_of(pool, txn->fields.home_slot);
    redisReply *reply = home < pool->shard_count ? send_step(primary_of(pool, home), "purge", txn->id) : NULL;
    bool is_released =
        reply != NULL && send_to_all(pool, "unpark", txn->id) && wait_for_recovery(pool, txn->id, true) == FINISHED;
    freeReplyObject(reply);
    if (is_released) return KW_EXIT_OK;
    return KW_FAIL(KW_EXIT_FAILED,
                   "Some keys may still be locked. Releasing them takes a running proxy and all shards. " CHECK_LIST
                   ", and abort the transaction again if it is still parked.");
}

static int abort_txn(struct kw_cli_context *cli, struct txn *txn) {
    int code = KW_EXIT_OK;
    if (txn->is_committed) {
        kw_report_progress("Aborting transaction %s undoes nothing, and has this result:", txn->id);
        find_applied_parts(&cli->pool, txn);
    } else {
        kw_report_progress("Transaction %s has already ended, but still holds locks.", txn->id);
    }
    json_t *shards = describe_writes(&cli->pool, txn);
    if (!cli->yes && !cli->dry_run &&
        !kw_cli_change_confirm("Abort the transaction? It cannot be retried afterward.")) {
        code = KW_EXIT_FAILED;
    } else if (kw_cli_change("abort transaction %s and release its locks", txn->id)) {
        code = drop(&cli->pool, txn);
        if (code == KW_EXIT_OK && cli->json)
            kw_cli_json_print(json_pack("{ss ss sO}", "id", txn->id, "state", "aborted", "shards", shards));
        else if (code == KW_EXIT_OK)
            (void)puts(
                "Aborted the transaction, and released its locks. Repair any keys that it has left inconsistent.");
    }
    json_decref(shards);
    return code;
}

/* The list has the record's program, but not the texts of its scripts. */
static bool is_running_script(const struct txn *txn) {
    struct kw_resp_reader record = kw_resp_reader_over(txn->record.data, txn->record.len);
    (void)kw_resp_take_string(&record);
    struct kw_arg program = kw_resp_take_string(&record);
    if (txn->is_batch || txn->has_parked_slot) return false;
    for (struct kw_resp_reader frames = kw_resp_reader_over(program.data, program.len); kw_resp_peek(&frames);) {
        struct kw_arg frame = kw_resp_take_raw(&frames);
        struct kw_resp_reader words = kw_resp_reader_over(frame.data, frame.len);
        (void)kw_resp_take_array(&words);
        struct kw_arg name = kw_resp_take_string(&words);
        if (kw_arg_is(&name, "evalsha") || kw_arg_is(&name, "evalsha_ro")) return true;
    }
    return false;
}

/* The script's own coordinator ends it, so that no write remains without an earlier one, and the client gets an error.
 */
static int abort_script(struct kw_cli_context *cli, const struct txn *txn) {
    kw_report_progress("Transaction %s is running a script. Aborting it undoes nothing: the script fails at its next "
                       "call, and its writes until then remain. The other commands of a MULTI still run.",
                       txn->id);
    if (!cli->yes && !cli->dry_run && !kw_cli_change_confirm("Abort the script?")) return KW_EXIT_FAILED;
    if (!kw_cli_change("abort the script of transaction %s", txn->id)) return KW_EXIT_OK;
    if (!send_to_all(&cli->pool, "abort-script", txn->id) || wait_for_recovery(&cli->pool, txn->id, false) != FINISHED)
        return KW_FAIL(KW_EXIT_FAILED,
                       "The script has not ended yet, and its keys are still locked. It ends at its next "
                       "switch between shards, unless a failover has lost the request. " CHECK_LIST
                       ", and abort it again if it is still running.");
    if (cli->json)
        kw_cli_json_print(json_pack("{ss ss s[]}", "id", txn->id, "state", "aborted", "shards"));
    else
        (void)puts("The script has ended, and its keys are unlocked. Repair any keys that it has left inconsistent.");
    return KW_EXIT_OK;
}

/* The argument is an ID, so the pool must not take it for the address of a node. */
static int change(struct kw_cli_context *cli, int (*apply)(struct kw_cli_context *cli, struct txn *txn)) {
    const char *id = cli->args[0];
    struct txn *list;
    int code = KW_EXIT_FAILED;
    if (!kw_cli_node_pool_open(&cli->pool, &cli->meta_options, &cli->login, NULL, true, cli->command)) return code;
    bool is_complete = read_list(&cli->pool, id, &list);
    struct txn *txn = find(list, id);
    if (!is_complete)
        kw_report_error("No changes were made, because the primaries of all shards must be available.");
    else if (txn == NULL)
        kw_report_error("No transaction with this ID holds a lock. It may have finished. " CHECK_LIST ".");
    else if (apply == abort_txn && is_running_script(txn))
        code = abort_script(cli, txn);
    else if (!txn->has_parked_slot || (apply == abort_txn && txn->is_committed && txn->has_other_slot))
        kw_report_error("The transaction is not parked. The proxies finish or park it when its shards are available.");
    else
        code = apply(cli, txn);
    free_list(&cli->pool, list);
    return code;
}

static int run_retry(struct kw_cli_context *cli) {
    return change(cli, retry);
}

static int run_abort(struct kw_cli_context *cli) {
    return change(cli, abort_txn);
}

static bool check_id(struct kw_cli_context *cli) {
    bool is_valid = kw_txn_id_parse(kw_arg_of(cli->args[0])).is_valid && !strchr(cli->args[0], ' ');
    if (!is_valid) kw_report_error("The argument is not a transaction ID. " CHECK_LIST " to find one.");
    return is_valid;
}

static const struct kw_cli_option options[] = {KW_CLI_NODE_POOL_OPTIONS, KW_CLI_YES_OPTION(ABORT), {0}};

#define TAKES_ID                                                                                                       \
    .options = options, .check = check_id, .needs = KW_CLI_LOGIN, .min_args = 1, .max_args = 1,                        \
    .missing_args = "Pass the ID of a transaction. " CHECK_LIST " to find it."

static const struct kw_cli_command actions[] = {
    {"list", run_list, .bit = LIST},
    {"retry", run_retry, RETRY, TAKES_ID, .interrupted = KW_CLI_IN_DOUBT("transactions list")},
    {"abort", run_abort, ABORT, TAKES_ID, .interrupted = KW_CLI_IN_DOUBT("transactions list")},
    {0},
};

const struct kw_cli_command kw_cli_transactions_command = {
    .name = "transactions",
    .run = run_list,
    .bit = LIST,
    .options = options,
    .needs = KW_CLI_NODE_POOL | KW_CLI_SERVICE_OPTIONAL,
    .actions = actions,
};
