/*
 *   1. Read each primary's slots, and probe its clock.
 *   2. Pick an instant shortly ahead, and send each primary the window in which its clock passes that instant.
 *   3. After the instant, collect the offsets. That is one more probe, which exposes a clock that has jumped.
 *   4. Read the slots again. A shard's keys count for every slot that it had or imported at either time.
 */
#include "cli/backup/follow/cut.h"

#include "base/alloc.h"
#include "base/random.h"
#include "base/raw_clock.h"
#include "cli/backup/follow/cut_window.h"
#include "cli/backup/log/moment.h"
#include "cli/lib/process.h"
#include "cluster/node_list.h"
#include "cluster/redis_reply.h"

enum { PROBES = 8, FIRST_LEAD_US = 20 * 1000, LONGEST_LEAD_US = 640 * 1000, WINDOW_MAX_US = 10 * 1000 };
enum { CLOCK, MIGRATIONS, OFFSET, REPLID, WAITED_US }; /* the reply to KW.CUT */

struct member {
    struct kw_followed_shard *shard;
    redisReply *reply; /* owned */
    struct kw_cut_probe probes[PROBES + 1];
    struct kw_slot_set slots;
    int64_t offset;
};

struct attempt {
    struct kw_backup_cut *cut;
    struct member *members; /* owned */
    size_t count;
    const char *absence; /* the obstacle of the first shard that is left out, or NULL */
    long long id;
    int64_t instant_us, time_ms, widest_us, waited_us;
};

static bool fail(const struct attempt *attempt, const struct member *member, const char *why) {
    (void)kw_cli_format_text(attempt->cut->obstacle, "shard %s (%s) has missed a cut: %s", member->shard->number,
                             member->shard->address, KW_CLI_PRINTABLE(why));
    return false;
}

static bool receive(const struct attempt *attempt, struct member *member) {
    freeReplyObject(member->reply);
    member->reply = kw_cli_link_reply(member->shard->control);
    if (member->reply == NULL) return fail(attempt, member, kw_cli_link_failure(member->shard->control));
    return member->reply->type != REDIS_REPLY_ERROR || fail(attempt, member, member->reply->str);
}

static void send_command(const struct member *member, const char *command) {
    (void)redisAppendCommand(member->shard->control, command);
    (void)kw_cli_link_flush(member->shard->control);
}

/* Reads every reply even after a failure, so that none is left on its connection. */
static bool receive_all(const struct attempt *attempt) {
    bool good = true;
    for (size_t i = 0; i < attempt->count; i++) good &= receive(attempt, &attempt->members[i]);
    return good;
}

/* The source of a migrating slot has only some of its keys, so such a slot counts only for its target. */
static bool read_slots(const struct attempt *attempt) {
    struct kw_slot_set covered = {0};
    for (size_t i = 0; i < attempt->count; i++) send_command(&attempt->members[i], "CLUSTER NODES");
    if (!receive_all(attempt)) return false;
    for (struct member *member = attempt->members; member < attempt->members + attempt->count; member++) {
        struct kw_own_slots own = {0};
        if (!kw_node_list_read_own(kw_arg_of(kw_redis_reply_string(member->reply)), &own))
            return fail(attempt, member, "it does not report its slots");
        kw_slot_set_add_all(&own.owned, &own.importing);
        kw_slot_set_add_all(&member->slots, &own.owned);
        kw_slot_set_subtract(&own.owned, &own.migrating);
        kw_slot_set_add_all(&covered, &own.owned);
    }
    if (kw_slot_set_count(&covered) == KW_SLOT_COUNT) return true;
    (void)kw_cli_format_text(attempt->cut->obstacle, "%s",
                             attempt->absence != NULL ? attempt->absence : "some slots are moving to a new shard");
    return false;
}

static bool probe(const struct attempt *attempt, struct member *member, const char *command, size_t index) {
    struct kw_cut_probe *probe = &member->probes[index];
    probe->sent_us = kw_raw_clock_us();
    send_command(member, command);
    if (!receive(attempt, member)) return false;
    probe->received_us = kw_raw_clock_us();
    probe->node_us = kw_redis_reply_int(kw_redis_reply_at(member->reply, CLOCK), 0);
    return (probe->node_us > 0 && probe->node_us < INT64_MAX / 2) || fail(attempt, member, "it reports no clock");
}

static bool schedule(struct attempt *attempt) {
    struct kw_backup_cut *cut = attempt->cut;
    struct member *end = attempt->members + attempt->count;
    for (size_t round = 0; round < PROBES; round++) {
        for (struct member *member = attempt->members; member < end; member++)
            if (!probe(attempt, member, "KW.CUT", round)) return false;
    }
    if (cut->lead_us < FIRST_LEAD_US) cut->lead_us = FIRST_LEAD_US;
    attempt->instant_us = kw_raw_clock_us() + cut->lead_us;
    attempt->time_ms = kw_moment_now_ms() + cut->lead_us / 1000;
    for (const struct member *member = attempt->members; member < end; member++) {
        struct kw_cut_window window = kw_cut_window_at(member->probes, PROBES, attempt->instant_us);
        int64_t width_us = window.until_us - window.from_us;
        if (width_us < 0) return fail(attempt, member, "its clock has jumped");
        if (width_us > WINDOW_MAX_US) return fail(attempt, member, "its best round trip from here exceeds 10 ms");
        if (width_us > attempt->widest_us) attempt->widest_us = width_us;
    }
    for (const struct member *member = attempt->members; member < end; member++) {
        struct kw_cut_window window = kw_cut_window_at(member->probes, PROBES, attempt->instant_us);
        send_command(member, KW_CLI_TEXT("KW.CUT %lld %lld %lld", attempt->id, (long long)window.from_us,
                                         (long long)window.until_us));
    }
    bool is_scheduled = receive_all(attempt);
    if (is_scheduled)
        cut->lead_us -= cut->lead_us / 8;
    else if (cut->lead_us <= LONGEST_LEAD_US / 2)
        cut->lead_us *= 2;
    return is_scheduled;
}

static bool collect(struct attempt *attempt) {
    while (kw_raw_clock_us() <= attempt->instant_us + attempt->widest_us)
        kw_process_pause_ms((unsigned)(llabs(attempt->instant_us - kw_raw_clock_us()) / 1000) + 1);
    for (struct member *member = attempt->members; member < attempt->members + attempt->count; member++) {
        if (!probe(attempt, member, KW_CLI_TEXT("KW.CUT %lld", attempt->id), PROBES)) return false;
        const redisReply *reply = member->reply;
        struct kw_cut_window window = kw_cut_window_at(member->probes, PROBES + 1, attempt->instant_us);
        if (window.until_us < window.from_us) return fail(attempt, member, "its clock has jumped");
        if (!kw_redis_reply_text_is(kw_redis_reply_at(reply, REPLID), member->shard->replid) ||
            kw_redis_reply_int(kw_redis_reply_at(reply, MIGRATIONS), -1) != member->shard->migrations)
            return fail(attempt, member, "its stream has just changed");
        member->offset = kw_redis_reply_int(kw_redis_reply_at(reply, OFFSET), 0);
        int64_t waited_us = kw_redis_reply_int(kw_redis_reply_at(reply, WAITED_US), 0);
        if (waited_us > attempt->waited_us) attempt->waited_us = waited_us;
    }
    return true;
}

static json_t *describe(const struct attempt *attempt) {
    json_t *shards = json_array();
    for (const struct member *member = attempt->members; member < attempt->members + attempt->count; member++) {
        if (kw_slot_set_is_empty(&member->slots)) continue;
        struct kw_str slots = {0};
        kw_slot_set_print(&slots, &member->slots);
        json_array_append_new(shards, json_pack("{ss ss sI ss}", "shard", member->shard->number, "replid",
                                                member->shard->replid, "offset", (json_int_t)member->offset, "slots",
                                                slots.data));
        kw_str_deinit(&slots);
    }
    return json_pack("{ss sI sI so}", "type", "point", "time", (json_int_t)attempt->time_ms, "waited_us",
                     (json_int_t)attempt->waited_us, "shards", shards);
}

json_t *kw_backup_cut_make(struct kw_backup_cut *cut, struct kw_followed_shard *shards, size_t count) {
    struct attempt attempt = {cut, kw_calloc(count + 1, sizeof(struct member)),
                              .id = (long long)(kw_random_u64() >> 2)};
    for (struct kw_followed_shard *shard = shards; shard < shards + count; shard++) {
        KW_ASSERT(shard->obstacle[0] != '\0' || (shard->control != NULL && shard->feed != NULL));
        if (shard->obstacle[0] == '\0')
            attempt.members[attempt.count++].shard = shard;
        else if (attempt.absence == NULL)
            attempt.absence = shard->obstacle;
    }
    bool good = read_slots(&attempt) && schedule(&attempt) && collect(&attempt) && read_slots(&attempt);
    json_t *point = good ? describe(&attempt) : NULL;
    for (size_t i = 0; i < attempt.count; i++) freeReplyObject(attempt.members[i].reply);
    kw_free(attempt.members);
    return point;
}
