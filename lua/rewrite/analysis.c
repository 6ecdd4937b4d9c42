/*
 * Parses Lua 5.1 (section 8 of the reference manual) with its scopes, and infers what each local variable can hold.
 * The inference ignores the order of statements: a variable has the join of everything that is assigned to it, and the
 * text is parsed again until no variable changes.
 *
 * A value escapes when it goes where the analysis does not follow, such as into a table or an unknown function. An
 * escaped KEYS may be changed, and an escaped redis.call or function may get any arguments. The standard library cannot
 * be changed, because Redis makes it read-only.
 */
#include "lua/rewrite/analysis.h"

#include <ctype.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/catalog/command.h"
#include "lua/rewrite/shebang.h"
#include "lua/rewrite/tokens.h"

/* A script beyond these limits is assumed to do anything. A step takes about as long as comparing two names. */
enum {
    DEPTH_MAX = 100,
    NAMES_MAX = 512,
    VALUES_MAX = 512,
    STEPS_MAX = 8000000,
    STEPS_PER_TOKEN = 32,
    BYTES_PER_STEP = 4
};
enum { ANYTHING = KW_ANALYSIS_UNKNOWN | KW_ANALYSIS_NODE_WIDE };

enum kind {
    NOTHING, /* nil, false, or no assignment so far */
    UNKNOWN,
    KEY,          /* an element of KEYS */
    KEY_TABLE,    /* KEYS */
    KEY_ITERATOR, /* the results of ipairs(KEYS) */
    STRING,       /* a literal without escapes */
    FUNCTION,     /* one that the script defines */
    REDIS,
    CALL,     /* redis.call or redis.pcall */
    REGISTER, /* redis.register_function */
    TABLE_LIBRARY,
    CODEC, /* cjson or cmsgpack */
    UNPACK,
    PAIRS,
    PURE, /* a function that returns one value, and neither changes nor keeps its arguments */
};

struct value {
    enum kind kind;
    bool expands;       /* to any number of values of its kind, at the end of a list */
    unsigned function;  /* FUNCTION: its index in `variables` */
    struct kw_arg text; /* STRING */
};

/* A local variable. A function also has an entry, which its parameters follow. */
struct variable {
    struct value value;
    unsigned parameter_count;
    bool escaped;
};

struct name {
    struct kw_arg text;
    unsigned variable, level; /* `level` counts the enclosing functions */
};

/* An expression that may turn out to be the target of an assignment. */
struct target {
    const struct name *local; /* NULL unless it is a local variable */
    struct value table;       /* of a field; REDIS for a global, because Keyway's preambles may let it be replaced */
    bool is_replaced;         /* read-only on a server, but a variable or a plain table inside Keyway's wrappers */
};

struct parser {
    bool is_library, failed, changed;
    bool deleted, jumps; /* so far in this pass: a call that may delete a key; a loop or a function */
    size_t steps;
    unsigned flags, depth, level;
    unsigned captures; /* counts the uses of upvalues that may lead to a key */
    struct kw_lua_scan scan;
    struct kw_lua_token token;
    struct variable *variables; /* owned; in the order of their declarations, which is the same in every pass */
    unsigned variable_count, variable_capacity;
    struct name names[NAMES_MAX]; /* those in scope, innermost last */
    unsigned name_count;
    struct value values[VALUES_MAX]; /* a stack of the expression lists being parsed */
    unsigned value_count;
    struct kw_str protected; /* owned; this pass's result for kw_script_protect_globals(), for the text up to `copied`
                              */
    const char *copied;
};

static const struct value nothing = {.kind = NOTHING}, unknown = {.kind = UNKNOWN};

/* ---- tokens */

/* Ends the parse. Every loop stops at the end of the text. */
static void fail(struct parser *p) {
    p->failed = true;
    p->scan.at = p->scan.end;
    p->token = (struct kw_lua_token){KW_LUA_END, p->scan.end, 0};
}

static const char *skip_number(const char *at, const char *end) {
    while (at < end && (isdigit((unsigned char)*at) || *at == '.')) at++;
    if (end - at > 1 && (*at == 'e' || *at == 'E') && (at[1] == '+' || at[1] == '-')) at += 2;
    while (at < end && (isalnum((unsigned char)*at) || *at == '_')) at++;
    return at;
}

/* Also joins the parts of numbers and operators, which the tokenizer splits. */
static void advance(struct parser *p) {
    struct kw_lua_token *token = &p->token;
    *token = kw_lua_next(&p->scan);
    const char *at = p->scan.at, *end = p->scan.end;
    if (token->kind == KW_LUA_NUMBER || (kw_lua_is(token, ".") && at < end && isdigit((unsigned char)*at))) {
        token->kind = KW_LUA_NUMBER;
        p->scan.at = skip_number(token->data, end);
    } else if (token->kind == KW_LUA_SYMBOL) {
        bool is_dot = *token->data == '.';
        size_t max_len = is_dot ? 3 : strchr("=~<>", *token->data) ? 2 : 1;
        for (; token->len < max_len && p->scan.at < end && *p->scan.at == (is_dot ? '.' : '='); token->len++)
            p->scan.at++;
    }
    p->steps += STEPS_PER_TOKEN;
    if (kw_lua_is_ambiguous(token) || p->steps > STEPS_MAX) fail(p);
}

static bool is_one_of(const struct kw_lua_token *token, const char *const *words) {
    while (*words && !kw_lua_is(token, *words)) words++;
    return *words != NULL;
}

#define IS_AT(p, ...) is_one_of(&(p)->token, (const char *const[]){__VA_ARGS__, NULL})

static bool take(struct parser *p, const char *word) {
    if (!kw_lua_is(&p->token, word)) return false;
    advance(p);
    return true;
}

static void expect(struct parser *p, const char *word) {
    if (!take(p, word)) fail(p);
}

static struct kw_arg take_name(struct parser *p) {
    struct kw_arg name = {p->token.data, p->token.len};
    if (p->token.kind != KW_LUA_NAME) fail(p);
    advance(p);
    return name;
}

/* Returns true if the current token is a name with a single "=" after it. */
static bool is_at_field_name(struct parser *p) {
    struct kw_lua_scan ahead = p->scan;
    struct kw_lua_token next = kw_lua_next(&ahead);
    return p->token.kind == KW_LUA_NAME && kw_lua_is(&next, "=") && (ahead.at == ahead.end || *ahead.at != '=');
}

/* ---- values and variables */

/* Returns the unknown value that replaces it. */
static struct value escape(struct parser *p, struct value value) {
    if (value.kind == KEY_TABLE || value.kind == KEY_ITERATOR) p->flags |= KW_ANALYSIS_UNKNOWN;
    if (value.kind == REDIS || value.kind == CALL || value.kind == REGISTER) p->flags |= ANYTHING;
    if (value.kind == FUNCTION && !p->variables[value.function].escaped)
        p->changed = p->variables[value.function].escaped = true;
    return unknown;
}

static struct value join(struct parser *p, struct value a, struct value b) {
    a.expands = b.expands = false;
    if (a.kind == NOTHING) return b;
    if (b.kind == NOTHING || (a.kind == b.kind && a.function == b.function && kw_arg_same(a.text, b.text))) return a;
    escape(p, a);
    return escape(p, b);
}

static void store(struct parser *p, unsigned variable, struct value value) {
    value = join(p, p->variables[variable].value, value);
    p->changed |= value.kind != p->variables[variable].value.kind;
    p->variables[variable].value = value;
}

static unsigned add_variable(struct parser *p) {
    if (p->variable_count == p->variable_capacity) {
        p->variable_capacity = 2 * p->variable_capacity + 16;
        p->variables = kw_realloc(p->variables, p->variable_capacity * sizeof(*p->variables));
        memset(p->variables + p->variable_count, 0, (p->variable_capacity - p->variable_count) * sizeof(*p->variables));
    }
    return p->variable_count++;
}

static unsigned declare(struct parser *p, struct kw_arg name, struct value value) {
    unsigned variable = add_variable(p);
    store(p, variable, value);
    if (p->name_count < NAMES_MAX)
        p->names[p->name_count++] = (struct name){name, variable, p->level};
    else
        fail(p);
    return variable;
}

static const struct name *find_local(struct parser *p, struct kw_arg name) {
    for (unsigned i = p->name_count; i > 0; i--, p->steps++) {
        if (kw_arg_same(p->names[i - 1].text, name)) return &p->names[i - 1];
    }
    return NULL;
}

/* Returns a field of a built-in table. The globals are those of NOTHING. */
static struct value find_built_in(enum kind table, struct kw_arg name) {
    /* clang-format off */
    static const struct { const char *name; enum kind table, kind; } rows[] = {
        {"KEYS", NOTHING, KEY_TABLE}, {"redis", NOTHING, REDIS}, {"server", NOTHING, REDIS},
        {"_G", NOTHING, REDIS}, /* just as read-only; parse_variable() assumes the worst about its fields */
        {"table", NOTHING, TABLE_LIBRARY}, {"cjson", NOTHING, CODEC}, {"cmsgpack", NOTHING, CODEC},
        {"unpack", NOTHING, UNPACK}, {"ipairs", NOTHING, PAIRS}, {"pairs", NOTHING, PAIRS},
        {"tostring", NOTHING, PURE}, {"tonumber", NOTHING, PURE}, {"type", NOTHING, PURE},
        {"call", REDIS, CALL}, {"pcall", REDIS, CALL}, {"register_function", REDIS, REGISTER},
        {"unpack", TABLE_LIBRARY, UNPACK}, {"concat", TABLE_LIBRARY, PURE}, {"getn", TABLE_LIBRARY, PURE},
        {"encode", CODEC, PURE}, {"decode", CODEC, PURE}, {"pack", CODEC, PURE},
    };
    /* clang-format on */
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if (rows[i].table == table && kw_arg_equals(name, rows[i].name)) return (struct value){.kind = rows[i].kind};
    }
    return unknown;
}

static struct value read_field(struct parser *p, struct value table, struct value key) {
    escape(p, key);
    if (table.kind == NOTHING) return nothing;
    if (table.kind == KEY_TABLE) return (struct value){.kind = KEY};
    return key.kind == STRING ? find_built_in(table.kind, key.text) : escape(p, table);
}

static struct value parse_variable(struct parser *p, struct target *target) {
    if (IS_AT(p, "_G", "load", "loadstring", "getfenv", "setfenv")) p->flags |= ANYTHING;
    /* The names that scripts/acl_shadows.lua, scripts/keyspace/globals.lua and scripts/txn/guards.lua declare. */
    bool is_replaced = IS_AT(p, "redis", "server", "KEYS", "ARGV", "pcall", "xpcall", "math", "coroutine", "_G", "load",
                             "loadstring", "getfenv", "setfenv");
    struct kw_arg name = take_name(p);
    const struct name *local = find_local(p, name);
    *target = (struct target){local, {.kind = REDIS}, is_replaced && !local};
    if (!target->local) return find_built_in(NOTHING, name);
    struct value value = p->variables[target->local->variable].value;
    bool leads_to_key = value.kind == KEY || value.kind == KEY_TABLE || value.kind == FUNCTION;
    p->captures += leads_to_key && target->local->level < p->level;
    return value;
}

static struct target field_of(struct value table) {
    return (struct target){.table = table, .is_replaced = table.kind == REDIS};
}

static void insert(struct parser *p, const char *at, const char *text) {
    kw_str_append(&p->protected, p->copied, (size_t)(at - p->copied));
    kw_str_append_text(&p->protected, text);
    p->copied = at;
}

/* A library's upvalues last from one call to the next, which has other keys. */
static void assign(struct parser *p, const struct target *target, struct value value) {
    if (!target->local) escape(p, target->table);
    if (!target->local || (p->is_library && target->local->level < p->level)) value = escape(p, value);
    if (target->local) store(p, target->local->variable, value);
}

/* ---- expression lists, which are the values on the stack from `first` on */

static void push(struct parser *p, struct value value) {
    if (p->value_count < VALUES_MAX)
        p->values[p->value_count++] = value;
    else
        fail(p);
}

static struct value nth_value(const struct parser *p, unsigned first, unsigned nth) {
    if (first + nth < p->value_count) return p->values[first + nth];
    return first < p->value_count && p->values[p->value_count - 1].expands ? p->values[p->value_count - 1] : nothing;
}

static void escape_list(struct parser *p, unsigned first) {
    while (p->value_count > first) escape(p, p->values[--p->value_count]);
}

/* ---- calls */

static bool deletes(const struct kw_command *cmd) {
    for (unsigned i = 0; i < cmd->key_spec_count; i++) {
        if (cmd->key_specs[i].flags & (KW_KEY_DELETE | KW_KEY_RM)) return true;
    }
    return false;
}

/* Returns true if every key of the call is declared. `first` is the command's name. */
static bool has_declared_keys(const struct parser *p, const struct kw_command *cmd, unsigned first) {
    if (cmd->container || cmd->key_spec_count == 0) return !cmd->container;
    if (!cmd->keys_simple) return false;
    int last = cmd->last_key < 0 ? (int)(p->value_count - first) + cmd->first_key + cmd->key_step : cmd->last_key;
    for (int nth = cmd->first_key; nth <= last; nth += cmd->key_step) {
        enum kind kind = nth_value(p, first, (unsigned)nth).kind;
        if (kind != KEY && kind != NOTHING) return false;
    }
    return true;
}

static void call_command(struct parser *p, unsigned first) {
    struct value name = nth_value(p, first, 0);
    const struct kw_command *cmd = name.kind == STRING ? kw_command_lookup(name.text.data, name.text.len) : NULL;
    if (name.kind == NOTHING) return;
    if (!cmd || strncmp(cmd->name, "kw.", 3) == 0 ||
        (!cmd->container && cmd->key_spec_count == 0 && cmd->acl_categories & KW_ACL_KEYSPACE)) {
        p->flags |= ANYTHING;
        return;
    }
    if (!has_declared_keys(p, cmd, first)) p->flags |= KW_ANALYSIS_UNKNOWN;
    if (p->deleted) p->flags |= KW_ANALYSIS_USE_AFTER_DELETE;
    p->deleted |= deletes(cmd);
}

/* Takes the arguments off the stack. */
static void call_function(struct parser *p, unsigned function, unsigned first) {
    unsigned count = p->variables[function].parameter_count;
    for (unsigned i = 0; i < count; i++) store(p, function + 1 + i, nth_value(p, first, i));
    escape_list(p, first + count);
    p->value_count = first;
}

/* Takes the arguments off the stack, and returns the result. */
static struct value call(struct parser *p, struct value callee, unsigned first) {
    struct value argument = nth_value(p, first, callee.kind == REGISTER);
    struct value result = {.kind = UNKNOWN, .expands = callee.kind != PURE && callee.kind != CALL};
    bool reads_table = callee.kind == UNPACK || callee.kind == PAIRS;
    if (callee.kind == NOTHING || (reads_table && argument.kind == NOTHING)) {
        result = nothing;
    } else if (reads_table && argument.kind == KEY_TABLE) {
        result.kind = callee.kind == UNPACK ? KEY : KEY_ITERATOR;
    } else if (callee.kind == CALL) {
        call_command(p, first);
    } else if (callee.kind == FUNCTION) {
        call_function(p, callee.function, first);
    } else if (callee.kind == REGISTER && argument.kind == FUNCTION) {
        p->value_count = first;
        push(p, (struct value){.kind = KEY_TABLE});
        push(p, unknown);
        call_function(p, argument.function, first);
    } else if (callee.kind != PURE && (callee.kind != REGISTER || argument.kind != NOTHING)) {
        escape_list(p, first);
    }
    p->value_count = first;
    return result;
}

/* ---- expressions */

static struct value parse_expression(struct parser *p, bool in_or);
static void parse_block(struct parser *p);

/* Only a `for` statement may keep the results of ipairs(KEYS), because they include KEYS itself. */
static void parse_list(struct parser *p, bool is_loop) {
    unsigned first = p->value_count;
    do {
        struct value value = parse_expression(p, false);
        bool iterates = is_loop && p->value_count == first && IS_AT(p, "do");
        if (value.kind == KEY_ITERATOR && !iterates) value.kind = escape(p, value).kind;
        push(p, value);
    } while (take(p, ","));
}

/*
 * Parses the parameters and the body. A closure that escapes in a library may run during a later call, with the keys of
 * an earlier one.
 */
static struct value parse_function(struct parser *p, bool is_method) {
    unsigned function = add_variable(p), scope = p->name_count, captures = p->captures;
    struct value argument = p->variables[function].escaped ? unknown : nothing;
    p->jumps = true;
    p->level++;
    if (is_method) declare(p, kw_arg_of("self"), argument);
    expect(p, "(");
    while (p->token.kind == KW_LUA_NAME) {
        declare(p, take_name(p), argument);
        (void)take(p, ",");
    }
    p->variables[function].parameter_count = p->variable_count - function - 1;
    if (take(p, "...")) declare(p, kw_arg_of("arg"), unknown);
    expect(p, ")");
    parse_block(p);
    expect(p, "end");
    p->name_count = scope;
    if (--p->level > 0 && p->is_library && p->variables[function].escaped && p->captures > captures)
        p->flags |= KW_ANALYSIS_UNKNOWN;
    return (struct value){.kind = FUNCTION, .function = function};
}

/* With `callback`, stores the field of that name there instead of letting it escape. */
static struct value parse_table(struct parser *p, struct value *callback) {
    expect(p, "{");
    while (!IS_AT(p, "}")) {
        bool is_callback = false;
        if (take(p, "[")) {
            escape(p, parse_expression(p, false));
            expect(p, "]");
            expect(p, "=");
        } else if (is_at_field_name(p)) {
            is_callback = kw_arg_equals(take_name(p), "callback") && callback;
            advance(p);
        }
        struct value value = parse_expression(p, false);
        if (is_callback)
            *callback = join(p, *callback, value);
        else
            escape(p, value);
        if (!take(p, ",") && !take(p, ";")) break;
    }
    expect(p, "}");
    return unknown;
}

static struct value parse_string(struct parser *p) {
    struct value value = {.kind = STRING, .text = {p->token.data, p->token.len}};
    advance(p);
    for (size_t i = 0; i < value.text.len; i++) {
        if (strchr("\\\r\n", value.text.data[i])) return unknown; /* Lua changes these */
    }
    return value;
}

static struct value parse_call(struct parser *p, struct value callee) {
    unsigned first = p->value_count;
    bool has_parentheses = take(p, "(");
    if (IS_AT(p, "{") && (!has_parentheses || callee.kind == REGISTER)) {
        struct value callback = nothing;
        push(p, parse_table(p, callee.kind == REGISTER ? &callback : NULL));
        push(p, callback);
    } else if (!has_parentheses) {
        push(p, parse_string(p));
    } else if (!IS_AT(p, ")")) {
        parse_list(p, false);
    }
    if (has_parentheses) expect(p, ")");
    return call(p, callee, first);
}

/* Parses a variable or a parenthesized expression, and the fields and calls that follow it. */
static struct value parse_prefix(struct parser *p, struct target *target) {
    struct value value;
    *target = (struct target){0};
    if (take(p, "(")) {
        value = join(p, nothing, parse_expression(p, false));
        expect(p, ")");
    } else {
        value = parse_variable(p, target);
    }
    while (IS_AT(p, ".", "[", ":", "(", "{") || p->token.kind == KW_LUA_STRING) {
        *target = field_of(value);
        if (take(p, ".")) {
            value = read_field(p, value, (struct value){.kind = STRING, .text = take_name(p)});
        } else if (take(p, "[")) {
            value = read_field(p, value, parse_expression(p, false));
            expect(p, "]");
        } else if (take(p, ":")) {
            (void)take_name(p);
            value = parse_call(p, escape(p, value));
        } else {
            value = parse_call(p, value);
        }
    }
    return value;
}

static struct value parse_operand(struct parser *p) {
    struct target target;
    if (p->token.kind == KW_LUA_STRING) return parse_string(p);
    if (IS_AT(p, "{")) return parse_table(p, NULL);
    if (take(p, "function")) return parse_function(p, false);
    if (take(p, "nil") || take(p, "false")) return nothing;
    if (p->token.kind != KW_LUA_NUMBER && !IS_AT(p, "true", "...")) return parse_prefix(p, &target);
    struct value value = {.kind = UNKNOWN, .expands = IS_AT(p, "...")};
    advance(p);
    return value;
}

/* Parses operands with any operators but `and` and `or`. Their precedence does not matter, as the result is unknown. */
static struct value parse_operation(struct parser *p) {
    for (bool is_first = true;; is_first = false) {
        bool is_measured = false, is_plain = is_first;
        for (; IS_AT(p, "not", "#", "-"); advance(p), is_plain = false) is_measured = !IS_AT(p, "-");
        struct value value = parse_operand(p);
        bool continues = IS_AT(p, "..", "==", "~=", "+", "-", "*", "/", "%", "^", "<", "<=", ">", ">=");
        if (is_plain && !continues) return value;
        if (!is_measured || IS_AT(p, "^")) escape(p, value); /* into a metamethod */
        if (!continues) return unknown;
        advance(p);
    }
}

/* The left operand of `and` is the result only if it is nil or false. */
static struct value parse_expression(struct parser *p, bool in_or) {
    if (++p->depth > DEPTH_MAX) fail(p);
    struct value value = p->failed ? unknown : parse_operation(p);
    while (take(p, "and")) value = join(p, nothing, parse_operation(p));
    while (!in_or && take(p, "or")) value = join(p, value, parse_expression(p, true));
    p->depth--;
    return value;
}

/* ---- statements */

static void parse_scope(struct parser *p) {
    unsigned scope = p->name_count;
    parse_block(p);
    p->name_count = scope;
}

/* Parses the names of a `local` or `for` statement and their values. The names are not in scope for those. */
static void parse_declaration(struct parser *p, bool is_loop) {
    unsigned first = p->value_count;
    do push(p, (struct value){.text = take_name(p)});
    while (take(p, ","));
    unsigned values = p->value_count;
    if (take(p, "=") || (is_loop && take(p, "in"))) parse_list(p, is_loop);
    enum kind iterator = nth_value(p, values, 0).kind;
    for (unsigned i = 0; i < values - first; i++) {
        struct value value = !is_loop ? nth_value(p, values, i) : iterator == NOTHING ? nothing : unknown;
        if (iterator == KEY_ITERATOR && i == 1) value.kind = KEY;
        declare(p, p->values[first + i].text, value);
    }
    if (is_loop && iterator != KEY_ITERATOR) escape_list(p, values);
    p->value_count = first;
}

/* Parses a call, or the rest of an assignment from its nth target. Leaves the values on the stack. */
static void parse_assignment(struct parser *p, unsigned first, unsigned nth, bool must_fail) {
    struct target target;
    (void)parse_prefix(p, &target);
    must_fail |= target.is_replaced;
    if (nth == 0 && !IS_AT(p, ",", "=")) return;
    if (++p->depth > DEPTH_MAX) fail(p);
    if (take(p, ",")) {
        parse_assignment(p, first, nth + 1, must_fail);
    } else {
        if (must_fail) insert(p, p->token.data, ",__keyway"); /* Lua assigns to the last target first */
        expect(p, "=");
        parse_list(p, false);
    }
    assign(p, &target, nth_value(p, first, nth));
    p->depth--;
}

static void parse_function_statement(struct parser *p) {
    struct target target;
    const char *start = p->token.data;
    advance(p);
    struct value value = parse_variable(p, &target);
    bool is_method = false;
    while (!is_method && (take(p, ".") || (is_method = take(p, ":")))) {
        target = field_of(value);
        value = read_field(p, value, (struct value){.kind = STRING, .text = take_name(p)});
    }
    if (target.is_replaced) insert(p, start, "__keyway=nil ");
    assign(p, &target, parse_function(p, is_method));
}

static void parse_if(struct parser *p) {
    do {
        (void)parse_expression(p, false);
        expect(p, "then");
        parse_scope(p);
    } while (take(p, "elseif"));
    if (take(p, "else")) parse_scope(p);
    expect(p, "end");
}

/* Parses `do`, `while` and `for`. */
static void parse_do(struct parser *p) {
    unsigned scope = p->name_count;
    p->jumps |= !IS_AT(p, "do");
    if (take(p, "for"))
        parse_declaration(p, true);
    else if (take(p, "while"))
        (void)parse_expression(p, false);
    expect(p, "do");
    parse_block(p);
    expect(p, "end");
    p->name_count = scope;
}

static bool is_at_end_of_block(const struct parser *p) {
    return p->token.kind == KW_LUA_END || IS_AT(p, "end", "else", "elseif", "until");
}

static void parse_statement(struct parser *p) {
    unsigned scope = p->name_count, first = p->value_count;
    if (take(p, "local")) {
        if (take(p, "function")) {
            unsigned variable = declare(p, take_name(p), nothing);
            store(p, variable, parse_function(p, false));
        } else {
            parse_declaration(p, false);
        }
    } else if (take(p, "if")) {
        parse_if(p);
    } else if (IS_AT(p, "do", "while", "for")) {
        parse_do(p);
    } else if (take(p, "repeat")) {
        p->jumps = true;
        parse_block(p);
        expect(p, "until");
        (void)parse_expression(p, false);
        p->name_count = scope;
    } else if (IS_AT(p, "function")) {
        parse_function_statement(p);
    } else if (take(p, "return")) {
        if (!is_at_end_of_block(p) && !IS_AT(p, ";")) parse_list(p, false);
        escape_list(p, first);
    } else if (!take(p, "break") && !take(p, ";")) {
        parse_assignment(p, first, 0, false);
        p->value_count = first;
    }
}

static void parse_block(struct parser *p) {
    if (++p->depth > DEPTH_MAX) fail(p);
    while (!is_at_end_of_block(p)) parse_statement(p);
    p->depth--;
}

bool kw_script_names_spublish(const char *text, size_t len) {
    struct kw_lua_scan scan = {text, text + len};
    for (struct kw_lua_token token; (token = kw_lua_next(&scan)).kind != KW_LUA_END;) {
        if (token.kind == KW_LUA_STRING && kw_arg_is(&(struct kw_arg){token.data, token.len}, "spublish")) return true;
    }
    return false;
}

unsigned kw_script_protect_globals(const char *text, size_t len, bool is_library, struct kw_str *out) {
    size_t from = kw_script_skip_shebang(text, len);
    struct parser *p = kw_calloc(1, sizeof(*p));
    p->is_library = is_library;
    do {
        p->scan = (struct kw_lua_scan){text + from, text + len};
        p->copied = text;
        kw_str_clear(&p->protected);
        p->changed = p->deleted = false;
        p->variable_count = 0;
        p->steps += len / BYTES_PER_STEP;
        advance(p);
        parse_scope(p);
        if (p->token.kind != KW_LUA_END) fail(p);
    } while (p->changed && !p->failed);
    unsigned flags = p->flags | (p->failed ? ANYTHING : KW_ANALYSIS_DONE);
    if (p->deleted && p->jumps) flags |= KW_ANALYSIS_USE_AFTER_DELETE;
    if (memmem(text, len, "randomseed", strlen("randomseed"))) flags |= KW_ANALYSIS_RANDOMSEED;
    if (kw_script_names_spublish(text + from, len - from)) flags |= KW_ANALYSIS_SPUBLISH;
    if (p->failed) { /* a syntax error must quote the client's text */
        p->copied = text;
        kw_str_clear(&p->protected);
    }
    if (p->protected.len || kw_starts_with(text + from, len - from, KW_SCRIPT_MARKER))
        flags |= KW_ANALYSIS_MISLEADS_WRAPPERS;
    if (out) {
        insert(p, text + len, "");
        kw_str_append(out, p->protected.data, p->protected.len);
    }
    kw_str_deinit(&p->protected);
    kw_free(p->variables);
    kw_free(p);
    return flags;
}

unsigned kw_script_analyze(const char *text, size_t len, bool is_library) {
    return kw_script_protect_globals(text, len, is_library, NULL);
}
