/* Rejects the calls that a script must not make, and passes the others to the journal or the emulator. */
#include "module/txn/program/hop_call.h"

#include "module/txn/emulator/emulator.h"
#include "module/txn/hop/hop.h"
#include "module/txn/hop/journal_call.h"
#include "module/txn/program/client_names.h"
#include "module/txn/step/command.h"

/* Before 7.4, Redis rejects XREAD in a script if it has this option. */
static bool rejects_block_option(const struct kw_server_command *command, struct kw_text_list argv) {
    if (!command->denies_block_option) return false;
    for (size_t i = 1; i + 1 < argv.count && !kw_text_is(argv.items[i], "streams"); i++) {
        if (kw_text_is(argv.items[i], "block")) return true;
        if (kw_text_is(argv.items[i], "group")) i += 2;
    }
    return false;
}

/* These commands select a numbered database by a prefix in their pattern or option (emulator/database.c). */
static bool selects_database_by_argument(struct kw_text name) {
    return kw_text_is(name, "keys") || kw_text_is(name, "scan") || kw_text_is(name, "flushdb");
}

static bool reaches_numbered_database(const struct kw_hop *h, const struct kw_server_command *command,
                                      struct kw_text_list argv, struct kw_step_keys keys) {
    for (size_t i = 0; i < keys.names.count; i++) {
        /* A shard channel is routed like a key, but may have any name. */
        if (kw_emulator_database_prefix(h, argv.items[keys.positions[i]]).len)
            return !kw_text_is(command->name, "spublish");
    }
    for (size_t i = 1; keys.names.count == 0 && i < argv.count; i++) {
        if (kw_emulator_database_prefix(h, argv.items[i]).len) return selects_database_by_argument(command->name);
    }
    return false;
}

/* Returns the error of a call that is not allowed, or an empty text. */
static struct kw_text check_call(struct kw_hop *h, const struct kw_server_command *command, struct kw_text_list argv,
                                 struct kw_step_keys keys) {
    if (keys.are_unknown) return KW_UNKNOWN_KEYS_ERROR;
    if (command->may_replicate && h->is_read_only)
        return TEXT("-ERR Write commands are not allowed from read-only scripts.\r\n");
    for (size_t i = 0; i < keys.names.count; i++) {
        if (kw_key_is_internal(argv.items[keys.positions[i]]))
            return TEXT("-ERR Key names that begin with 'keyway:{', 'keyway:q{' or 'keyway:fence:{' are reserved for "
                        "Keyway\r\n");
    }
    if (h->is_in_database_0 && reaches_numbered_database(h, command, argv, keys))
        return TEXT("-ERR The script uses a key name that is reserved for another database.\r\n");
    if (rejects_block_option(command, argv)) {
        struct kw_text reason = TEXT(" command is not allowed with BLOCK option from scripts\r\n");
        return kw_arena_join(&h->step->scratch, LIST(TEXT("-ERR "), argv.items[0], reason));
    }
    return TEXT("");
}

/* A script is ended between two of its calls, once all earlier ones have run. */
static bool must_abort(const struct kw_journal *journal) {
    if (!journal->is_aborted || journal->time.state == KW_TIME_DRY_RUN) return false;
    return !kw_journal_owes_writes(journal);
}

static struct kw_text run_call(struct kw_hop *h, struct kw_text_list argv) {
    struct kw_step *s = h->step;
    const struct kw_server_command *command = s->server->describe(argv);
    if (h->is_suspended || h->state != KW_HOP_RUNNING) return KW_SUSPENDED;
    if (must_abort(&h->journal)) {
        kw_journal_fail(h, TEXT("-ERR The script was ended with `keyway-cli transactions abort`. Its writes until "
                                "then remain.\r\n"));
        return KW_SUSPENDED;
    }
    if (!command) return TEXT("-ERR Unknown Redis command called from script\r\n");
    /* The proxy rejects this command too, but cannot see a name that the script computes. */
    if (kw_text_is(command->name, "clusterscan")) {
        return TEXT("-ERR 'clusterscan' is not supported through Keyway: it returns the stored key names of all "
                    "databases. Use SCAN, which covers all shards\r\n");
    }
    struct kw_step_keys keys = kw_step_command_keys(s, command, argv);
    struct kw_text error = check_call(h, command, argv, keys);
    if (error.len) return error;

    h->journal.denies_oom = command->denies_oom;
    if (!kw_key_list_shares_slot(keys.names) || kw_emulator_command_is_needed(argv, command)) {
        kw_script_time_note_call(&h->journal.time, command->name, argv);
        return kw_emulator_command_run(h, argv, keys, command->writes, false);
    }
    const struct kw_journal_call call = {argv.items[0], keys.names, command->writes, argv};
    struct kw_text reply = kw_journal_call_run(h, &call, kw_step_command_resp_flag(h->resp));
    kw_script_time_note_call(&h->journal.time, command->name, h->is_suspended ? keys.names : argv);
    return reply;
}

void kw_hop_call(struct kw_step *s, struct kw_text_list argv, int resp) {
    KW_MODULE_ASSERT(s->hop && kw_step_is_in_script(s) && argv.count > 0);
    s->hop->resp = resp;
    kw_coroutine_note_call(s->hop);
    s->server->reply(kw_client_names_restore(s, argv, run_call(s->hop, argv)));
    kw_arena_reset(&s->scratch);
}

bool kw_hop_call_writes(const struct kw_step *s, const struct kw_server_command *command) {
    if (s->hop->is_read_only || s->hop->kind == KW_HOP_WATCHED) return false;
    return command && command->writes;
}
