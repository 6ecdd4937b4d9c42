/*
 * Applies every event of the reachable bodies until no set grows. The sets and the graph's arrays can move whenever
 * something is added, so loops use indexes.
 *
 * Tables that are keys, errors or a __newindex, the metamethods of operators and code from loadstring() are not
 * followed.
 */
#include "lua/client_scripts/flow_solver.h"

#include <string.h>

#include "base/alloc.h"

/* The built-in objects that matter. Any other function of the server neither changes nor returns an argument. */
enum built_in {
    NOT_BUILT_IN,
    GLOBALS, /* the kinds from here to CODEC are tables */
    REDIS,
    TABLE,
    STRING,
    MATH,
    OS,
    COROUTINE,
    CODEC,
    REGISTER,
    IMPURE,
    INSERT,
    REMOVE,
    RAWSET,
    SET_METATABLE,
    GET_METATABLE,
    GET_ANY,   /* returns any field of its first argument */
    NEXT,      /* does so as its second result */
    NEXT_ITEM, /* likewise, but only from the array */
    PAIRS,
    IPAIRS,
    UNPACK,
    PASS, /* returns its arguments */
    PROTECT,
    HANDLE,    /* does so too, with an error handler as its second argument */
    CALL_BACK, /* calls any function among its arguments */
    DECODE,
    ITERATE, /* returns a function that has a state */
    ITERATOR,
    BUILT_INS
};

/* clang-format off */
static const struct { enum built_in table, value; const char *name; } rows[] = {
    {GLOBALS, GLOBALS, "_G"}, {GLOBALS, REDIS, "redis"}, {GLOBALS, REDIS, "server"}, {GLOBALS, TABLE, "table"},
    {GLOBALS, STRING, "string"}, {GLOBALS, MATH, "math"}, {GLOBALS, OS, "os"}, {GLOBALS, COROUTINE, "coroutine"},
    {GLOBALS, CODEC, "cjson"}, {GLOBALS, CODEC, "cmsgpack"}, {GLOBALS, RAWSET, "rawset"}, {GLOBALS, GET_ANY, "rawget"},
    {GLOBALS, SET_METATABLE, "setmetatable"}, {GLOBALS, NEXT, "next"}, {GLOBALS, PAIRS, "pairs"},
    {GLOBALS, IPAIRS, "ipairs"}, {GLOBALS, UNPACK, "unpack"}, {GLOBALS, PASS, "assert"}, {GLOBALS, PASS, "select"},
    {GLOBALS, PROTECT, "pcall"}, {GLOBALS, HANDLE, "xpcall"}, {GLOBALS, GET_METATABLE, "getmetatable"},
    {REDIS, REGISTER, "register_function"}, {REDIS, IMPURE, "call"}, {REDIS, IMPURE, "pcall"},
    {REDIS, IMPURE, "acl_check_cmd"}, {MATH, IMPURE, "random"}, {OS, IMPURE, "clock"},
    {TABLE, INSERT, "insert"}, {TABLE, REMOVE, "remove"}, {TABLE, REMOVE, "sort"}, {TABLE, CALL_BACK, "foreach"},
    {TABLE, CALL_BACK, "foreachi"}, {STRING, CALL_BACK, "gsub"}, {STRING, ITERATE, "gmatch"}, {STRING, ITERATE, "gfind"},
    {COROUTINE, ITERATE, "wrap"}, {COROUTINE, ITERATE, "create"}, {COROUTINE, REMOVE, "resume"},
    {CODEC, DECODE, "decode"}, {CODEC, DECODE, "unpack"},
};
/* clang-format on */

enum { PROTOTYPE_DEPTH_MAX = 8, CALL_DEPTH_MAX = 4 };

struct solver {
    struct kw_flow_graph *graph;
    bool *is_reached; /* owned; for each body */
    bool has_changed;
    unsigned objects[BUILT_INS], empty_node;
    unsigned metatables; /* a node with those of all tables */
    unsigned row_fields[KW_ARRAY_LEN(rows)], index_field, callback_field;
};

/* One call, which a built-in function can make for an event too. */
struct call {
    unsigned event;
    unsigned skipped; /* of the event's arguments */
    unsigned results; /* the first node, or 0 */
    unsigned shift;   /* the position of the first result among those */
    unsigned passed;  /* if this node is set, it stands for all arguments instead */
    unsigned depth;
};

/* Keeps the set sorted. A loop over it may then miss the new item, but the next pass does not. */
static void add_to_set(struct solver *s, struct kw_flow_set *set, unsigned item) {
    enum { STEPS_PER_SEARCH = 4, MOVES_PER_STEP = 16 };
    unsigned low = 0;
    for (unsigned high = set->count; low < high;) {
        unsigned middle = low + (high - low) / 2;
        if (set->items[middle] < item)
            low = middle + 1;
        else
            high = middle;
    }
    s->graph->steps += STEPS_PER_SEARCH;
    if (low < set->count && set->items[low] == item) return;
    kw_flow_graph_set_append(set, item);
    memmove(set->items + low + 1, set->items + low, (set->count - 1 - low) * sizeof(*set->items));
    s->graph->steps += (set->count - low) / MOVES_PER_STEP;
    set->items[low] = item;
    s->has_changed = true;
}

static void add(struct solver *s, unsigned node, unsigned object) {
    if (node) add_to_set(s, kw_flow_graph_node(s->graph, node), object);
}

/* Returns a node's nth object, or 0 after the last. */
static unsigned object_in(const struct solver *s, unsigned node, unsigned nth) {
    const struct kw_flow_set *set = kw_flow_graph_node(s->graph, node);
    return nth < set->count && !kw_flow_graph_is_exhausted(s->graph) ? set->items[nth] : 0;
}

#define FOR_OBJECTS(object, s, node)                                                                                   \
    for (unsigned nth_##object = 0, object; (object = object_in(s, node, nth_##object++));)

static void copy(struct solver *s, unsigned to, unsigned from) {
    if (!to) return;
    FOR_OBJECTS(object, s, from) add(s, to, object);
}

static void copy_functions(struct solver *s, unsigned to, unsigned from) {
    FOR_OBJECTS(object, s, from) {
        const struct kw_flow_object *source = kw_flow_graph_object(s->graph, object);
        if (source->call_body || source->built_in > CODEC) add(s, to, object);
    }
}

/* ---- Fields */

static unsigned field_node(struct solver *s, unsigned object, unsigned field) {
    struct kw_flow_set *pairs = &kw_flow_graph_object(s->graph, object)->field_nodes;
    for (unsigned i = 0; i < pairs->count; i += 2, s->graph->steps++)
        if (pairs->items[i] == field) return pairs->items[i + 1];
    kw_flow_graph_set_append(pairs, field);
    kw_flow_graph_set_append(pairs, kw_flow_graph_add_nodes(s->graph, 1));
    return pairs->items[pairs->count - 1];
}

static void get_built_in(struct solver *s, unsigned to, enum built_in table, unsigned field) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++, s->graph->steps++)
        if (rows[i].table == table && (s->row_fields[i] == field || field == KW_FLOW_ANY_FIELD))
            add(s, to, s->objects[rows[i].value]);
}

static void get(struct solver *s, unsigned to, unsigned table, unsigned field, unsigned depth) {
    FOR_OBJECTS(object, s, table) {
        const struct kw_flow_object *source = kw_flow_graph_object(s->graph, object);
        if (source->built_in) get_built_in(s, to, source->built_in, field);
        for (unsigned i = 0; i < source->field_nodes.count; i += 2, s->graph->steps++) {
            unsigned other = source->field_nodes.items[i], node = source->field_nodes.items[i + 1];
            if (other != KW_FLOW_PROTOTYPE_FIELD) {
                if (other == field || other == KW_FLOW_ANY_FIELD || field == KW_FLOW_ANY_FIELD) copy(s, to, node);
            } else if (depth < PROTOTYPE_DEPTH_MAX) {
                get(s, to, node, field, depth + 1);
            }
        }
    }
}

/* The server's own tables are read-only. Classes often repeat `self.__index = self`, which changes nothing. */
static void set(struct solver *s, unsigned event, unsigned table, unsigned field, unsigned from) {
    FOR_OBJECTS(object, s, table) {
        unsigned built_in = kw_flow_graph_object(s->graph, object)->built_in;
        if (built_in && built_in != ITERATOR) continue;
        if (from) copy(s, field_node(s, object, field), from);
        if (field != s->index_field && field != KW_FLOW_PROTOTYPE_FIELD)
            add_to_set(s, &kw_flow_graph_event(s->graph, event)->changed, object);
    }
}

/* ---- Calls */

static unsigned argument(const struct solver *s, const struct call *call, unsigned nth) {
    const struct kw_flow_event *event = kw_flow_graph_event(s->graph, call->event);
    if (call->passed) return call->passed;
    if (event->argument_count == 0) return 0;
    const struct kw_flow_value *values = (const struct kw_flow_value *)s->graph->values.data + event->first_argument;
    nth += call->skipped;
    if (nth < event->argument_count) return values[nth].node;
    struct kw_flow_value last = values[event->argument_count - 1];
    unsigned further = nth - event->argument_count + 1;
    return last.expands ? last.node + (further < KW_FLOW_RESULTS ? further : KW_FLOW_RESULTS - 1) : 0;
}

/* Returns how many arguments can differ. */
static unsigned argument_count(const struct solver *s, const struct call *call) {
    return kw_flow_graph_event(s->graph, call->event)->argument_count + KW_FLOW_RESULTS;
}

static unsigned result(const struct call *call, unsigned nth) {
    nth += call->shift;
    return call->results ? call->results + (nth < KW_FLOW_RESULTS ? nth : KW_FLOW_RESULTS - 1) : 0;
}

static void reach(struct solver *s, unsigned body) {
    s->has_changed |= !s->is_reached[body];
    s->is_reached[body] = true;
}

static void call_body(struct solver *s, const struct call *call, unsigned index) {
    const struct kw_flow_body *body = kw_flow_graph_body(s->graph, index);
    reach(s, index);
    add_to_set(s, &kw_flow_graph_event(s->graph, call->event)->callees, index);
    for (unsigned i = 0; i < body->parameter_count + argument_count(s, call); i++, s->graph->steps++) {
        bool is_named = i < body->parameter_count;
        unsigned to = is_named ? kw_flow_graph_variable(s->graph, body->first_parameter + i)->node : body->varargs;
        copy(s, to, argument(s, call, i));
    }
    for (unsigned i = 0; i < KW_FLOW_RESULTS; i++) copy(s, result(call, i), body->results + i);
}

static void register_callbacks(struct solver *s, unsigned node) {
    FOR_OBJECTS(object, s, node) {
        unsigned body = kw_flow_graph_object(s->graph, object)->call_body;
        if (!body) continue;
        reach(s, body);
        add_to_set(s, &s->graph->callbacks, body);
    }
}

/* Returns the object that the call creates, which is the same each time. */
static unsigned create(struct solver *s, const struct call *call, enum built_in built_in) {
    struct kw_flow_event *event = kw_flow_graph_event(s->graph, call->event);
    struct kw_flow_object object = {built_in, .is_lasting = kw_flow_graph_body(s->graph, event->body)->is_load};
    if (!event->created) event->created = kw_flow_graph_add_object(s->graph, object);
    add(s, result(call, 0), event->created);
    return event->created;
}

static void call_node(struct solver *s, struct call call, unsigned callee);

/* Calls the functions in a node with `passed` as each argument, and drops their results. */
static void call_back(struct solver *s, const struct call *call, unsigned callee, unsigned passed) {
    struct call inner = {.event = call->event, .passed = passed ? passed : s->empty_node, .depth = call->depth + 1};
    call_node(s, inner, callee);
}

static void set_metatable(struct solver *s, const struct call *call) {
    unsigned table = argument(s, call, 0);
    copy(s, result(call, 0), table);
    copy(s, s->metatables, argument(s, call, 1));
    FOR_OBJECTS(metatable, s, argument(s, call, 1)) {
        set(s, call->event, table, KW_FLOW_PROTOTYPE_FIELD, field_node(s, metatable, s->index_field));
        for (unsigned i = 0; i < kw_flow_graph_object(s->graph, metatable)->field_nodes.count; i += 2) {
            const unsigned *pair = kw_flow_graph_object(s->graph, metatable)->field_nodes.items + i;
            struct kw_arg name = ((const struct kw_arg *)s->graph->fields.data)[pair[0]];
            if (kw_starts_with(name.data, name.len, "__")) call_back(s, call, pair[1], table);
        }
    }
}

static void call_on_table(struct solver *s, const struct call *call, enum built_in function) {
    unsigned table = argument(s, call, 0);
    switch (function) {
    case INSERT:
    case RAWSET:
        for (unsigned i = 1; i <= 2; i++)
            set(s, call->event, table, function == INSERT ? KW_FLOW_ITEM_FIELD : KW_FLOW_ANY_FIELD,
                argument(s, call, i));
        break;
    case REMOVE:
        set(s, call->event, table, KW_FLOW_ITEM_FIELD, 0);
        get(s, result(call, 0), table, KW_FLOW_ITEM_FIELD, 0);
        call_back(s, call, argument(s, call, 1), 0);
        break;
    case SET_METATABLE: set_metatable(s, call); break;
    case GET_METATABLE: copy(s, result(call, 0), s->metatables); break;
    case GET_ANY: get(s, result(call, 0), table, KW_FLOW_ANY_FIELD, 0); break;
    case NEXT: get(s, result(call, 1), table, KW_FLOW_ANY_FIELD, 0); break;
    case NEXT_ITEM: get(s, result(call, 1), table, KW_FLOW_ITEM_FIELD, 0); break;
    case PAIRS:
    case IPAIRS:
        add(s, result(call, 0), s->objects[function == PAIRS ? NEXT : NEXT_ITEM]);
        copy(s, result(call, 1), table);
        break;
    case UNPACK:
        for (unsigned i = 0; i < KW_FLOW_RESULTS; i++) get(s, result(call, i), table, KW_FLOW_ITEM_FIELD, 0);
        break;
    default: break;
    }
}

static void call_built_in(struct solver *s, const struct call *call, enum built_in function) {
    struct call inner = *call;
    switch (function) {
    case REGISTER:
        register_callbacks(s, argument(s, call, 1));
        FOR_OBJECTS(table, s, argument(s, call, 0)) register_callbacks(s, field_node(s, table, s->callback_field));
        break;
    case IMPURE: kw_flow_graph_event(s->graph, call->event)->is_impure = true; break;
    case PASS:
        for (unsigned i = 0; i < argument_count(s, call) * KW_FLOW_RESULTS; i++)
            copy(s, result(call, i % KW_FLOW_RESULTS), argument(s, call, i / KW_FLOW_RESULTS));
        break;
    case HANDLE: call_back(s, call, argument(s, call, 1), 0); [[fallthrough]];
    case PROTECT:
        inner.skipped++;
        inner.shift++;
        inner.depth++;
        call_node(s, inner, argument(s, call, 0));
        break;
    case DECODE: {
        unsigned decoded = create(s, call, NOT_BUILT_IN);
        add(s, field_node(s, decoded, KW_FLOW_ANY_FIELD), decoded);
        break;
    }
    case ITERATE:
    case CALL_BACK:
        if (function == ITERATE) (void)create(s, call, ITERATOR);
        for (unsigned i = 0; i < argument_count(s, call); i++) call_back(s, call, argument(s, call, i), 0);
        break;
    default: call_on_table(s, call, function);
    }
}

static void call_node(struct solver *s, struct call call, unsigned callee) {
    struct kw_flow_event *event = kw_flow_graph_event(s->graph, call.event);
    bool is_load = kw_flow_graph_body(s->graph, event->body)->is_load;
    if (call.depth > CALL_DEPTH_MAX) return;
    FOR_OBJECTS(object, s, callee) {
        const struct kw_flow_object function = *kw_flow_graph_object(s->graph, object);
        if (function.call_body)
            call_body(s, &call, is_load && function.load_body ? function.load_body : function.call_body);
        else if (function.built_in == ITERATOR)
            add_to_set(s, &event->changed, object);
        else
            call_built_in(s, &call, function.built_in);
    }
}

static void apply(struct solver *s, unsigned index) {
    const struct kw_flow_event *event = kw_flow_graph_event(s->graph, index);
    const struct call call = {.event = index, .results = event->to};
    switch (event->operation) {
    case KW_FLOW_NEW: add(s, event->to, event->from); break;
    case KW_FLOW_GLOBAL: get_built_in(s, event->to, GLOBALS, event->field); break;
    case KW_FLOW_COPY: copy(s, event->to, event->from); break;
    case KW_FLOW_FILTER: copy_functions(s, event->to, event->from); break;
    case KW_FLOW_GET: get(s, event->to, event->from, event->field, 0); break;
    case KW_FLOW_SET: set(s, index, event->to, event->field, event->from); break;
    case KW_FLOW_METHOD:
        for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++)
            if (rows[i].table == STRING && s->row_fields[i] == event->field) call_built_in(s, &call, rows[i].value);
        call_node(s, call, event->from);
        break;
    case KW_FLOW_CALL: call_node(s, call, event->from); break;
    case KW_FLOW_LAZY: reach(s, event->to); break;
    case KW_FLOW_READ:
    case KW_FLOW_RETURN:
    case KW_FLOW_WRITE: break;
    }
}

void kw_flow_solver_run(struct kw_flow_graph *graph) {
    struct solver s = {.graph = graph,
                       .is_reached = kw_calloc(KW_FLOW_COUNT(graph->bodies, struct kw_flow_body), sizeof(bool)),
                       .empty_node = kw_flow_graph_add_nodes(graph, 1),
                       .metatables = kw_flow_graph_add_nodes(graph, 1),
                       .index_field = kw_flow_graph_field(graph, kw_arg_of("__index")),
                       .callback_field = kw_flow_graph_field(graph, kw_arg_of("callback"))};
    for (unsigned i = GLOBALS; i < BUILT_INS; i++)
        s.objects[i] = kw_flow_graph_add_object(graph, (struct kw_flow_object){.built_in = i});
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++)
        s.row_fields[i] = kw_flow_graph_field(graph, kw_arg_of(rows[i].name));
    reach(&s, 1);
    while (s.has_changed && !kw_flow_graph_is_exhausted(graph)) {
        s.has_changed = false;
        for (unsigned i = 1; i < KW_FLOW_COUNT(graph->events, struct kw_flow_event); i++, graph->steps++)
            if (s.is_reached[kw_flow_graph_event(graph, i)->body]) apply(&s, i);
    }
    kw_free(s.is_reached);
}
