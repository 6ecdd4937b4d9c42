/* Judges the solved flow graph (flow_graph.h). */
#include "lua/client_scripts/library_state.h"

#include <ctype.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "lua/client_scripts/flow_solver.h"
#include "lua/client_scripts/shebang.h"

enum { SUMMARY_DEPTH_MAX = 8 };

struct judge {
    struct kw_flow_graph graph;
    struct kw_arg code;
    unsigned body_count, event_count;
    struct kw_flow_set *events; /* owned; for each body, its events */
    struct kw_flow_set eager;   /* the bodies that run on every call, and the lazy initializations in them */
    unsigned *marks, mark;      /* owned; for each body, the last walk that has visited it */
};

static struct kw_flow_event *event_at(const struct judge *j, unsigned index) {
    return kw_flow_graph_event(&j->graph, index);
}

static bool is_lazy(const struct judge *j, unsigned body) {
    return kw_flow_graph_body(&j->graph, body)->is_lazy;
}

/* ---- Declared caches */

static bool is_word_byte(char byte) {
    return isalnum((unsigned char)byte) || byte == '_' || byte == '*';
}

/* The names are separated by spaces or commas, and end with the line or at any other symbol. */
static bool is_declared(struct kw_arg code, struct kw_arg name) {
    static const char mark[] = "keyway:cache ";
    const char *end = code.data + code.len;
    for (const char *at = code.data; (at = memmem(at, (size_t)(end - at), mark, strlen(mark)));) {
        for (at += strlen(mark); at < end && (*at == ' ' || *at == ',' || is_word_byte(*at));) {
            struct kw_arg word = {at, 0};
            for (; at < end && is_word_byte(*at); at++) word.len++;
            if (word.len && kw_arg_same(word, name)) return true;
            at += word.len == 0;
        }
    }
    return false;
}

static bool is_cache(struct judge *j, unsigned variable) {
    enum { BYTES_PER_STEP = 16 };
    j->graph.steps += j->code.len / BYTES_PER_STEP;
    return is_declared(j->code, kw_flow_graph_variable(&j->graph, variable)->name);
}

/* ---- Walks */

static void visit(struct judge *j, struct kw_flow_set *found, unsigned body) {
    if (j->marks[body] != j->mark) kw_flow_graph_set_append(found, body);
    j->marks[body] = j->mark;
}

/* Returns the bodies that these can run, which the caller frees. Does not enter any further lazy initialization. */
static struct kw_flow_set walk(struct judge *j, const unsigned *roots, unsigned count) {
    struct kw_flow_set found = {0};
    j->mark++;
    for (unsigned i = 0; i < count; i++) visit(j, &found, roots[i]);
    for (unsigned i = 0; i < found.count; i++) {
        const struct kw_flow_set *events = &j->events[found.items[i]];
        for (unsigned n = 0; n < events->count && (i < count || !is_lazy(j, found.items[i])); n++, j->graph.steps++) {
            const struct kw_flow_event *event = event_at(j, events->items[n]);
            if (event->operation == KW_FLOW_LAZY) visit(j, &found, event->to);
            for (unsigned k = 0; k < event->callees.count; k++) visit(j, &found, event->callees.items[k]);
        }
    }
    return found;
}

/* Returns the events that a lazy initialization can run, which the caller frees. */
static struct kw_flow_set events_of_lazy(struct judge *j, unsigned lazy) {
    struct kw_flow_set bodies = walk(j, &lazy, 1), events = {0};
    for (unsigned i = 0; i < bodies.count; i++) {
        const struct kw_flow_set *own = &j->events[bodies.items[i]];
        for (unsigned n = 0; n < own->count; n++) kw_flow_graph_set_append(&events, own->items[n]);
    }
    kw_free(bodies.items);
    return events;
}

/* ---- Lazy initializations */

static bool assigns_guard(const struct kw_flow_body *lazy, const struct kw_flow_event *event) {
    if (lazy->guard_variable) return event->operation == KW_FLOW_WRITE && event->to == lazy->guard_variable;
    if (lazy->guard_field == KW_FLOW_ANY_FIELD) return event->changed.count > 0;
    return event->operation == KW_FLOW_SET && event->field == lazy->guard_field;
}

/* Its result is a constant if it runs only once, and calls no command. */
static bool is_constant(struct judge *j, unsigned lazy) {
    struct kw_flow_set events = events_of_lazy(j, lazy);
    bool runs_once = false, is_pure = true;
    for (unsigned i = 0; i < events.count; i++) {
        runs_once |= assigns_guard(kw_flow_graph_body(&j->graph, lazy), event_at(j, events.items[i]));
        is_pure &= !event_at(j, events.items[i])->is_impure;
    }
    kw_free(events.items);
    return runs_once && is_pure;
}

/* ---- Variables */

/* How calls use one variable, or one field that a lazy initialization adds to a table. */
struct use {
    unsigned variable;
    unsigned table, field;     /* an object */
    unsigned write;            /* an event, preferably outside a lazy initialization */
    struct kw_flow_set lazies; /* owned; the initializations that assign it */
    uint64_t hash;             /* of one that does so directly */
    bool is_eager, is_read_lazily, has_two_values;
};

static bool writes(const struct use *use, const struct kw_flow_event *event) {
    if (use->variable) return event->operation == KW_FLOW_WRITE && event->to == use->variable;
    return event->operation == KW_FLOW_SET && event->field == use->field &&
           kw_flow_graph_set_has(&event->changed, use->table);
}

static bool reads(const struct judge *j, const struct use *use, const struct kw_flow_event *event) {
    if (use->variable) return event->operation == KW_FLOW_READ && event->from == use->variable;
    return event->operation == KW_FLOW_GET && event->field == use->field &&
           kw_flow_graph_set_has(kw_flow_graph_node(&j->graph, event->from), use->table);
}

static void note_lazy_use(struct judge *j, struct use *use, unsigned lazy) {
    struct kw_flow_set events = events_of_lazy(j, lazy);
    bool assigns = false;
    for (unsigned i = 0; i < events.count; i++) {
        const struct kw_flow_event *event = event_at(j, events.items[i]);
        use->is_read_lazily |= reads(j, use, event);
        if (!writes(use, event)) continue;
        assigns = true;
        if (event->body == lazy) {
            uint64_t hash = kw_flow_graph_body(&j->graph, lazy)->hash;
            use->has_two_values |= use->hash && use->hash != hash;
            use->hash = hash;
        }
        if (!use->write) use->write = events.items[i];
    }
    kw_free(events.items);
    if (assigns) kw_flow_graph_set_append(&use->lazies, lazy);
}

static struct use find_use(struct judge *j, struct use use) {
    for (unsigned i = 0; i < j->eager.count && !kw_flow_graph_is_exhausted(&j->graph); i++) {
        unsigned body = j->eager.items[i];
        if (is_lazy(j, body)) note_lazy_use(j, &use, body);
        for (unsigned n = 0; !is_lazy(j, body) && n < j->events[body].count; n++, j->graph.steps++) {
            const struct kw_flow_event *event = event_at(j, j->events[body].items[n]);
            if (!writes(&use, event) || use.is_eager) continue;
            use.is_eager = true;
            use.write = j->events[body].items[n];
        }
    }
    return use;
}

/* Returns true if this event, or one that has certainly run before it, assigns the variable. */
static bool is_assigned(struct judge *j, const struct use *use, unsigned last, unsigned depth) {
    for (; last && !kw_flow_graph_is_exhausted(&j->graph); last = event_at(j, last)->previous, j->graph.steps++) {
        const struct kw_flow_event *event = event_at(j, last);
        if (writes(use, event)) return true;
        if (event->operation == KW_FLOW_LAZY && kw_flow_graph_set_has(&use->lazies, event->to)) return true;
        bool all_assign = event->callees.count > 0 && depth < SUMMARY_DEPTH_MAX;
        for (unsigned i = 0; all_assign && i < event->callees.count; i++)
            all_assign =
                is_assigned(j, use, kw_flow_graph_body(&j->graph, event->callees.items[i])->certain, depth + 1);
        if (all_assign) return true;
    }
    return false;
}

/* Returns true if a call can read the value that an earlier call has left. */
static bool is_read_first(struct judge *j, const struct use *use) {
    struct kw_flow_set found = {0};
    bool is_read = false;
    j->mark++;
    for (unsigned i = 0; i < j->graph.callbacks.count; i++) visit(j, &found, j->graph.callbacks.items[i]);
    for (unsigned i = 0; i < found.count && !is_read; i++) {
        const struct kw_flow_set *events = &j->events[found.items[i]];
        for (unsigned n = 0; n < events->count; n++, j->graph.steps++) {
            const struct kw_flow_event *event = event_at(j, events->items[n]);
            bool is_other_lazy = event->operation == KW_FLOW_LAZY && !kw_flow_graph_set_has(&use->lazies, event->to);
            if (!reads(j, use, event) && !event->callees.count && !is_other_lazy) continue;
            if (is_assigned(j, use, event->previous, 0)) continue;
            if (is_other_lazy) visit(j, &found, event->to);
            is_read |= reads(j, use, event);
            for (unsigned k = 0; k < event->callees.count; k++) visit(j, &found, event->callees.items[k]);
        }
    }
    kw_free(found.items);
    return is_read;
}

/* What an event or a body does to a variable, from best to worst. KEEPS may also restore it. */
enum effect { RESTORES, KEEPS, CHANGES };

static enum effect effect_of_event(const struct judge *j, const enum effect *effects, unsigned variable,
                                   unsigned index) {
    const struct kw_flow_event *event = event_at(j, index);
    if (event->operation == KW_FLOW_WRITE && event->to == variable)
        return event->literal == kw_flow_graph_variable(&j->graph, variable)->initial ? RESTORES : CHANGES;
    enum effect effect = event->callees.count ? RESTORES : KEEPS;
    for (unsigned i = 0; i < event->callees.count; i++) effect = MAX(effect, effects[event->callees.items[i]]);
    return effect;
}

/* A body's events are in the order of its text, so a restore must certainly run between the last change and a return.
 */
static enum effect effect_of_body(struct judge *j, const enum effect *effects, unsigned variable, unsigned body) {
    enum effect effect = RESTORES;
    unsigned change = 0;
    for (unsigned n = 0; n < j->events[body].count && !kw_flow_graph_is_exhausted(&j->graph); n++) {
        unsigned index = j->events[body].items[n], last = event_at(j, index)->previous;
        j->graph.steps += 1 + event_at(j, index)->callees.count;
        if (effect_of_event(j, effects, variable, index) == CHANGES) change = index;
        if (event_at(j, index)->operation != KW_FLOW_RETURN) continue;
        for (; last > change && effect_of_event(j, effects, variable, last) != RESTORES;
             last = event_at(j, last)->previous)
            j->graph.steps += 1 + event_at(j, last)->callees.count;
        if (last <= change) effect = MAX(effect, change ? CHANGES : KEEPS);
    }
    return effect;
}

static bool is_written_at_load(struct judge *j, const struct use *use) {
    struct kw_flow_set bodies = walk(j, &(unsigned){1}, 1);
    bool is_written = use->lazies.count > 0;
    for (unsigned i = 0; i < bodies.count; i++) {
        const struct kw_flow_set *events = &j->events[bodies.items[i]];
        for (unsigned n = 0; n < events->count; n++) is_written |= writes(use, event_at(j, events->items[n]));
    }
    kw_free(bodies.items);
    return is_written;
}

/* Returns true if each call leaves the variable at its initial value, as when it only passes something to helpers. */
static bool is_restored(struct judge *j, const struct use *use) {
    if (!kw_flow_graph_variable(&j->graph, use->variable)->initial || is_written_at_load(j, use)) return false;
    enum effect *effects = kw_calloc(j->body_count, sizeof(*effects));
    for (bool has_changed = true; has_changed && !kw_flow_graph_is_exhausted(&j->graph);) {
        has_changed = false;
        for (unsigned i = j->eager.count; i > 0; i--) {
            unsigned body = j->eager.items[i - 1];
            enum effect effect = effect_of_body(j, effects, use->variable, body);
            has_changed |= effect > effects[body];
            effects[body] = MAX(effects[body], effect);
        }
    }
    bool is_restored = true;
    for (unsigned i = 0; i < j->graph.callbacks.count; i++)
        is_restored &= effects[j->graph.callbacks.items[i]] != CHANGES;
    kw_free(effects);
    return is_restored;
}

/* Returns an event that makes the subject a state, or 0. `variable` is or holds the subject. */
static unsigned find_change(struct judge *j, struct use subject, unsigned variable) {
    struct use use = find_use(j, subject);
    bool is_state = use.write && (use.has_two_values || (use.is_eager && use.is_read_lazily) ||
                                  (is_read_first(j, &use) && !is_restored(j, &use)));
    kw_free(use.lazies.items);
    return is_state && !is_cache(j, variable) ? use.write : 0;
}

static struct kw_library_state state_of(const struct judge *j, unsigned variable, unsigned event) {
    return (struct kw_library_state){kw_flow_graph_variable(&j->graph, variable)->name, event_at(j, event)->line,
                                     false};
}

static struct kw_library_state check_variables(struct judge *j) {
    struct kw_library_state state = {0};
    bool *is_checked = kw_calloc(KW_FLOW_COUNT(j->graph.variables, struct kw_flow_variable), sizeof(bool));
    for (unsigned i = 1; i < j->event_count && !state.variable.len && !kw_flow_graph_is_exhausted(&j->graph); i++) {
        unsigned variable = event_at(j, i)->to;
        if (event_at(j, i)->operation != KW_FLOW_WRITE || is_checked[variable]) continue;
        is_checked[variable] = true;
        unsigned change = find_change(j, (struct use){.variable = variable}, variable);
        if (change) state = state_of(j, variable, change);
    }
    kw_free(is_checked);
    return state;
}

/* ---- Tables */

/* Makes `variable` the owner of a node's objects that have none, and appends them to `found`. */
static void claim(struct judge *j, unsigned *owners, struct kw_flow_set *found, unsigned node, unsigned variable) {
    const struct kw_flow_set *objects = kw_flow_graph_node(&j->graph, node);
    for (unsigned i = 0; i < objects->count; i++) {
        if (owners[objects->items[i]]) continue;
        owners[objects->items[i]] = variable;
        kw_flow_graph_set_append(found, objects->items[i]);
    }
}

/* Gives the objects of a variable, and all that they contain, to that variable. */
static void claim_deeply(struct judge *j, unsigned *owners, unsigned variable) {
    struct kw_flow_set found = {0};
    claim(j, owners, &found, kw_flow_graph_variable(&j->graph, variable)->node, variable);
    for (unsigned i = 0; i < found.count; i++) {
        const struct kw_flow_set *pairs = &kw_flow_graph_object(&j->graph, found.items[i])->field_nodes;
        for (unsigned n = 0; n < pairs->count; n += 2) claim(j, owners, &found, pairs->items[n + 1], variable);
    }
    kw_free(found.items);
}

/* Returns the variable to name for each object, which the caller frees. The top level's come first. */
static unsigned *find_owners(struct judge *j) {
    unsigned *owners = kw_calloc(KW_FLOW_COUNT(j->graph.objects, struct kw_flow_object), sizeof(*owners));
    bool has_caches = memmem(j->code.data, j->code.len, "keyway:cache", strlen("keyway:cache")) != NULL;
    enum { CACHES, TOP_LEVEL, OTHERS };
    for (int round = has_caches ? CACHES : TOP_LEVEL; round <= OTHERS; round++) {
        for (unsigned i = 1; i < KW_FLOW_COUNT(j->graph.variables, struct kw_flow_variable); i++) {
            const struct kw_flow_variable *variable = kw_flow_graph_variable(&j->graph, i);
            if (!kw_flow_graph_body(&j->graph, variable->body)->is_load || kw_flow_graph_is_exhausted(&j->graph))
                continue;
            if (kw_flow_graph_node(&j->graph, variable->node)->count == 0) continue;
            if (round == OTHERS || (round == TOP_LEVEL ? variable->body == 1 : is_cache(j, i)))
                claim_deeply(j, owners, i);
        }
    }
    return owners;
}

/* A lazy initialization may fill any table. If it sets its own guard there, no call may read that beforehand. */
static struct kw_library_state check_change(struct judge *j, const unsigned *owners, unsigned index) {
    const struct kw_flow_event *event = event_at(j, index);
    const struct kw_flow_body *body = kw_flow_graph_body(&j->graph, event->body);
    if (body->is_lazy && (event->field != body->guard_field || event->field == KW_FLOW_ANY_FIELD))
        return (struct kw_library_state){0};
    for (unsigned i = 0; i < event->changed.count && !kw_flow_graph_is_exhausted(&j->graph); i++) {
        unsigned table = event->changed.items[i], owner = owners[table];
        if (!kw_flow_graph_object(&j->graph, table)->is_lasting || !owner || is_cache(j, owner)) continue;
        if (!body->is_lazy || find_change(j, (struct use){.table = table, .field = event->field}, owner))
            return state_of(j, owner, index);
    }
    return (struct kw_library_state){0};
}

static struct kw_library_state check_tables(struct judge *j) {
    unsigned *owners = find_owners(j);
    struct kw_library_state state = {0};
    for (unsigned i = 0; i < j->eager.count; i++) {
        const struct kw_flow_set *events = &j->events[j->eager.items[i]];
        for (unsigned n = 0; n < events->count && !state.variable.len; n++)
            state = check_change(j, owners, events->items[n]);
    }
    kw_free(owners);
    return state;
}

/* ---- The whole library */

static void judge_init(struct judge *j, struct kw_arg code, const struct kw_flow_set *ordinary, size_t steps) {
    *j = (struct judge){.code = code};
    kw_flow_graph_init(&j->graph, code, ordinary);
    j->graph.steps += steps;
    if (!j->graph.is_invalid) kw_flow_solver_run(&j->graph);
    j->body_count = KW_FLOW_COUNT(j->graph.bodies, struct kw_flow_body);
    j->event_count = KW_FLOW_COUNT(j->graph.events, struct kw_flow_event);
    j->events = kw_calloc(j->body_count, sizeof(*j->events));
    j->marks = kw_calloc(j->body_count, sizeof(*j->marks));
    for (unsigned i = 1; i < j->event_count; i++) kw_flow_graph_set_append(&j->events[event_at(j, i)->body], i);
    j->eager = walk(j, j->graph.callbacks.items, j->graph.callbacks.count);
}

static void judge_deinit(struct judge *j) {
    for (unsigned i = 0; i < j->body_count; i++) kw_free(j->events[i].items);
    kw_free(j->events);
    kw_free(j->marks);
    kw_free(j->eager.items);
    kw_flow_graph_deinit(&j->graph);
}

/* Adds the lazy initializations that are none. Returns true if there are any. */
static bool find_ordinary(struct judge *j, struct kw_flow_set *ordinary) {
    unsigned known = ordinary->count;
    for (unsigned i = 0; i < j->eager.count && !kw_flow_graph_is_exhausted(&j->graph); i++) {
        unsigned body = j->eager.items[i];
        if (is_lazy(j, body) && !is_constant(j, body))
            kw_flow_graph_set_append(ordinary, (unsigned)kw_flow_graph_body(&j->graph, body)->offset);
    }
    return ordinary->count > known;
}

struct kw_library_state kw_library_state_find(struct kw_arg code) {
    if (!kw_shebang_is_lua(code.data, code.len) || is_declared(code, kw_arg_of("*")))
        return (struct kw_library_state){0};
    struct kw_flow_set ordinary = {0};
    struct judge j;
    judge_init(&j, code, &ordinary, 0);
    while (find_ordinary(&j, &ordinary)) {
        size_t steps = j.graph.steps;
        judge_deinit(&j);
        judge_init(&j, code, &ordinary, steps);
    }
    struct kw_library_state state = check_variables(&j);
    if (!state.variable.len) state = check_tables(&j);
    if (kw_flow_graph_is_exhausted(&j.graph)) state = (struct kw_library_state){.is_unknown = true};
    if (j.graph.is_invalid) state = (struct kw_library_state){0};
    judge_deinit(&j);
    kw_free(ordinary.items);
    return state;
}
