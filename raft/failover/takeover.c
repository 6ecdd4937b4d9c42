/* See takeover.h. A replica may not SETSLOT, but DELSLOTS: so it forgets what it would claim wrongly. */
#include "raft/failover/takeover.h"

#include <stdio.h>

#include "base/base.h"
#include "base/error.h"
#include "cluster/failover/plan.h"
#include "raft/leader/expiry.h"
#include "raft/leader/handover.h"

/* ARGV: expiry, run id, "STEP TARGET SLOT SLOT ..." of the window that is on its way, "EPOCH COUNT ,RANGES ,RANGES":
 * the slots that are expected, and those of other shards. */
static const char script[] = KW_EXPIRY_CHECK
    "if not redis.call('INFO', 'server'):find(ARGV[2], 1, true) then return redis.error_reply('ERR restarted') end\n"
    "local step, target, window = ARGV[3]:match('^(%a+) (%S+) (.*)$')\n"
    "local epoch, count, expected, others = ARGV[4]:match('^(%d+) (%d+) (%S*) (%S*)$')\n"
    "local function each(text, visit)\n"
    "  for first, last in text:gmatch('[ ,](%d+)%-?(%d*)') do\n"
    "    for slot = tonumber(first), tonumber(last) or tonumber(first) do visit(slot) end\n"
    "  end\n"
    "end\n"
    "for slot in string.gmatch(step == 'claim' and window or '', '%d+') do\n"
    "  redis.pcall('CLUSTER', 'DELSLOTS', slot)\n"
    "end\n"
    "local before, claimed, claims = '\\n' .. redis.call('CLUSTER', 'NODES'), {}, 0\n"
    "local function claim(slot) claimed[slot], claims = true, claims + 1 end\n"
    "local primary = before:match('myself,slave%S* (%x+)') or '-'\n"
    "local at, slots = before:match('\\n' .. primary .. ' [^\\n]- (%d+) %a*connected([^\\n]*)')\n"
    "if at and tonumber(at) <= tonumber(epoch) then each(slots, claim) end\n"
    "each(before:match('myself[^\\n]*connected([^\\n]*)') or '', claim)\n"
    "each(claims > 0 and others or '', function(slot)\n"
    "  if claimed[slot] then redis.pcall('CLUSTER', 'DELSLOTS', slot) end\n"
    "end)\n"
    "local done = redis.call('CLUSTER', 'FAILOVER', 'TAKEOVER')\n"
    "local kept, own, added = {}, 0, 0\n"
    "local nodes = redis.call('CLUSTER', 'NODES')\n"
    "each(nodes:match('myself[^\\n]*connected([^\\n]*)'), function(slot) kept[slot], own = true, own + 1 end)\n"
    "if own < tonumber(count) then\n"
    "  for at, slots in nodes:gmatch(' (%d+) %a*connected([^\\n]*)') do\n"
    "    if tonumber(at) > tonumber(epoch) then each(slots, function(slot) kept[slot] = true end) end\n"
    "  end\n"
    "  each(expected, function(slot)\n"
    "    if kept[slot] then return end\n"
    "    redis.pcall('CLUSTER', 'DELSLOTS', slot)\n"
    "    if not redis.pcall('CLUSTER', 'ADDSLOTS', slot).err then added = added + 1 end\n"
    "  end)\n"
    "end\n"
    /* With a lock in the window, this node still has all of its keys, and the holder may need any of its slots. */
    "local locked = false\n"
    "for slot in string.gmatch(step == 'open' and window or '', '%d+') do\n"
    "  local refusal = redis.pcall('CLUSTER', 'SETSLOT', slot, 'MIGRATING', target).err\n"
    "  locked = locked or refusal and refusal:find('LOCKED')\n"
    "end\n"
    "for slot in string.gmatch(locked and window or '', '%d+') do redis.pcall('CLUSTER', 'SETSLOT', slot, 'STABLE') "
    "end\n"
    "return added > 0 and added or done";

static void print_expected(struct kw_str *out, const struct kw_map *map, int shard, const struct kw_slot_set *gone) {
    struct kw_slot_set slots = {0}, others = {0};
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && shard >= 0; slot++) {
        if (map->owner[slot] >= 0) kw_slot_set_add(map->owner[slot] == shard ? &slots : &others, slot);
    }
    kw_slot_set_subtract(&slots, gone);
    kw_slot_set_subtract(&others, gone);
    kw_str_printf(out, "%llu %u ,", (unsigned long long)map->highest_epoch, kw_slot_set_count(&slots));
    kw_slot_set_print(out, &slots);
    kw_str_append_text(out, " ,");
    kw_slot_set_print(out, &others);
}

int kw_takeover_send(struct kw_prober *prober, const char *replica, const struct kw_meta_state *state,
                     kw_control_link_reply_fn *fn, void *ctx) {
    const struct kw_probe *probe = kw_prober_find(prober, replica);
    const struct kw_map *map = kw_meta_state_map(state);
    struct kw_str window = {0}, expected = {0};
    struct kw_slot_set gone = {0};
    char expiry[24];
    if (!probe) return KW_EUNREACHABLE;
    snprintf(expiry, sizeof(expiry), "%lld", kw_expiry_us(probe, KW_FAILOVER_EXPIRE_MS));
    kw_handover_print(&window, &gone, state, replica, probe->info.valkey[0] != '\0');
    print_expected(&expected, map, kw_handover_primary(map, replica), &gone);
    const char *argv[] = {"EVAL", script, "0", expiry, probe->info.run_id, window.data, expected.data};
    int err = kw_prober_command(prober, replica, fn, ctx, KW_ARRAY_LEN(argv), argv, NULL);
    kw_str_deinit(&window);
    kw_str_deinit(&expected);
    return err;
}
