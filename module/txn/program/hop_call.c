/* Rejects the calls that a script must not make, and passes the others to the journal or the emulator. */
#include "module/txn/program/hop_call.h"

#include "base/database_tags.h"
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
    if (kw_key_is_selected_listing(command->name, (int)argv.count, argv.items[argv.count - 1])) return true;
    for (size_t i = 1; keys.names.count == 0 && i < argv.count; i++) {
        if (kw_emulator_database_prefix(h, argv.items[i]).len) return selects_database_by_argument(command->name);
    }
    return false;
}

static bool is_other_database(struct kw_text number) {
    long long database;
    return kw_text_to_integer(number, &database) && database > 0 && database <= KW_LAST_DATABASE;
}

static bool uses_other_database(const struct kw_server_command *command, struct kw_text_list argv) {
    if (kw_text_is(command->name, "select")) return is_other_database(argv.items[1]);
    for (size_t i = 3; i + 1 < argv.count && kw_text_is(command->name, "copy"); i++)
        if (kw_text_is(argv.items[i], "db") && is_other_database(argv.items[i + 1])) return true;
    return kw_text_is(command->name, "move") || kw_text_is(command->name, "swapdb");
}

/* The proxy rejects these commands too, but cannot see a name that the script computes. */
static bool is_unsupported(struct kw_text name) {
    if (kw_text_is(name, "clusterscan") || kw_text_is(name, "migrate") || kw_text_is(name, "restore-asking"))
        return true;
    if (kw_text_skip(&name, "slowlog|")) return !kw_text_is(name, "help");
    return kw_text_is(name, "pfdebug") || kw_text_is(name, "pfselftest");
}

static bool has_internal_key(struct kw_text_list argv, struct kw_step_keys keys) {
    for (size_t i = 0; i < keys.names.count; i++)
        if (kw_key_is_internal(argv.items[keys.positions[i]])) return true;
    return false;
}

/*
 * Stops the script at a call that one server would run, but Keyway cannot. If the script could catch that error, it
 * would continue with a part of its work missing, or in the wrong database. Returns true if it has done so.
 */
static bool rejects_script(struct kw_hop *h, const struct kw_server_command *command, struct kw_text_list argv,
                           struct kw_step_keys keys) {
    struct kw_text refusal = argv.items[argv.count - 1];
    if (kw_text_is(command->name, "echo") && kw_text_skip(&refusal, "keyway:{refusal}")) { /* lua/scripts/refusal.lua */
        kw_hop_reject_script(h, kw_reply_error_about(&h->step->scratch, TEXT("ERR "), refusal, TEXT(".")),
                             TEXT("Remove that call."));
    } else if (uses_other_database(command, argv)) {
        kw_hop_reject_script(h, TEXT("ERR The script uses another database, which is not supported through Keyway."),
                             TEXT("Keep its keys in one database, and select that before the call."));
    } else if (is_unsupported(command->name)) {
        struct kw_text_list reason =
            LIST(TEXT("ERR The script calls '"), command->name, TEXT("', which is not supported through Keyway."));
        struct kw_text fix = kw_text_is(command->name, "clusterscan") ? TEXT("Use SCAN, which covers all shards.")
                                                                      : TEXT("Remove that call.");
        kw_hop_reject_script(h, kw_arena_join(&h->step->scratch, reason), fix);
    } else if (keys.are_unknown) {
        kw_hop_reject_script(h,
                             TEXT("CROSSSLOT The server does not report the keys of one of the script's commands, so "
                                  "they cannot be locked."),
                             TEXT("Run that command outside of the script."));
    } else if (has_internal_key(argv, keys)) {
        kw_hop_reject_script(h,
                             TEXT("ERR Key names that begin with 'keyway:{', 'keyway:q{' or 'keyway:fence:{' are "
                                  "reserved for Keyway, and the script uses one."),
                             TEXT("Use another name."));
    } else if (h->is_in_database_0 && reaches_numbered_database(h, command, argv, keys)) {
        kw_hop_reject_script(h, TEXT("ERR The script uses a key name that is reserved for another database."),
                             TEXT("Use another name."));
    }
    return h->is_suspended;
}

/* Returns the error with which one server rejects the call, or an empty text. */
static struct kw_text check_call(struct kw_hop *h, const struct kw_server_command *command, struct kw_text_list argv) {
    if (command->may_replicate && h->is_read_only)
        return TEXT("-ERR Write commands are not allowed from read-only scripts.\r\n");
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
    struct kw_text error = check_call(h, command, argv);
    if (error.len) return error;
    struct kw_step_keys keys = kw_step_command_keys(s, command, argv);
    if (rejects_script(h, command, argv, keys)) return KW_SUSPENDED;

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
