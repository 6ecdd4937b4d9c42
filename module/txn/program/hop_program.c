/*
 * A command of the program uses one slot, is emulated, or is a script. Each has a journal of its own, because a later
 * hop continues at the first unfinished command.
 */
#include "module/txn/program/hop_program.h"

#include "module/txn/emulator/emulator.h"
#include "module/txn/hop/journal_call.h"
#include "module/txn/hop/journal_time.h"
#include "module/txn/hop/loop_prefetch.h"
#include "module/txn/step/command.h"

/* Starts the journal of the next command. Returns false if the request's segments are malformed. */
static bool open_journal(struct kw_hop *h) {
    struct kw_text_list segments = h->segments;
    h->journal = (struct kw_journal){.log.arena = &h->step->arena};
    h->segments.count = 0; /* only the first command has run before */
    h->is_read_only = false;
    if (segments.count == 0) return true;

    for (size_t i = 0; i < segments.count; i++)
        if (!kw_journal_load(h, segments.items[i])) return false;
    if (kw_coroutine_is_resumed(&h->coroutine))
        kw_coroutine_restore(h);
    else
        h->journal.loop = kw_loop_prefetch_new(h, segments.count);
    h->journal.is_overdue = kw_journal_at(&h->journal, KW_NOTE_OVERDUE) != NULL;
    h->journal.is_aborted = kw_journal_at(&h->journal, KW_NOTE_ABORTED) != NULL;
    return true;
}

/* Accepts the replies of `count` commands, unless they must continue in another hop. Returns true if it did. */
static bool end_commands(struct kw_hop *h, const struct kw_builder *replies, size_t count) {
    /* The command has seen the reply to a write that has yet to run, so it needs another hop for that. */
    if (h->journal.deferred && !h->is_suspended) kw_journal_suspend(h, h->journal.deferred);
    if (h->is_refused) return false;

    if (h->failure.len && h->undo.is_active) {
        h->step->error = h->failure; /* the entire program is undone */
        return false;
    }
    if (h->failure.len) {
        for (size_t i = 0; i < count; i++) kw_builder_bulk(&h->replies, h->failure);
    } else if (h->is_suspended) {
        return false;
    } else {
        kw_builder_text(&h->replies, kw_builder_contents(replies));
    }
    h->finished += count;
    h->failure.len = 0;
    h->wanted.len = 0;
    h->is_suspended = false;
    h->holds_wanted = false;
    h->large.is_needed = false;
    return true;
}

/* ---- Scripts */

/* Returns the digest of a script in the request, which its text follows, or NULL. */
static const struct kw_text *find_source(const struct kw_hop *h, struct kw_text digest) {
    for (size_t at = 0; at < h->sources.count; at += 2)
        if (kw_text_equals(h->sources.items[at], digest)) return &h->sources.items[at];
    return NULL;
}

static void declare_script_keys(struct kw_hop *h, struct kw_text_list names) {
    for (size_t i = 0; i < names.count; i++) {
        struct kw_hop_key *key = kw_hop_key_get(h, names.items[i]);
        /* A first hop's request has declared all of this shard's keys, so any other is on another shard. */
        bool is_remote = h->kind == KW_HOP_FIRST && !key->is_declared;
        if (is_remote && key->state == KW_KEY_UNTRIED) key->state = KW_KEY_UNAVAILABLE;
        key->is_declared = true;
    }
}

/*
 * A script of a numbered database has a key with its prefix. In a distributed one, a script without keys has the prefix
 * as its last argument, or before the subscriber counts (lua/rewrite/keyspace_preamble.h).
 */
static bool is_in_database_0(const struct kw_hop *h, struct kw_text_list keys, struct kw_text_list argv) {
    for (size_t i = 0; i < keys.count; i++)
        if (kw_emulator_database_prefix(h, keys.items[i]).len) return false;
    for (size_t i = argv.count - 2; keys.count == 0 && i < argv.count; i++) {
        struct kw_text arg = argv.items[i];
        if (kw_key_is_in_spread_database(arg) && kw_emulator_database_prefix(h, arg).len == arg.len) return false;
    }
    return true;
}

/*
 * Adds the digest, the text, the keys and the arguments of the current script. Returns false if its frame is invalid.
 */
static bool describe_script(struct kw_hop *h, struct kw_builder *message) {
    struct kw_step *s = h->step;
    struct kw_text_list argv = kw_reply_strings(&s->scratch, h->frames.items[h->finished]);
    struct kw_text_list keys = kw_hop_script_keys(h, argv);
    if (kw_step_has_failed(s)) return false;
    const struct kw_text *source = find_source(h, argv.items[1]);
    if (!source) return kw_step_check_request(s, false);

    declare_script_keys(h, keys);
    h->is_read_only = kw_text_is(argv.items[0], "evalsha_ro");
    h->is_in_database_0 =
        kw_coroutine_is_resumed(&h->coroutine) ? h->coroutine.is_in_database_0 : is_in_database_0(h, keys, argv);
    kw_builder_bulk(message, source[0]);
    kw_builder_bulk(message, source[1]);
    kw_builder_strings(message, keys);
    kw_builder_strings(message, (struct kw_text_list){keys.items + keys.count, argv.count - 3 - keys.count});
    return true;
}

/* Has hop.lua run the current script. Returns false, and fails the step, if its frame is invalid. */
static bool start_script(struct kw_hop *h) {
    struct kw_builder message;
    if (h->kind == KW_HOP_FORWARDED) {
        message = kw_hop_start_message(h, "run", 0); /* hop.lua already has the client's call */
        h->is_read_only = h->step->flags.read_only;
        h->is_in_database_0 = h->step->flags.in_database_0;
    } else {
        message = kw_hop_start_message(h, "run", h->step->flags.resumable ? 4 + KW_COROUTINE_FIELDS : 4);
        if (!describe_script(h, &message)) return false;
        if (h->step->flags.resumable) kw_coroutine_describe(h, &message);
    }
    h->script_runs++;
    h->step->server->reply(kw_builder_contents(&message));
    return true;
}

static void end_script(struct kw_hop *h) {
    if (h->is_suspended) kw_journal_time_save(h);
    struct kw_builder reply = {.arena = &h->step->arena};
    kw_builder_header(&reply, ':', (long long)h->script_runs); /* stands for the script's result */
    if (h->kind == KW_HOP_FORWARDED && h->failure.len) h->step->error = h->failure;
    if (end_commands(h, &reply, 1)) h->has_results = true;
}

/* ---- Other commands */

/* Runs a command on one slot, or takes the reply that the proxy has determined in advance. */
static struct kw_text run_frame(struct kw_hop *h, struct kw_text frame, bool writes) {
    struct kw_step *s = h->step;
    if (!kw_step_command_is_frame(frame)) return frame;
    struct kw_text_list argv = kw_reply_strings(&s->scratch, frame);
    struct kw_journal_call call = {.name = TEXT("frame"), .writes = writes};
    if (argv.count > 0) call.keys = kw_step_command_keys(s, s->server->describe(argv), argv).names;
    kw_hop_key_declare(h, call.keys);
    if (h->undo.is_active && kw_key_list_shares_slot(call.keys)) call.argv = argv;

    struct kw_text reply;
    if (!kw_journal_call_start(h, &call, &reply)) return reply;
    if (kw_undo_runs_call(&h->undo)) return kw_undo_run(&h->undo, kw_step_command_resp_flag(s->resp));
    return kw_journal_record(h, kw_step_command_run(s, argv, writes));
}

/* Returns an array of whether the command writes, and the positions of its keys. */
static struct kw_text encode_keys(struct kw_step *s, struct kw_step_keys keys, bool writes) {
    struct kw_builder description = {.arena = &s->scratch};
    kw_builder_header(&description, '*', (long long)keys.names.count + 1);
    kw_builder_header(&description, ':', writes);
    for (size_t i = 0; i < keys.names.count; i++) kw_builder_header(&description, ':', (long long)keys.positions[i]);
    return kw_builder_contents(&description);
}

/* Reverses that. Returns no keys if the description is an error, or does not fit the arguments. */
static struct kw_step_keys decode_keys(struct kw_step *s, struct kw_text description, struct kw_text_list argv,
                                       bool *writes) {
    struct kw_text_list fields = kw_reply_elements(&s->scratch, description);
    if (fields.count == 0) {
        *writes = false;
        return (struct kw_step_keys){0};
    }
    size_t count = fields.count - 1;
    struct kw_text *names = kw_arena_alloc(&s->scratch, count * sizeof(*names));
    size_t *positions = kw_arena_alloc(&s->scratch, count * sizeof(*positions));
    size_t previous = 0;
    for (size_t i = 0; i < count; i++) {
        size_t position = (size_t)kw_reply_head(fields.items[i + 1]).integer;
        if (position <= previous || position >= argv.count) return (struct kw_step_keys){0};
        positions[i] = previous = position;
        names[i] = argv.items[position];
    }
    *writes = kw_reply_head(fields.items[0]).integer != 0;
    return (struct kw_step_keys){{names, count}, positions, false};
}

/* The keys are journaled unless they are fixed, so that a shard whose server lacks the command can continue it. */
static struct kw_step_keys find_emulated_keys(struct kw_hop *h, struct kw_text_list argv, bool *writes) {
    struct kw_step *s = h->step;
    const struct kw_server_command *command = s->server->describe(argv);
    struct kw_step_keys keys = kw_step_command_keys(s, command, argv);
    *writes = command && command->writes;
    if (command && !command->has_movable_keys) return keys;

    struct kw_text recorded;
    if (!kw_journal_call_start(h, &(struct kw_journal_call){.name = TEXT("GETKEYS")}, &recorded))
        return decode_keys(s, recorded, argv, writes);
    (void)kw_journal_record(h, encode_keys(s, keys, *writes));
    return keys;
}

static struct kw_text emulate_frame(struct kw_hop *h, struct kw_text frame) {
    struct kw_text_list argv = kw_reply_strings(&h->step->scratch, frame);
    bool writes = false;
    struct kw_step_keys keys = argv.count ? find_emulated_keys(h, argv, &writes) : (struct kw_step_keys){0};
    if (keys.names.count == 0) return run_frame(h, frame, writes); /* the server reports what is wrong */
    kw_hop_key_declare(h, keys.names);
    return kw_emulator_command_run(h, argv, keys, writes, true);
}

static bool uses_one_slot(const struct kw_hop *h, size_t index) {
    return h->kinds.data[index] == KW_HOP_READ || h->kinds.data[index] == KW_HOP_WRITE;
}

/* Runs the next command, or all of the single-slot commands that come next. Returns their number. */
static size_t run_commands(struct kw_hop *h, struct kw_builder *replies) {
    size_t at = h->finished;
    if (!uses_one_slot(h, at)) {
        kw_builder_bulk(replies, emulate_frame(h, h->frames.items[at]));
        return 1;
    }
    kw_journal_begin_scatter(h);
    for (; at < h->frames.count && uses_one_slot(h, at); at++) {
        kw_builder_bulk(replies, run_frame(h, h->frames.items[at], h->kinds.data[at] == KW_HOP_WRITE));
        kw_arena_reset(&h->step->scratch);
    }
    (void)kw_journal_end_scatter(h);
    return at - h->finished;
}

/* ---- The program */

bool kw_hop_program_run(struct kw_hop *h) {
    struct kw_step *s = h->step;
    while (h->finished < h->frames.count && !h->is_suspended) {
        if (!kw_merged_scripts_admit_next(h)) break;
        if (!kw_step_check_request(s, open_journal(h))) break;
        if (!kw_merged_scripts_run_owed_writes(h)) break;
        kw_arena_reset(&s->scratch);
        if (kw_hop_is_at_script(h)) {
            kw_journal_time_open(h);
            return start_script(h);
        }
        struct kw_builder replies = {.arena = &s->arena};
        size_t count = run_commands(h, &replies);
        (void)end_commands(h, &replies, count);
    }
    return false;
}

bool kw_hop_program_resume(struct kw_hop *h) {
    if (h->journal.time.state == KW_TIME_DRY_RUN) {
        kw_journal_time_end_dry_run(h);
        return start_script(h);
    }
    end_script(h);
    return kw_hop_program_run(h);
}
