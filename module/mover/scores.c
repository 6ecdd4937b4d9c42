/* Walks a sorted set through the module API. */
#include "module/mover/scores.h"

#include "module/server/argument.h"
#include "module/server/context.h"

static bool look_up_score(rm_key *key, struct kw_text name, double *score) {
    rm_string *member = kw_string_new(name);
    bool is_found = rm.ZsetScore(key, member, score) == RM_OK;
    rm.FreeString(NULL, member);
    return is_found;
}

/* An iterator is much cheaper than lookups, but it can start only where the score changes. */
static bool walk_scores(rm_key *key, struct kw_text_list members, double *scores) {
    size_t at = 0;
    for (; at < members.count; at++) {
        if (!look_up_score(key, members.items[at], &scores[at])) return false;
        if (scores[at] < scores[0]) break;
    }
    if (at == members.count) return true;
    bool agrees = rm.ZsetLastInScoreRange(key, -__builtin_inf(), scores[at], 0, 0) == RM_OK;
    for (; agrees && at < members.count; at++) {
        rm_string *member = rm.ZsetRangeCurrentElement(key, &scores[at]);
        if (!member) return false;
        agrees = kw_text_equals(kw_text_of(member), members.items[at]);
        rm.FreeString(NULL, member);
        (void)rm.ZsetRangePrev(key);
    }
    return agrees;
}

bool kw_scores_read(struct kw_text name, struct kw_text_list members, double *scores) {
    rm_string *key_name = kw_string_new(name);
    rm_key *key =
        rm.OpenKey(kw_context, key_name, RM_OPEN_READ | RM_OPEN_NO_TOUCH | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS);
    bool succeeded = key && walk_scores(key, members, scores);
    if (key) rm.CloseKey(key);
    rm.FreeString(NULL, key_name);
    return succeeded;
}
