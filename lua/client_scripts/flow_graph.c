/*
 * Parses Lua 5.1 (section 8 of the reference manual) into events. To parse a function twice, or to retry a statement
 * that is no lazy initialization after all, the parser returns to a saved position.
 */
#include "lua/client_scripts/flow_graph.h"

#include <string.h>

#include "base/alloc.h"
#include "base/hash.h"
#include "lua/client_scripts/shebang.h"
#include "lua/client_scripts/token.h"

enum { DEPTH_MAX = 200 /* as in Lua */, STEPS_PER_TOKEN = 32, BYTES_PER_STEP = 4 };

struct position {
    struct kw_lua_scan scan;
    struct kw_lua_token token;
    unsigned line;
    uint64_t hash; /* of the tokens since the start of the current lazy initialization */
};

/* What `return` may do in the current body. */
enum returns { RETURNS_ANY, RETURNS_NEVER, RETURNS_NOTHING, RETURNS_NAME };

/* A lasting variable, or a field in one. Its tokens have the hash. */
struct guard {
    unsigned variable, field;
    bool is_field;
    uint64_t hash;
};

/* What the parser knows about the body that it is in. */
struct context {
    unsigned body, previous;
    unsigned function;        /* the body of the enclosing function */
    unsigned blocks, settled; /* the open blocks, and `previous` before the outermost */
    unsigned return_count;
    enum returns returns;
    struct guard guard; /* of a lazy initialization */
};

struct parser {
    struct kw_flow_graph *graph;
    const struct kw_flow_set *ordinary;
    const char *text;
    struct position at;
    struct context in;
    struct kw_str scope; /* owned; the indexes of the variables in scope, innermost last */
    unsigned depth;
    unsigned lazy_body; /* the innermost lazy initialization, or 0 */
    bool is_open;       /* the current lazy initialization depends on the call that runs it, or affects that call */
};

/* An expression that may turn out to be the target of an assignment. */
struct target {
    unsigned variable, table, field;
};

/* ---- The graph */

static unsigned append(struct kw_str *array, const void *item, size_t size) {
    kw_str_append(array, item, size);
    return (unsigned)(array->len / size) - 1;
}

#define APPEND(array, type, ...) append(&(array), &(type){__VA_ARGS__}, sizeof(type))

unsigned kw_flow_graph_add_nodes(struct kw_flow_graph *graph, unsigned count) {
    unsigned first = KW_FLOW_COUNT(graph->nodes, struct kw_flow_set);
    while (count-- > 0) APPEND(graph->nodes, struct kw_flow_set, 0);
    return first;
}

unsigned kw_flow_graph_add_object(struct kw_flow_graph *graph, struct kw_flow_object object) {
    return append(&graph->objects, &object, sizeof(object));
}

unsigned kw_flow_graph_field(struct kw_flow_graph *graph, struct kw_arg name) {
    const struct kw_arg *names = (const struct kw_arg *)graph->fields.data;
    for (unsigned i = KW_FLOW_PROTOTYPE_FIELD + 1; i < KW_FLOW_COUNT(graph->fields, struct kw_arg); i++, graph->steps++)
        if (kw_arg_same(names[i], name)) return i;
    return append(&graph->fields, &name, sizeof(name));
}

bool kw_flow_graph_set_has(const struct kw_flow_set *set, unsigned item) {
    for (unsigned i = 0; i < set->count; i++)
        if (set->items[i] == item) return true;
    return false;
}

void kw_flow_graph_set_append(struct kw_flow_set *set, unsigned item) {
    bool is_full = !(set->count & (set->count - 1)); /* its capacity is a power of two */
    if (is_full) set->items = kw_realloc(set->items, (set->count ? 2 * (size_t)set->count : 1) * sizeof(*set->items));
    set->items[set->count++] = item;
}

static unsigned emit(struct parser *p, struct kw_flow_event event) {
    event.body = p->in.body;
    event.line = p->at.line;
    event.previous = p->in.previous;
    return append(&p->graph->events, &event, sizeof(event));
}

#define EMIT(p, kind, ...) emit(p, (struct kw_flow_event){.operation = KW_FLOW_##kind, __VA_ARGS__})

static bool is_load(const struct parser *p) {
    return kw_flow_graph_body(p->graph, p->in.body)->is_load;
}

static unsigned new_node(struct parser *p) {
    return kw_flow_graph_add_nodes(p->graph, 1);
}

static void copy(struct parser *p, unsigned to, unsigned from) {
    if (to && from) EMIT(p, COPY, .to = to, .from = from);
}

static unsigned get_field(struct parser *p, unsigned table, unsigned field) {
    unsigned node = table ? new_node(p) : 0;
    if (table) EMIT(p, GET, .to = node, .from = table, .field = field);
    return node;
}

static unsigned create(struct parser *p, struct kw_flow_object object) {
    unsigned node = new_node(p);
    EMIT(p, NEW, .to = node, .from = kw_flow_graph_add_object(p->graph, object));
    return node;
}

/* ---- Tokens */

/* Every loop stops at the end of the text. */
static void stop(struct parser *p) {
    p->graph->is_invalid |= !kw_flow_graph_is_exhausted(p->graph);
    p->at.scan.at = p->at.scan.end;
    p->at.token = (struct kw_lua_token){KW_LUA_END, p->at.scan.end, 0};
}

static void advance(struct parser *p) {
    struct position *at = &p->at;
    const char *previous = at->token.data;
    at->hash = at->hash * 31 + kw_hash_crc32(0, at->token.data, at->token.len);
    at->token = kw_lua_token_next_whole(&at->scan);
    p->graph->steps += STEPS_PER_TOKEN + (size_t)(at->scan.at - previous) / BYTES_PER_STEP;
    for (; previous < at->token.data; previous++) at->line += *previous == '\n';
    if (at->scan.is_unterminated || p->graph->is_invalid || kw_flow_graph_is_exhausted(p->graph)) stop(p);
}

#define IS_AT(p, ...) kw_lua_token_is_one_of(&(p)->at.token, (const char *const[]){__VA_ARGS__, NULL})

static bool take(struct parser *p, const char *word) {
    if (!kw_lua_token_is(&p->at.token, word)) return false;
    advance(p);
    return true;
}

static void expect(struct parser *p, const char *word) {
    if (!take(p, word)) stop(p);
}

static struct kw_arg take_text(struct parser *p) {
    struct kw_arg text = {p->at.token.data, p->at.token.len};
    advance(p);
    return text;
}

static struct kw_arg take_name(struct parser *p) {
    if (p->at.token.kind != KW_LUA_NAME) stop(p);
    return take_text(p);
}

/* Returns no text if the token is no string. */
static struct kw_arg take_string(struct parser *p) {
    return p->at.token.kind == KW_LUA_STRING ? take_text(p) : kw_arg_of("");
}

static bool is_before(const struct parser *p, enum kw_lua_kind kind, const char *symbol) {
    if (p->at.token.kind != kind) return false;
    struct kw_lua_scan ahead = p->at.scan;
    struct kw_lua_token next = kw_lua_token_next_whole(&ahead);
    return kw_lua_token_is(&next, symbol);
}

static bool is_at_end_of_block(const struct parser *p) {
    return p->at.token.kind == KW_LUA_END || IS_AT(p, "end", "else", "elseif", "until");
}

/* ---- Variables and lists */

static unsigned declare(struct parser *p, struct kw_arg name, unsigned value) {
    unsigned node = new_node(p),
             variable = APPEND(p->graph->variables, struct kw_flow_variable, name, node, .body = p->in.body);
    (void)append(&p->scope, &variable, sizeof(variable));
    copy(p, node, value);
    return variable;
}

static unsigned find_variable(struct parser *p, struct kw_arg name) {
    const unsigned *scope = (const unsigned *)p->scope.data;
    for (unsigned i = KW_FLOW_COUNT(p->scope, unsigned); i > 0; i--, p->graph->steps++)
        if (kw_arg_same(kw_flow_graph_variable(p->graph, scope[i - 1])->name, name)) return scope[i - 1];
    return 0;
}

static bool is_lasting(const struct parser *p, unsigned variable) {
    return variable && kw_flow_graph_body(p->graph, kw_flow_graph_variable(p->graph, variable)->body)->is_load;
}

/* Returns true if other bodies can see the variable between calls. */
static bool is_shared(const struct parser *p, unsigned variable) {
    return is_lasting(p, variable) && kw_flow_graph_variable(p->graph, variable)->body != p->in.body;
}

static unsigned read_target(struct parser *p, struct target target) {
    if (!target.variable) return get_field(p, target.table, target.field);
    if (is_shared(p, target.variable)) EMIT(p, READ, .from = target.variable);
    return kw_flow_graph_variable(p->graph, target.variable)->node;
}

static void write_target(struct parser *p, struct target target, unsigned value, enum kw_flow_literal literal) {
    if (target.table) EMIT(p, SET, .to = target.table, .from = value, .field = target.field);
    if (!target.variable) return;
    copy(p, kw_flow_graph_variable(p->graph, target.variable)->node, value);
    if (is_shared(p, target.variable))
        p->in.previous = EMIT(p, WRITE, .to = target.variable, .literal = literal);
    else
        kw_flow_graph_variable(p->graph, target.variable)->initial = KW_FLOW_NO_LITERAL;
}

static void push(struct kw_str *list, struct kw_flow_value value) {
    (void)append(list, &value, sizeof(value));
}

static unsigned nth_value(const struct kw_str *list, unsigned nth) {
    const struct kw_flow_value *values = (const struct kw_flow_value *)list->data;
    unsigned count = KW_FLOW_COUNT(*list, struct kw_flow_value);
    if (nth < count) return values[nth].node;
    if (count == 0 || !values[count - 1].expands) return 0;
    unsigned further = nth - count + 1;
    return values[count - 1].node + (further < KW_FLOW_RESULTS ? further : KW_FLOW_RESULTS - 1);
}

static enum kw_flow_literal nth_literal(const struct kw_str *list, unsigned nth) {
    const struct kw_flow_value *values = (const struct kw_flow_value *)list->data;
    unsigned count = KW_FLOW_COUNT(*list, struct kw_flow_value);
    return nth < count ? values[nth].literal : count == 0 ? KW_FLOW_NIL : KW_FLOW_NO_LITERAL;
}

/* Frees the arguments, and returns the first result's node. */
static unsigned call(struct parser *p, struct kw_flow_event event, struct kw_str *arguments) {
    event.to = kw_flow_graph_add_nodes(p->graph, KW_FLOW_RESULTS);
    event.first_argument = KW_FLOW_COUNT(p->graph->values, struct kw_flow_value);
    event.argument_count = KW_FLOW_COUNT(*arguments, struct kw_flow_value);
    if (arguments->len) kw_str_append(&p->graph->values, arguments->data, arguments->len);
    kw_str_deinit(arguments);
    p->in.previous = emit(p, event);
    return event.to;
}

/* ---- Expressions */

static struct kw_flow_value parse_expression(struct parser *p);
static void parse_block(struct parser *p);

static void parse_list(struct parser *p, struct kw_str *list) {
    do push(list, parse_expression(p));
    while (take(p, ","));
}

static unsigned parse_body(struct parser *p, bool runs_at_load, bool is_method) {
    struct kw_flow_graph *graph = p->graph;
    const struct context outer = p->in;
    size_t scope = p->scope.len;
    struct kw_flow_body body = {.is_load = runs_at_load,
                                .first_parameter = KW_FLOW_COUNT(graph->variables, struct kw_flow_variable),
                                .varargs = new_node(p),
                                .results = kw_flow_graph_add_nodes(graph, KW_FLOW_RESULTS)};
    unsigned index = append(&graph->bodies, &body, sizeof(body));
    p->in = (struct context){.body = index, .function = index};
    if (is_method) declare(p, kw_arg_of("self"), 0);
    expect(p, "(");
    while (p->at.token.kind == KW_LUA_NAME) {
        declare(p, take_name(p), 0);
        (void)take(p, ",");
    }
    kw_flow_graph_body(graph, index)->parameter_count = (unsigned)((p->scope.len - scope) / sizeof(unsigned));
    if (take(p, "...")) {
        unsigned table = create(p, (struct kw_flow_object){.is_lasting = runs_at_load});
        EMIT(p, SET, .to = table, .from = body.varargs, .field = KW_FLOW_ITEM_FIELD);
        declare(p, kw_arg_of("arg"), table);
    }
    expect(p, ")");
    parse_block(p);
    expect(p, "end");
    EMIT(p, RETURN, .to = 0);
    if (!p->in.return_count) kw_flow_graph_body(graph, index)->certain = p->in.previous;
    p->scope.len = scope;
    p->in = outer;
    return index;
}

static unsigned parse_function(struct parser *p, bool is_method) {
    const struct position start = p->at;
    struct kw_flow_object function = {.is_lasting = is_load(p)};
    if (function.is_lasting) {
        function.load_body = parse_body(p, true, is_method);
        p->at = start;
    }
    function.call_body = parse_body(p, false, is_method);
    return create(p, function);
}

/* Parses what follows "[". */
static unsigned parse_index(struct parser *p) {
    unsigned field = is_before(p, KW_LUA_NUMBER, "]") ? KW_FLOW_ITEM_FIELD : KW_FLOW_ANY_FIELD;
    if (is_before(p, KW_LUA_STRING, "]") && !memchr(p->at.token.data, '\\', p->at.token.len))
        field = kw_flow_graph_field(p->graph, (struct kw_arg){p->at.token.data, p->at.token.len});
    (void)parse_expression(p);
    expect(p, "]");
    return field;
}

static unsigned parse_table(struct parser *p) {
    unsigned table = create(p, (struct kw_flow_object){.is_lasting = is_load(p)});
    expect(p, "{");
    while (!IS_AT(p, "}")) {
        unsigned field = KW_FLOW_ITEM_FIELD;
        if (take(p, "[")) {
            field = parse_index(p);
            expect(p, "=");
        } else if (is_before(p, KW_LUA_NAME, "=")) {
            field = kw_flow_graph_field(p->graph, take_name(p));
            advance(p);
        }
        struct kw_flow_value value = parse_expression(p);
        for (unsigned i = 0; value.node && i < (value.expands ? KW_FLOW_RESULTS : 1); i++)
            EMIT(p, SET, .to = table, .from = value.node + i, .field = field);
        if (!take(p, ",") && !take(p, ";")) break;
    }
    expect(p, "}");
    return table;
}

static void parse_arguments(struct parser *p, struct kw_str *arguments) {
    if (take(p, "(")) {
        if (!IS_AT(p, ")")) parse_list(p, arguments);
        expect(p, ")");
    } else if (IS_AT(p, "{")) {
        push(arguments, (struct kw_flow_value){.node = parse_table(p)});
    } else {
        if (p->at.token.kind != KW_LUA_STRING) stop(p);
        push(arguments, (struct kw_flow_value){0});
        advance(p);
    }
}

/* A server rejects every assignment to a global, so that is no target. */
static struct kw_flow_value parse_name(struct parser *p, struct target *target) {
    struct kw_arg name = take_name(p);
    *target = (struct target){.variable = find_variable(p, name)};
    if (target->variable) {
        /* Bodies are numbered in the order of the text, so this is a variable of the call that runs it. */
        const struct kw_flow_variable *variable = kw_flow_graph_variable(p->graph, target->variable);
        p->is_open |= !is_lasting(p, target->variable) && variable->body < p->lazy_body;
        return (struct kw_flow_value){0};
    }
    unsigned node = new_node(p);
    EMIT(p, GLOBAL, .to = node, .field = kw_flow_graph_field(p->graph, name));
    return (struct kw_flow_value){.node = node};
}

/* Returns the value of what parse_prefix() has left unread. */
static struct kw_flow_value resolve(struct parser *p, struct kw_flow_value value, struct target target) {
    return target.variable || target.table ? (struct kw_flow_value){.node = read_target(p, target)} : value;
}

/* Parses a variable or a parenthesized expression, and the fields and calls that follow it. */
static struct kw_flow_value parse_prefix(struct parser *p, struct target *target) {
    struct kw_flow_value value;
    *target = (struct target){0};
    if (take(p, "(")) {
        value = (struct kw_flow_value){.node = parse_expression(p).node};
        expect(p, ")");
    } else {
        value = parse_name(p, target);
    }
    while (IS_AT(p, ".", "[", ":", "(", "{") || p->at.token.kind == KW_LUA_STRING) {
        unsigned node = resolve(p, value, *target).node;
        value = (struct kw_flow_value){0};
        *target = (struct target){0};
        if (take(p, ".")) {
            *target = (struct target){.table = node, .field = kw_flow_graph_field(p->graph, take_name(p))};
        } else if (take(p, "[")) {
            *target = (struct target){.table = node, .field = parse_index(p)};
        } else {
            struct kw_flow_event event = {.operation = KW_FLOW_CALL, .from = node};
            struct kw_str arguments = {0};
            if (take(p, ":")) {
                event.operation = KW_FLOW_METHOD;
                event.field = kw_flow_graph_field(p->graph, take_name(p));
                event.from = get_field(p, node, event.field);
                push(&arguments, (struct kw_flow_value){.node = node});
            }
            parse_arguments(p, &arguments);
            value = (struct kw_flow_value){call(p, event, &arguments), .expands = true};
        }
    }
    return value;
}

static struct kw_flow_value parse_operand(struct parser *p) {
    if (IS_AT(p, "{")) return (struct kw_flow_value){.node = parse_table(p)};
    if (take(p, "function")) return (struct kw_flow_value){.node = parse_function(p, false)};
    if (take(p, "...")) {
        unsigned first = kw_flow_graph_add_nodes(p->graph, KW_FLOW_RESULTS);
        p->is_open |= p->in.function < p->lazy_body;
        for (unsigned i = 0; i < KW_FLOW_RESULTS; i++)
            copy(p, first + i, kw_flow_graph_body(p->graph, p->in.function)->varargs);
        return (struct kw_flow_value){first, .expands = true};
    }
    if (p->at.token.kind == KW_LUA_STRING || p->at.token.kind == KW_LUA_NUMBER || IS_AT(p, "nil", "true", "false")) {
        struct kw_flow_value value = {0};
        if (IS_AT(p, "nil")) value.literal = KW_FLOW_NIL;
        if (IS_AT(p, "false")) value.literal = KW_FLOW_FALSE;
        if (p->at.token.kind == KW_LUA_NUMBER && p->at.token.len == 1 && p->at.token.data[0] == '0')
            value.literal = KW_FLOW_ZERO;
        advance(p);
        return value;
    }
    struct target target;
    struct kw_flow_value value = parse_prefix(p, &target);
    return resolve(p, value, target);
}

/* Parses operands with any operators but `and` and `or`. Their result is no table, so precedence does not matter. */
static struct kw_flow_value parse_operation(struct parser *p) {
    for (bool is_plain = true;; is_plain = false) {
        for (; IS_AT(p, "not", "#", "-"); is_plain = false) advance(p);
        struct kw_flow_value value = parse_operand(p);
        if (!IS_AT(p, "..", "==", "~=", "+", "-", "*", "/", "%", "^", "<", "<=", ">", ">="))
            return is_plain ? value : (struct kw_flow_value){0};
        advance(p);
    }
}

/* The left operand of `and` is the result only if it is nil or false. */
static struct kw_flow_value parse_expression(struct parser *p) {
    if (++p->depth > DEPTH_MAX) stop(p);
    struct kw_flow_value value = p->graph->is_invalid ? (struct kw_flow_value){0} : parse_operation(p);
    if (IS_AT(p, "and", "or")) {
        unsigned certain = p->in.previous, result = new_node(p);
        for (; IS_AT(p, "and", "or"); value = parse_operation(p)) {
            if (IS_AT(p, "or")) copy(p, result, value.node);
            advance(p);
            p->in.previous = certain;
        }
        copy(p, result, value.node);
        value = (struct kw_flow_value){.node = result};
        p->in.previous = certain;
    }
    p->depth--;
    return value;
}

/* ---- Statements */

/* A block may not run, so the events after it cannot rely on it. */
struct block {
    size_t scope;
    unsigned previous;
};

static struct block open_block(struct parser *p) {
    if (p->in.blocks++ == 0) p->in.settled = p->in.previous;
    return (struct block){p->scope.len, p->in.previous};
}

static void close_block(struct parser *p, struct block block) {
    p->in.blocks--;
    p->scope.len = block.scope;
    p->in.previous = block.previous;
}

/* Parses the names of a `local` or `for` statement and their values. The names are not in scope for those. */
static void parse_declaration(struct parser *p, bool is_loop) {
    struct kw_str names = {0}, values = {0};
    do APPEND(names, struct kw_arg, .data = p->at.token.data, .len = p->at.token.len);
    while (take_name(p).len && take(p, ","));
    bool iterates = is_loop && take(p, "in");
    if (iterates || take(p, "=")) parse_list(p, &values);
    if (iterates) {
        struct kw_flow_event event = {.operation = KW_FLOW_CALL, .from = nth_value(&values, 0)};
        struct kw_str arguments = {0};
        push(&arguments, (struct kw_flow_value){.node = nth_value(&values, 1)});
        kw_str_clear(&values);
        push(&values, (struct kw_flow_value){call(p, event, &arguments), .expands = true});
    }
    for (unsigned i = 0; i < KW_FLOW_COUNT(names, struct kw_arg); i++) {
        unsigned variable = declare(p, ((const struct kw_arg *)names.data)[i], nth_value(&values, i));
        if (!is_loop) kw_flow_graph_variable(p->graph, variable)->initial = nth_literal(&values, i);
    }
    kw_str_deinit(&names);
    kw_str_deinit(&values);
}

/* Parses an assignment or a call. */
static void parse_assignment(struct parser *p) {
    struct kw_str targets = {0}, values = {0};
    do {
        struct target target;
        bool is_call = parse_prefix(p, &target).expands;
        if (is_call) kw_flow_graph_event(p->graph, p->in.previous)->to = 0; /* its results are unused */
        (void)append(&targets, &target, sizeof(target));
    } while (take(p, ","));
    if (take(p, "=")) {
        parse_list(p, &values);
        for (unsigned i = 0; i < KW_FLOW_COUNT(targets, struct target); i++)
            write_target(p, ((const struct target *)targets.data)[i], nth_value(&values, i), nth_literal(&values, i));
    }
    kw_str_deinit(&targets);
    kw_str_deinit(&values);
}

static void parse_function_statement(struct parser *p) {
    struct target target;
    struct kw_flow_value value = parse_name(p, &target);
    bool is_method = false;
    while (!is_method && IS_AT(p, ".", ":")) {
        is_method = IS_AT(p, ":");
        advance(p);
        unsigned table = resolve(p, value, target).node;
        value = (struct kw_flow_value){0};
        target = (struct target){.table = table, .field = kw_flow_graph_field(p->graph, take_name(p))};
    }
    write_target(p, target, parse_function(p, is_method), KW_FLOW_NO_LITERAL);
}

static bool skip_same_guard(struct parser *p, struct guard guard);

/* Looks ahead for what later calls return too: the guard, or a variable of the initialization, as in `t = new`. */
static bool is_at_lazy_result(struct parser *p) {
    const struct position start = p->at;
    unsigned variable = p->at.token.kind == KW_LUA_NAME ? find_variable(p, take_name(p)) : 0;
    bool is_result = kw_flow_graph_variable(p->graph, variable)->body == p->in.body;
    if (!is_result) {
        p->at = start;
        is_result = skip_same_guard(p, p->in.guard);
    }
    is_result &= IS_AT(p, "end", ";");
    p->at = start;
    return is_result;
}

static void parse_return(struct parser *p) {
    struct kw_str values = {0};
    bool is_empty = is_at_end_of_block(p) || IS_AT(p, ";");
    enum returns returns = p->in.returns;
    p->is_open |= returns == RETURNS_NEVER || (returns == RETURNS_NOTHING && !is_empty) ||
                  (returns == RETURNS_NAME && !is_at_lazy_result(p));
    if (!is_empty) parse_list(p, &values);
    struct kw_flow_body *function = kw_flow_graph_body(p->graph, p->in.function);
    for (unsigned i = 0; i < KW_FLOW_COUNT(values, struct kw_flow_value) + KW_FLOW_RESULTS; i++)
        copy(p, function->results + (i < KW_FLOW_RESULTS ? i : KW_FLOW_RESULTS - 1), nth_value(&values, i));
    if (!p->in.return_count && returns == RETURNS_ANY)
        function->certain = p->in.blocks ? p->in.settled : p->in.previous;
    p->in.return_count++;
    EMIT(p, RETURN, .to = 0);
    kw_str_deinit(&values);
}

/* Looks ahead for `type(x) == 'table' then`, with this comparison. Returns x if it is a call's variable, or 0. */
static unsigned find_type_test(struct parser *p, const char *comparison) {
    if (!IS_AT(p, "type")) return 0;
    const struct position start = p->at;
    advance(p);
    unsigned variable = take(p, "(") && p->at.token.kind == KW_LUA_NAME ? find_variable(p, take_name(p)) : 0;
    bool matches = take(p, ")") && take(p, comparison) && kw_arg_equals(take_string(p), "table") && take(p, "then");
    p->at = start;
    return matches && !is_lasting(p, variable) ? variable : 0;
}

/*
 * Parses a branch in which the variable `scalar`, if any, is no table. A deep copy of a constant shares only such
 * values with it. Returns the last event that has certainly run at the branch's end.
 */
static unsigned parse_branch(struct parser *p, unsigned scalar) {
    struct block block = open_block(p);
    if (scalar) {
        const struct kw_flow_variable original = *kw_flow_graph_variable(p->graph, scalar);
        unsigned shadow = declare(p, original.name, 0), node = kw_flow_graph_variable(p->graph, shadow)->node;
        EMIT(p, FILTER, .to = node, .from = original.node);
        copy(p, original.node, node); /* the branch can assign it */
    }
    parse_block(p);
    unsigned last = p->in.previous;
    close_block(p, block);
    return last;
}

/* Returns true if the variable is assigned by an event after `start`, up to `last`. */
static bool is_written(struct parser *p, unsigned variable, unsigned start, unsigned last) {
    for (; last > start && !kw_flow_graph_is_exhausted(p->graph); p->graph->steps++) {
        const struct kw_flow_event *event = kw_flow_graph_event(p->graph, last);
        if (event->operation == KW_FLOW_WRITE && event->to == variable) return true;
        last = event->previous;
    }
    return false;
}

/* Repeats the assignments that all branches have in common, so that the events after them can rely on those. */
static void join_branches(struct parser *p, const struct kw_flow_set *ends) {
    unsigned start = p->in.previous;
    for (unsigned last = ends->items[0]; last > start; last = kw_flow_graph_event(p->graph, last)->previous) {
        const struct kw_flow_event event = *kw_flow_graph_event(p->graph, last);
        bool is_common = event.operation == KW_FLOW_WRITE;
        for (unsigned i = 1; i < ends->count && is_common; i++)
            is_common = is_written(p, event.to, start, ends->items[i]);
        if (is_common) p->in.previous = EMIT(p, WRITE, .to = event.to);
    }
}

static void parse_if(struct parser *p) {
    unsigned scalar_if_true = find_type_test(p, "~="), scalar_if_false = find_type_test(p, "==");
    struct kw_flow_set ends = {0};
    (void)parse_expression(p);
    expect(p, "then");
    struct block branches = open_block(p);
    kw_flow_graph_set_append(&ends, parse_branch(p, scalar_if_true));
    while (take(p, "elseif")) {
        (void)parse_expression(p);
        expect(p, "then");
        kw_flow_graph_set_append(&ends, parse_branch(p, scalar_if_false));
    }
    bool is_complete = take(p, "else");
    if (is_complete) kw_flow_graph_set_append(&ends, parse_branch(p, scalar_if_false));
    expect(p, "end");
    close_block(p, branches);
    if (is_complete) join_branches(p, &ends);
    kw_free(ends.items);
}

/* Parses `do`, `while`, `for` and `repeat`. */
static void parse_loop(struct parser *p) {
    struct block block = open_block(p);
    unsigned return_count = p->in.return_count;
    bool runs_once = IS_AT(p, "do"), repeats = take(p, "repeat");
    if (!repeats && take(p, "for"))
        parse_declaration(p, true);
    else if (!repeats && take(p, "while"))
        (void)parse_expression(p);
    if (!repeats) expect(p, "do");
    parse_block(p);
    expect(p, repeats ? "until" : "end");
    if (repeats) (void)parse_expression(p);
    if (runs_once) block.previous = p->in.previous;
    close_block(p, block);
    if (p->in.return_count > return_count)
        EMIT(p, RETURN, .to = 0); /* in a later iteration, it follows all of the loop */
}

static void parse_statement(struct parser *p) {
    if (take(p, "local")) {
        if (take(p, "function")) {
            unsigned variable = declare(p, take_name(p), 0);
            write_target(p, (struct target){.variable = variable}, parse_function(p, false), KW_FLOW_NO_LITERAL);
        } else {
            parse_declaration(p, false);
        }
    } else if (take(p, "if")) {
        parse_if(p);
    } else if (IS_AT(p, "do", "while", "for", "repeat")) {
        parse_loop(p);
    } else if (take(p, "function")) {
        parse_function_statement(p);
    } else if (take(p, "return")) {
        parse_return(p);
    } else if (!take(p, "break") && !take(p, ";")) {
        parse_assignment(p);
    }
}

/* ---- Lazy initializations */

/* Skips such a name, as in `config.limits[1]`. The result has no variable if there is none. */
static struct guard skip_guard(struct parser *p) {
    if (p->at.token.kind != KW_LUA_NAME) return (struct guard){0};
    p->at.hash = 0;
    struct guard guard = {.variable = find_variable(p, take_name(p))};
    for (; IS_AT(p, ".", "["); guard.is_field = true) {
        if (take(p, ".")) {
            guard.field = kw_flow_graph_field(p->graph, take_name(p));
            continue;
        }
        advance(p);
        if (p->at.token.kind == KW_LUA_NAME) return (struct guard){0};
        guard.field = KW_FLOW_ANY_FIELD;
        advance(p);
        if (!take(p, "]")) return (struct guard){0};
    }
    guard.hash = p->at.hash;
    return is_lasting(p, guard.variable) ? guard : (struct guard){0};
}

static bool skip_same_guard(struct parser *p, struct guard guard) {
    struct guard other = skip_guard(p);
    return other.variable == guard.variable && other.hash == guard.hash;
}

/* Matches `x`, `next(x)`, their comparison with nil or false, `#x` with 0, and `type(x)` with 'nil' or 'table'. */
static struct guard skip_comparison(struct parser *p, bool follows_not, bool *means_unset) {
    *means_unset = !follows_not && is_before(p, KW_LUA_NAME, "==") && take(p, "nil") && take(p, "==");
    if (*means_unset) return skip_guard(p);
    bool is_measured = take(p, "#"), is_call = !is_measured && is_before(p, KW_LUA_NAME, "(");
    bool is_next = is_call && take(p, "next") && take(p, "("), is_type = is_call && take(p, "type") && take(p, "(");
    struct guard guard = skip_guard(p);
    if (is_call && !take(p, ")")) return (struct guard){0};
    if (is_next || is_measured)
        guard = (struct guard){.variable = guard.variable, .is_field = true, .hash = guard.hash};
    if (follows_not) return is_measured || is_type ? (struct guard){0} : guard; /* `not x == nil` compares `not x` */
    *means_unset = take(p, "==");
    bool compares = *means_unset || take(p, "~=") || (is_measured && take(p, ">")), is_known;
    if (is_type) {
        struct kw_arg type = take_string(p);
        *means_unset ^= kw_arg_equals(type, "table");
        is_known = compares && (kw_arg_equals(type, "table") || kw_arg_equals(type, "nil"));
    } else if (is_measured) {
        is_known = compares && kw_arg_equals(take_text(p), "0");
    } else {
        is_known = !compares || take(p, "nil") || take(p, "false");
    }
    return is_known ? guard : (struct guard){0};
}

/* Matches the same with any `not` and parentheses. Sets `*means_unset` if the test is true while x is unset. */
static struct guard skip_test(struct parser *p, bool *means_unset) {
    unsigned parentheses = 0;
    bool is_negated = false, follows_not = false;
    for (; IS_AT(p, "(", "not"); advance(p)) {
        follows_not = IS_AT(p, "not");
        is_negated ^= follows_not;
        parentheses += !follows_not;
    }
    struct guard guard = skip_comparison(p, follows_not, means_unset);
    *means_unset ^= is_negated;
    for (; parentheses > 0; parentheses--)
        if (!take(p, ")")) return (struct guard){0};
    return guard;
}

/* Matches the rest of `x = x or ...`, or of `x = cjson.encode`, which only waits for the globals to be available. */
static bool is_lazy_assignment(struct parser *p, struct guard guard) {
    if (!take(p, "=") || p->at.token.kind != KW_LUA_NAME || IS_AT(p, "nil", "true", "false", "not", "function"))
        return false;
    if (find_variable(p, (struct kw_arg){p->at.token.data, p->at.token.len}))
        return skip_same_guard(p, guard) && take(p, "or");
    do (void)take_name(p);
    while (take(p, "."));
    return (p->at.token.kind == KW_LUA_NAME && !IS_AT(p, "and", "or")) || IS_AT(p, ";");
}

/*
 * Looks at the form of the next statement. Sets `*returns` to RETURNS_NEVER for `if not x then ... end` and for an
 * assignment. After `if x then return x end`, the initialization is the rest of the function.
 */
static struct guard find_guard(struct parser *p, enum returns *returns) {
    *returns = RETURNS_NEVER;
    if (!take(p, "if")) {
        struct guard guard = skip_guard(p);
        return guard.variable && is_lazy_assignment(p, guard) ? guard : (struct guard){0};
    }
    bool means_unset;
    struct guard guard = skip_test(p, &means_unset);
    if (!guard.variable || !take(p, "then")) return (struct guard){0};
    if (means_unset) return guard;
    if (p->in.blocks || !take(p, "return")) return (struct guard){0};
    *returns = IS_AT(p, "end", "else", ";") ? RETURNS_NOTHING : RETURNS_NAME;
    if (*returns == RETURNS_NAME && !skip_same_guard(p, guard)) return (struct guard){0};
    (void)take(p, ";");
    return IS_AT(p, "end", "else") ? guard : (struct guard){0};
}

static void parse_lazy_code(struct parser *p, enum returns returns) {
    if (!take(p, "if")) {
        parse_assignment(p);
        return;
    }
    (void)parse_expression(p);
    expect(p, "then");
    if (returns != RETURNS_NEVER) {
        expect(p, "return");
        if (returns == RETURNS_NAME)
            copy(p, kw_flow_graph_body(p->graph, p->in.function)->results, parse_expression(p).node);
        (void)take(p, ";");
    }
    bool has_else = returns != RETURNS_NEVER && !take(p, "end") && take(p, "else");
    (void)parse_branch(p, 0);
    if (returns == RETURNS_NAME) p->is_open |= !p->in.return_count;
    if (returns == RETURNS_NEVER || has_else) p->is_open |= !take(p, "end");
    if (has_else) p->is_open |= !is_at_end_of_block(p); /* only the first call would get there */
}

/* Returns false, without any effect, unless the next statement can be a lazy initialization. */
static bool try_lazy(struct parser *p) {
    struct kw_flow_graph *graph = p->graph;
    const struct parser before = *p;
    size_t offset = (size_t)(p->at.token.data - p->text);
    enum returns returns;
    if (is_load(p)) return false;
    struct guard guard = find_guard(p, &returns);
    p->at = before.at;
    if (!guard.variable || kw_flow_graph_set_has(p->ordinary, (unsigned)offset)) return false;
    const struct kw_flow_graph old = *graph;
    unsigned body = APPEND(graph->bodies, struct kw_flow_body, .is_load = true, .is_lazy = true, .offset = offset,
                           .guard_variable = guard.is_field ? 0 : guard.variable, .guard_field = guard.field);
    p->in = (struct context){.body = body, .function = before.in.function, .returns = returns, .guard = guard};
    p->lazy_body = body;
    p->is_open = false;
    p->at.hash = 0;
    parse_lazy_code(p, returns);
    kw_flow_graph_body(graph, body)->hash = p->at.hash;
    bool is_lazy = !p->is_open;
    p->in = before.in;
    p->lazy_body = before.lazy_body;
    /* An enclosing initialization is just as open if this one uses its call's variables, which the retry finds. */
    p->is_open = before.is_open;
    if (is_lazy) {
        p->in.previous = EMIT(p, LAZY, .to = body);
        return true;
    }
    p->at = before.at;
    graph->variables.len = old.variables.len;
    graph->values.len = old.values.len;
    graph->bodies.len = old.bodies.len;
    graph->objects.len = old.objects.len;
    graph->events.len = old.events.len;
    graph->nodes.len = old.nodes.len;
    return false;
}

static void parse_block(struct parser *p) {
    if (++p->depth > DEPTH_MAX) stop(p);
    while (!is_at_end_of_block(p))
        if (!try_lazy(p)) parse_statement(p);
    p->depth--;
}

void kw_flow_graph_init(struct kw_flow_graph *graph, struct kw_arg code, const struct kw_flow_set *ordinary) {
    *graph = (struct kw_flow_graph){0};
    APPEND(graph->variables, struct kw_flow_variable, .node = 0);
    APPEND(graph->bodies, struct kw_flow_body, 0);
    APPEND(graph->events, struct kw_flow_event, .to = 0);
    (void)kw_flow_graph_add_object(graph, (struct kw_flow_object){0});
    (void)kw_flow_graph_add_nodes(graph, 1);
    for (unsigned i = 0; i <= KW_FLOW_PROTOTYPE_FIELD; i++) APPEND(graph->fields, struct kw_arg, "", 0);
    unsigned results = kw_flow_graph_add_nodes(graph, KW_FLOW_RESULTS);
    unsigned top = APPEND(graph->bodies, struct kw_flow_body, .is_load = true, .results = results);
    struct parser p = {.graph = graph, .ordinary = ordinary, .text = code.data, .in = {.body = top, .function = top}};
    p.at =
        (struct position){.scan = {.at = code.data + kw_shebang_skip(code.data, code.len), .end = code.data + code.len},
                          .token.data = code.data,
                          .line = 1};
    advance(&p);
    parse_block(&p);
    if (p.at.token.kind != KW_LUA_END) stop(&p);
    kw_str_deinit(&p.scope);
}

void kw_flow_graph_deinit(struct kw_flow_graph *graph) {
    for (unsigned i = 0; i < KW_FLOW_COUNT(graph->nodes, struct kw_flow_set); i++)
        kw_free(kw_flow_graph_node(graph, i)->items);
    for (unsigned i = 0; i < KW_FLOW_COUNT(graph->objects, struct kw_flow_object); i++)
        kw_free(kw_flow_graph_object(graph, i)->field_nodes.items);
    for (unsigned i = 0; i < KW_FLOW_COUNT(graph->events, struct kw_flow_event); i++) {
        kw_free(kw_flow_graph_event(graph, i)->callees.items);
        kw_free(kw_flow_graph_event(graph, i)->changed.items);
    }
    struct kw_str *const arrays[] = {&graph->variables, &graph->values, &graph->bodies, &graph->objects,
                                     &graph->events,    &graph->fields, &graph->nodes};
    for (size_t i = 0; i < KW_ARRAY_LEN(arrays); i++) kw_str_deinit(arrays[i]);
    kw_free(graph->callbacks.items);
}
